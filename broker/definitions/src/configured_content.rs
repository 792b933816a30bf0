//! Creates the default virtual host, the default user and the definitions given in the configuration.

use std::sync::Arc;

use serde_json::json;
use tracing::warn;
use warren_auth::{GUEST, check_default_user_files};
use warren_config::{Config, FirstUser, StoredUser};
use warren_telemetry::problems::Problems;
use warren_topology::{Administration, DEFAULT_VHOST};

use crate::definitions_file;
use crate::{Definitions, Importer};

/// Creates everything the configuration asks for, and warns about users that are unusable or insecure.
pub async fn create_configured(
    definitions: Definitions,
    config: &Config,
    importer: &Importer,
    problems: &Problems,
) {
    if let Some(vhost) = &config.default_variables.vhost {
        create_vhost(Arc::from(&**vhost), importer).await;
    }
    if let FirstUser::Stored(user) = &config.default_variables.first_user
        && !importer.authentication.configures_node_user()
    {
        if importer.topology.load().has_had_users() {
            tokio::spawn(warn_about_unused_password(user.clone(), importer.clone()));
        } else {
            let vhost = config.default_variables.vhost.as_deref();
            create_user(user, vhost.unwrap_or(DEFAULT_VHOST), importer).await;
        }
    }
    definitions_file::apply(definitions, config, importer, problems).await;
    let default_user = config.default_user.as_ref();
    if let Some(Err(error)) = default_user.map(check_default_user_files) {
        warn!(%error, "cannot read the default user's credential files; the user cannot log in until this is fixed");
    }
    if importer.authentication.accepts_guest_from_other_hosts() {
        warn!(
            "any host can log in as guest with the password guest; set WARREN_DEFAULT_USER and WARREN_DEFAULT_PASS. If \
             `rabbitmqctl list_users` still shows guest afterwards, delete it"
        );
    }
    if !config
        .authentication
        .loopback_users
        .iter()
        .any(|it| it == GUEST)
    {
        // Hashing a password is slow, so don't hold up the new leader for it.
        tokio::spawn(warn_about_stored_guest(importer.clone()));
    }
    let topology = importer.topology.load();
    if matches!(config.default_variables.first_user, FirstUser::Absent)
        && topology.users().next().is_none()
        && !importer.authentication.configures_node_user()
        && importer.authentication.issuers().is_empty()
    {
        warn!(
            "the broker has no user; add one to the definitions, or set WARREN_DEFAULT_USER and WARREN_DEFAULT_PASS"
        );
    }
}

/// Warns if a stored `guest` user still has the default password.
async fn warn_about_stored_guest(importer: Importer) {
    if !importer.authentication.is_reserved(GUEST)
        && has_password(GUEST, GUEST.as_bytes(), &importer).await
    {
        warn!(
            "any host can log in as guest with the password guest; change the password, or run `rabbitmqctl delete_user guest`"
        );
    }
}

/// Warns if `default_user` or `default_pass` no longer match the stored user.
async fn warn_about_unused_password(user: StoredUser, importer: Importer) {
    let name = &user.credentials.name;
    if !has_password(name, user.credentials.password(), &importer).await {
        warn!(
            user = %name,
            "default_user and default_pass apply only at the first start, and no longer match the stored users. The old \
             password is still valid; use `rabbitmqctl change_password` or `add_user`"
        );
    }
}

/// Returns whether the topology has a user with this password.
async fn has_password(name: &str, password: &[u8], importer: &Importer) -> bool {
    let stored = importer
        .topology
        .load()
        .user(name)
        .and_then(|user| user.password.clone());
    if stored.is_none() {
        return false;
    }
    let hash = importer
        .authentication
        .hash_for(name, password.into())
        .await;
    hash.ok() == stored
}

/// Creates the `WARREN_DEFAULT_VHOST` virtual host unless it already exists.
async fn create_vhost(name: Arc<str>, importer: &Importer) {
    if importer.topology.load().vhost(&name).is_some() {
        return;
    }
    let put = Administration::PutVhost {
        description: String::new(),
        tags: Vec::new(),
        default_queue_type: None,
    };
    if let Some(refusal) = importer.administer(Arc::clone(&name), put).await {
        warn!(vhost = %name, ?refusal, "failed to create the virtual host named in WARREN_DEFAULT_VHOST");
    }
}

/// Creates RabbitMQ's default user, with permissions in one virtual host.
async fn create_user(user: &StoredUser, vhost: &str, importer: &Importer) {
    let name = &user.credentials.name;
    let password = String::from_utf8_lossy(user.credentials.password());
    let [configure, write, read] = &user.permissions;
    let document = json!({
        "users": [{"name": name, "password": password, "tags": user.tags}],
        "permissions": [{"user": name, "vhost": vhost, "configure": configure, "write": write, "read": read}],
    });
    let definitions =
        crate::read(document.to_string().as_bytes(), None).expect("the document is a JSON object");
    let Ok(skipped) = crate::apply(definitions, &Arc::from("node"), importer).await else {
        return;
    };
    for line in crate::report(&skipped) {
        warn!("default_user: {line}");
    }
}
