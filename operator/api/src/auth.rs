//! `spec.auth`: users of the broker and their permissions.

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
use super::migration::SecretRef;
use super::without_defaults;

/// Users of the broker and their permissions. The default user always exists and has all
/// permissions.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Auth {
    /// Time for which the broker accepts the previous password after a change, so that clients can
    /// read the new one. 0s rejects previous passwords immediately. At most 24h. Default: 1h.
    #[serde(default = "default_password_overlap")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && self.size() <= 32 && duration(self) <= duration('24h')").message(
        "auth.passwordOverlap must be a time of at most 24h, for example 1h"
    ))]
    pub password_overlap: String,

    /// Secret in the same namespace with the default user's `username` and `password`, such as one
    /// that External Secrets fills. The operator copies them to `<name>-default-user`. A new password
    /// takes effect without a restart, and a new username restarts the brokers. Default: the
    /// operator generates both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_user_secret_ref: Option<SecretRef>,

    /// Users with a password. The operator reverts changes that are made in the broker. If a user
    /// is removed from this list, the operator deletes it in the broker, and its connections are
    /// closed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[schemars(transform = without_defaults)]
    pub users: Vec<User>,

    /// ServiceAccounts whose pods can log in with a token as the password. The audience of the
    /// tokens must be the host of the MessageQueue, `<name>.<namespace>.svc`. The broker restarts
    /// when the first entry is added or the last one is removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.__namespace__) ? a.__namespace__ : '') == (has(b.__namespace__) ? b.__namespace__ : '')))").message(
        "auth.serviceAccounts: each ServiceAccount can occur once"
    ))]
    #[schemars(transform = without_defaults)]
    pub service_accounts: Vec<ServiceAccount>,

    /// Token issuers (OAuth 2, OpenID Connect), such as Keycloak or Entra ID. Clients log in with a
    /// token as the password. The broker applies changes without a restart.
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
    /// Parses `passwordOverlap`, which the API server has validated.
    pub fn password_overlap(&self) -> Duration {
        Duration::from_secs(seconds(&self.password_overlap).unwrap_or_default())
    }
}

/// A user of the broker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// Name of the user.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("!self.startsWith('system:serviceaccount:')").message(
        "auth.users: names that begin with system:serviceaccount: are reserved for ServiceAccounts, which have no password"
    ))]
    pub name: String,

    /// Secret with the password. The broker uses a changed password within ten seconds. Open
    /// connections are not closed.
    pub password_secret_ref: SecretKey,

    /// Permissions of the user.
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

    /// Namespace of the ServiceAccount. Default: the namespace of the MessageQueue.
    #[serde(default)]
    #[schemars(length(max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?)?$')").message(
        "auth.serviceAccounts: namespace must be the name of a namespace: lower-case letters, digits and -"
    ))]
    pub namespace: String,

    /// Permissions of its pods.
    #[serde(flatten)]
    pub rights: Rights,
}

impl ServiceAccount {
    /// Name of its user in the broker, in the format of Kubernetes. `home` is the namespace of the
    /// MessageQueue.
    pub fn user(&self, home: &str) -> String {
        format!(
            "system:serviceaccount:{}:{}",
            self.namespace_or(home),
            self.name
        )
    }

    /// Returns the namespace of the account, which is `home` by default.
    pub fn namespace_or<'a>(&'a self, home: &'a str) -> &'a str {
        if self.namespace.is_empty() {
            home
        } else {
            &self.namespace
        }
    }
}

/// Permissions of a user.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Rights {
    /// Tags, which give access to the management API: administrator, monitoring, policymaker,
    /// management or impersonator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 5), inner(length(max = 32)))]
    #[x_kube(validation = Rule::new("self.all(tag, tag in ['administrator', 'monitoring', 'policymaker', 'management', 'impersonator'])").message(
        "auth: tags must be administrator, monitoring, policymaker, management or impersonator"
    ))]
    pub tags: Vec<String>,

    /// Permissions in virtual hosts, one entry for each. The user has no access to other virtual
    /// hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "auth: permissions can occur once for a virtual host"
    ))]
    pub permissions: Vec<Permission>,

    /// Permissions for routing keys of topic exchanges. Without an entry for an exchange, all
    /// routing keys are allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.exchange == b.exchange && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "auth: topicPermissions can occur once for an exchange"
    ))]
    pub topic_permissions: Vec<TopicPermission>,
}

/// An entry of a Secret.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub struct SecretKey {
    /// Name of a Secret in the namespace of the MessageQueue.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "auth: passwordSecretRef.name must be the name of a Secret: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Entry of the Secret with the password. A line break at its end is part of the password.
    /// Default: password.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[-._a-zA-Z0-9]+$')").message(
        "auth: passwordSecretRef.key must be an entry of a Secret: letters, digits, -, _ and ."
    ))]
    pub key: String,
}

/// Permissions in a virtual host. Each field is a regular expression for names of queues and
/// exchanges. An empty one matches no name.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Permission {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Queues and exchanges that the user can declare and delete. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub configure: String,

    /// Queues and exchanges that the user can publish to and bind to. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub write: String,

    /// Queues and exchanges that the user can consume from and bind from. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub read: String,
}

/// Permissions for routing keys of a topic exchange. Each pattern is a regular expression.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TopicPermission {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the exchange.
    #[schemars(length(min = 1, max = 255))]
    pub exchange: String,

    /// Routing keys that the user can publish with. Default: none.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub write: String,

    /// Routing keys that the user can bind with. Default: none.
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
