//! Broker users and permissions (`spec.auth`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::time::Duration;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::seconds;
use super::issuer::Issuer;
use super::shared::SecretRef;
use super::shared::without_defaults;

/// Broker users and their permissions. The default user always exists and has full access.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Auth {
    /// How long the old password keeps working after a rotation, so that clients can pick up the
    /// new one. Use 0s to revoke it immediately. At most 24h. Default: 1h.
    #[serde(default = "default_password_overlap")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && self.size() <= 32 && duration(self) <= duration('24h')").message(
        "auth.passwordOverlap must be a time of at most 24h, for example 1h"
    ))]
    pub password_overlap: String,

    /// Supplies the default user's `username` and `password` from a Secret in the same namespace,
    /// for example via External Secrets. The operator copies them to `<name>-default-user`.
    /// Changing the username restarts the brokers; changing the password doesn't. Default: both are
    /// generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_user_secret_ref: Option<SecretRef>,

    /// Users that log in with a password. The operator reverts changes made directly in the broker.
    /// Removing an entry deletes the user and closes their connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[schemars(transform = without_defaults)]
    pub users: Vec<User>,

    /// ServiceAccounts whose pods can log in with a token as the password. The token audience must
    /// be the MessageQueue's host, `<name>.<namespace>.svc`. Adding the first entry or removing the
    /// last one restarts the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.__namespace__) ? a.__namespace__ : '') == (has(b.__namespace__) ? b.__namespace__ : '')))").message(
        "auth.serviceAccounts: each ServiceAccount can occur once"
    ))]
    #[schemars(transform = without_defaults)]
    pub service_accounts: Vec<ServiceAccount>,

    /// Trusted OAuth 2 or OpenID Connect issuers, such as Keycloak or Entra ID. Clients send a
    /// token as the password. Changes apply without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["issuer".into(), "audience".into()]))]
    #[schemars(transform = without_defaults)]
    pub oauth: Vec<Issuer>,
}

impl Default for Auth {
    fn default() -> Self {
        let users = Vec::new();
        let service_accounts = Vec::new();
        let oauth = Vec::new();
        Self {
            password_overlap: default_password_overlap(),
            default_user_secret_ref: None,
            users,
            service_accounts,
            oauth,
        }
    }
}

impl Auth {
    /// Returns `passwordOverlap` as a duration. The API server has already validated it.
    pub fn password_overlap(&self) -> Duration {
        Duration::from_secs(seconds(&self.password_overlap).unwrap_or_default())
    }
}

/// A broker user that logs in with a password.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// Username.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("!self.startsWith('system:serviceaccount:')").message(
        "auth.users: names that begin with system:serviceaccount: are reserved for ServiceAccounts, which have no password"
    ))]
    pub name: String,

    /// Secret that holds the password. A new password takes effect within ten seconds and doesn't
    /// close open connections.
    pub password_secret_ref: SecretKey,

    /// The user's tags and permissions.
    #[serde(flatten)]
    pub rights: Rights,
}

/// A ServiceAccount whose pods can log in.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ServiceAccount {
    /// Name of the ServiceAccount.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "auth.serviceAccounts: name must be the name of a ServiceAccount: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Namespace of the ServiceAccount. Default: the MessageQueue's namespace.
    #[serde(default)]
    #[schemars(length(max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?)?$')").message(
        "auth.serviceAccounts: namespace must be the name of a namespace: lower-case letters, digits and -"
    ))]
    pub namespace: String,

    /// Tags and permissions granted to the pods.
    #[serde(flatten)]
    pub rights: Rights,
}

impl ServiceAccount {
    /// Returns the broker username, in Kubernetes format. `home` is the MessageQueue's namespace.
    pub fn user(&self, home: &str) -> String {
        format!(
            "system:serviceaccount:{}:{}",
            self.namespace_or(home),
            self.name
        )
    }

    /// Returns the account's namespace, or `home` if none is set.
    pub fn namespace_or<'a>(&'a self, home: &'a str) -> &'a str {
        if self.namespace.is_empty() {
            home
        } else {
            &self.namespace
        }
    }
}

/// A user's tags and permissions.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Rights {
    /// Tags that grant management API access: administrator, monitoring, policymaker, management or
    /// impersonator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 5), inner(length(max = 32)))]
    #[x_kube(validation = Rule::new("self.all(tag, tag in ['administrator', 'monitoring', 'policymaker', 'management', 'impersonator'])").message(
        "auth: tags must be administrator, monitoring, policymaker, management or impersonator"
    ))]
    pub tags: Vec<String>,

    /// Permissions, one entry per virtual host. The user can't access unlisted virtual hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "auth: permissions can occur once for a virtual host"
    ))]
    pub permissions: Vec<Permission>,

    /// Restricts routing keys on topic exchanges. Unlisted exchanges allow all routing keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.exchange == b.exchange && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "auth: topicPermissions can occur once for an exchange"
    ))]
    pub topic_permissions: Vec<TopicPermission>,
}

/// Selects a key in a Secret.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub struct SecretKey {
    /// Name of the Secret, in the MessageQueue's namespace.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "auth: passwordSecretRef.name must be the name of a Secret: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Key that holds the password. A trailing newline counts as part of the password. Default:
    /// password.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[-._a-zA-Z0-9]+$')").message(
        "auth: passwordSecretRef.key must be an entry of a Secret: letters, digits, -, _ and ."
    ))]
    pub key: String,
}

/// Permissions in one virtual host, as regular expressions over queue and exchange names. An empty
/// expression matches nothing.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Permission {
    /// Virtual host the permission applies to. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Regex for the queues and exchanges the user can declare and delete. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub configure: String,

    /// Regex for the queues and exchanges the user can publish to and bind to. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub write: String,

    /// Regex for the queues and exchanges the user can consume from and bind from. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub read: String,
}

/// Routing key permissions on a topic exchange, as regular expressions.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TopicPermission {
    /// Virtual host the permission applies to. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the topic exchange.
    #[schemars(length(min = 1, max = 255))]
    pub exchange: String,

    /// Regex for the routing keys the user can publish with. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub write: String,

    /// Regex for the routing keys the user can bind with. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub read: String,
}

fn default_password_overlap() -> String {
    "1h".into()
}

pub(super) fn default_vhost() -> String {
    "/".into()
}

fn default_key() -> String {
    "password".into()
}
