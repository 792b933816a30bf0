//! Syncs a user's password and tags, then its permissions. Undeclared permissions are revoked.

use http::Method;
use serde_json::{Value, json};

use super::{DesiredUser, KnownHash, Login, Password, Sync, list, password};
use crate::declarations::object::BrokerObject;
use warren_client::{BrokerError, encoded};
use warren_crds::ObjectReason;

impl Sync<'_> {
    /// Makes a user in the broker match its declaration.
    pub(super) async fn declare_user(&mut self, user: &DesiredUser) -> Result<(), BrokerError> {
        let object = BrokerObject::User(user.name.clone());
        let password = match &user.login {
            Login::Token => None,
            Login::Password(password) => Some(password),
            Login::Missing(message) => {
                self.add_problem(&object, ObjectReason::SecretMissing, message.clone());
                return Ok(());
            }
            // An existing user keeps its password until its Secret can be read again.
            Login::Unknown(message) => {
                if self.read(&object).await?.is_none() {
                    self.add_problem(&object, ObjectReason::SecretUnreadable, message.clone());
                }
                return Ok(());
            }
        };
        let found = self.read(&object).await?;
        let hash = match &found {
            Some(found) => self.matching_hash(&user.name, found, password).await,
            None => None,
        };
        let has_tags = found
            .as_ref()
            .is_some_and(|found| has_tags(found, &user.rights.tags));
        if hash.is_none() || !has_tags {
            let is_written = self
                .write_user(user, found.as_ref(), password, hash)
                .await?;
            if !is_written {
                return Ok(());
            }
        }
        self.declare_permissions(&object, user).await?;
        self.declare_topic_permissions(&object, user).await
    }

    /// Writes password and tags. Returns whether the broker accepted them.
    async fn write_user(
        &mut self,
        user: &DesiredUser,
        found: Option<&Value>,
        password: Option<&Password>,
        hash: Option<String>,
    ) -> Result<bool, BrokerError> {
        let object = BrokerObject::User(user.name.clone());
        let hash = match hash {
            Some(hash) => hash,
            None => new_hash(password)
                .await
                .map_err(|_| BrokerError::PasswordHash)?,
        };
        let mut body = json!({"tags": user.rights.tags.join(","), "password_hash": hash});
        if !hash.is_empty() {
            body["hashing_algorithm"] = password::ALGORITHM.into();
        }
        if !self.has_foreign_password(&user.name, found) {
            body["previous_password_seconds"] = self.password_overlap.as_secs().into();
        }
        let answer = self.call(Method::PUT, &object.path(), Some(&body)).await?;
        if !answer.status.is_success() {
            self.add_problem(&object, ObjectReason::Refused, answer.reason());
            return Ok(false);
        }
        if let Some(password) = password {
            self.remember_hash(&user.name, hash, password);
        }
        self.report.written.push(object.to_string());
        Ok(true)
    }

    /// Returns whether another client has set the user's password. Such a password must not stay
    /// valid after its replacement.
    fn has_foreign_password(&self, name: &str, found: Option<&Value>) -> bool {
        match (self.cache.passwords.get(name), found) {
            (Some(known), Some(found)) => found["password_hash"] != *known.hash,
            _ => false,
        }
    }

    /// The hash in the broker, if it belongs to the password. Users without a password have an
    /// empty hash.
    async fn matching_hash(
        &mut self,
        name: &str,
        found: &Value,
        password: Option<&Password>,
    ) -> Option<String> {
        let hash = found["password_hash"].as_str()?.to_owned();
        let Some(password) = password else {
            return hash.is_empty().then_some(hash);
        };
        if found["hashing_algorithm"] != password::ALGORITHM {
            return None;
        }
        if let Some(known) = self.cache.passwords.get(name)
            && known.hash == hash
            && known.password == *password
        {
            return Some(hash);
        }
        let candidate = hash.clone();
        let secret = password.clone();
        let is_match =
            password::run_exclusively(move || password::is_hash_of(&candidate, &secret)).await?;
        if !is_match {
            return None;
        }
        self.remember_hash(name, hash.clone(), password);
        Some(hash)
    }

    fn remember_hash(&mut self, name: &str, hash: String, password: &Password) {
        let known = KnownHash {
            hash,
            password: password.clone(),
        };
        self.cache.passwords.insert(name.to_owned(), known);
    }

    async fn declare_permissions(
        &mut self,
        object: &BrokerObject,
        user: &DesiredUser,
    ) -> Result<(), BrokerError> {
        let declared = &user.rights.permissions;
        let columns = "permissions?columns=vhost,configure,write,read";
        let found = self.read_list(object, columns).await?;
        for permission in declared {
            let body = json!(permission);
            if !found.contains(&body) {
                let path = permission_path(&user.name, &permission.vhost);
                self.grant(object, &permission.vhost, &path, &body).await?;
            }
        }
        for vhost in found
            .iter()
            .filter_map(|permission| permission["vhost"].as_str())
        {
            if declared.iter().all(|permission| permission.vhost != vhost) {
                self.revoke_vhost(&user.name, vhost).await?;
            }
        }
        Ok(())
    }

    /// Removes the permissions of a user in all virtual hosts except `home`.
    pub(super) async fn confine_user(&mut self, name: &str, home: &str) -> Result<(), BrokerError> {
        let object = BrokerObject::User(name.to_owned());
        for permission in self.read_list(&object, "permissions?columns=vhost").await? {
            if let Some(vhost) = permission["vhost"].as_str()
                && vhost != home
            {
                self.revoke_vhost(name, vhost).await?;
            }
        }
        Ok(())
    }

    async fn declare_topic_permissions(
        &mut self,
        object: &BrokerObject,
        user: &DesiredUser,
    ) -> Result<(), BrokerError> {
        let declared = &user.rights.topic_permissions;
        let columns = "topic-permissions?columns=vhost,exchange,write,read";
        let found = self.read_list(object, columns).await?;
        for permission in declared {
            let body = json!(permission);
            if !found.contains(&body) {
                let path = topic_permission_path(user, &permission.vhost);
                self.grant(object, &permission.vhost, &path, &body).await?;
            }
        }
        for permission in &found {
            let (Some(vhost), Some(exchange)) = (
                permission["vhost"].as_str(),
                permission["exchange"].as_str(),
            ) else {
                continue;
            };
            let is_declared = declared
                .iter()
                .any(|declared| declared.vhost == vhost && declared.exchange == exchange);
            if !is_declared {
                let path = topic_permission_path(user, vhost);
                self.revoke(object, &format!("{path}/{}", encoded(exchange)))
                    .await?;
            }
        }
        Ok(())
    }

    async fn read_list(
        &self,
        object: &BrokerObject,
        columns: &str,
    ) -> Result<Vec<Value>, BrokerError> {
        let path = format!("{}/{columns}", object.path());
        Ok(list(self.call(Method::GET, &path, None).await?.body))
    }

    async fn grant(
        &mut self,
        object: &BrokerObject,
        vhost: &str,
        path: &str,
        body: &Value,
    ) -> Result<(), BrokerError> {
        let answer = self.call(Method::PUT, path, Some(body)).await?;
        if answer.status.is_success() {
            let written = format!("permissions of {object} in {vhost}");
            self.report.written.push(written);
        } else if answer.reason() == "vhost_or_user_not_found" {
            let message = format!(
                "virtual host {vhost} does not exist: declare it in spec.topology.vhosts, or create it in the broker"
            );
            self.add_problem(object, ObjectReason::VirtualHostMissing, message);
        } else {
            let message = format!("permissions in {vhost}: {}", answer.reason());
            self.add_problem(object, ObjectReason::Refused, message);
        }
        Ok(())
    }

    /// Revokes a user's permissions in a virtual host and closes its connections, which would still count against the limit.
    async fn revoke_vhost(&mut self, name: &str, vhost: &str) -> Result<(), BrokerError> {
        let user = BrokerObject::User(name.to_owned());
        self.revoke(&user, &permission_path(name, vhost)).await?;
        let path = format!(
            "/api/connections/username/{}?columns=name,vhost",
            encoded(name)
        );
        for connection in list(self.get(&path).await?.unwrap_or_default()) {
            if let Some(name) = connection["name"].as_str()
                && connection["vhost"] == vhost
            {
                let path = format!("/api/connections/{}", encoded(name));
                self.call(Method::DELETE, &path, None).await?;
            }
        }
        Ok(())
    }

    async fn revoke(&mut self, object: &BrokerObject, path: &str) -> Result<(), BrokerError> {
        let answer = self.call(Method::DELETE, path, None).await?;
        if answer.status.is_success() {
            self.report.written.push(format!("permissions of {object}"));
        }
        Ok(())
    }
}

fn permission_path(user: &str, vhost: &str) -> String {
    format!("/api/permissions/{}/{}", encoded(vhost), encoded(user))
}

fn topic_permission_path(user: &DesiredUser, vhost: &str) -> String {
    format!(
        "/api/topic-permissions/{}/{}",
        encoded(vhost),
        encoded(&user.name)
    )
}

/// Hashes the password. Users that log in with tokens get an empty hash, which matches no password.
async fn new_hash(password: Option<&Password>) -> Result<String, password::HashError> {
    let Some(password) = password.cloned() else {
        return Ok(String::new());
    };
    password::run_exclusively(move || password::hash(&password))
        .await
        .unwrap_or(Err(password::HashError))
}

fn has_tags(found: &Value, desired: &[String]) -> bool {
    let tags = found["tags"].as_array();
    tags.is_some_and(|tags| {
        tags.len() == desired.len() && desired.iter().all(|tag| tags.contains(&json!(tag)))
    })
}
