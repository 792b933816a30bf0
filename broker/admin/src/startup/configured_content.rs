//! Creates the virtual host, the first user and the definitions that the configuration names.

use std::sync::Arc;

use serde_json::json;
use tracing::{error, info, warn};
use warren_config::{Config, FirstUser, StoredUser};
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, Administration, DEFAULT_VHOST, Identity, Request};
use warren_core::{ConnectionId, Exception};
use warren_node::authentication::{GUEST, check_default_user_files};

use crate::definitions::{self, DIGEST_PARAMETER, Definitions, Importer, UnusableRestriction};

/// Reads the definitions files of the configuration.
///
/// # Errors
/// A file cannot be read, or is no document with definitions. Permissions or a policy cannot be used.
pub fn read_definitions(config: &Config) -> anyhow::Result<Definitions> {
    // Only the first start creates this user, so a corrected pattern would come too late.
    if let FirstUser::Stored(user) = &config.default_variables.first_user {
        for pattern in &user.permissions {
            UnusableRestriction::check_pattern("default_permissions", pattern)?;
        }
    }
    let Some(path) = &config.definitions else {
        return Ok(Definitions::default());
    };
    let definitions = definitions::load(path)?;
    definitions.check_restrictions()?;
    Ok(definitions)
}

/// Returns the definitions to apply. If they were not readable, a node that has a log continues with the definitions
/// in it, because an outage would help nobody.
///
/// # Errors
/// The definitions were not readable, and the log has no records. Permissions or a policy cannot be used.
pub fn usable_definitions(
    definitions: anyhow::Result<Definitions>,
    has_records: bool,
) -> anyhow::Result<Definitions> {
    match definitions {
        Err(error) if has_records && !error.is::<UnusableRestriction>() => {
            error!(%error, "the node starts without reading the definitions again");
            Ok(Definitions::default())
        }
        definitions => definitions,
    }
}

/// Creates the virtual host and the definitions, and warns about users that cannot log in or that anybody can use.
pub(super) async fn create(definitions: Definitions, config: &Config, importer: &Importer) {
    if let Some(vhost) = &config.default_variables.vhost {
        create_vhost(Arc::from(&**vhost), importer).await;
    }
    if let FirstUser::Stored(user) = &config.default_variables.first_user
        && !importer.authentication.configures_node_user()
        && !importer.topology.load().has_had_users()
    {
        let vhost = config.default_variables.vhost.as_deref();
        create_user(user, vhost.unwrap_or(DEFAULT_VHOST), importer).await;
        let is_local = config
            .authentication
            .loopback_users
            .iter()
            .any(|it| it == GUEST);
        if user.credentials.name == GUEST
            && user.credentials.password() == GUEST.as_bytes()
            && !is_local
        {
            warn!("any host can log in as guest with the password guest; change the password");
        }
    }
    if config.skip_unchanged_definitions {
        apply_changed_definitions(definitions, importer).await;
    } else {
        apply_definitions(definitions, importer).await;
    }
    let default_user = config.default_user.as_ref();
    if let Some(Err(error)) = default_user.map(check_default_user_files) {
        warn!(%error, "cannot read the files of the default user; it cannot log in until they are readable");
    }
    if importer.authentication.accepts_guest_from_other_hosts() {
        warn!(
            "any host can log in as guest with the password guest; set WARREN_DEFAULT_USER and WARREN_DEFAULT_PASS"
        );
    }
    let topology = importer.topology.load();
    if matches!(config.default_variables.first_user, FirstUser::Absent)
        && topology.users().next().is_none()
        && !importer.authentication.configures_node_user()
    {
        warn!(
            "the broker has no user; add one to the definitions, or set WARREN_DEFAULT_USER and WARREN_DEFAULT_PASS"
        );
    }
}

/// Creates the virtual host of `WARREN_DEFAULT_VHOST`. An existing one keeps its metadata.
async fn create_vhost(name: Arc<str>, importer: &Importer) {
    if importer.topology.load().vhost(&name).is_some() {
        return;
    }
    let put = Administration::PutVhost {
        description: String::new(),
        tags: Vec::new(),
        default_queue_type: None,
    };
    if let Some(refusal) = administer(Arc::clone(&name), put, importer).await {
        warn!(vhost = %name, ?refusal, "the virtual host of WARREN_DEFAULT_VHOST cannot be created");
    }
}

/// Sends a request in the name of the node. Returns the reason if the topology refuses it.
async fn administer(
    vhost: Arc<str>,
    asked: Administration,
    importer: &Importer,
) -> Option<Exception> {
    let request = MetadataRequest::Topology(Request {
        connection: ConnectionId::NODE,
        identity: Identity::Node(Arc::from("node")),
        vhost,
        action: Action::Administer(asked),
    });
    importer.metadata.request(request).await.ok()?.err()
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
    let definitions = definitions::read(document.to_string().as_bytes(), None)
        .expect("the document is a JSON object");
    let Ok(skipped) = definitions::apply(definitions, &Arc::from("node"), importer).await else {
        return;
    };
    for line in definitions::report(&skipped) {
        warn!("default_user: {line}");
    }
}

/// Applies a definitions file unless it had the same digest at its last load.
async fn apply_changed_definitions(definitions: Definitions, importer: &Importer) {
    let Some(digest) = &definitions.digest else {
        return;
    };
    let value = json!(digest).to_string();
    let topology = importer.topology.load_full();
    let mut parameters = topology.global_parameters();
    if parameters.any(|(name, stored)| &**name == DIGEST_PARAMETER && **stored == *value) {
        info!("definitions are unchanged, and are not loaded again");
        return;
    }
    apply_definitions(definitions, importer).await;
    // The digest is last in the log, so the next start repeats a load that was interrupted.
    let name = DIGEST_PARAMETER.to_owned();
    let asked = Administration::PutGlobalParameter { name, value };
    if let Some(refusal) = administer(Arc::from(DEFAULT_VHOST), asked, importer).await {
        warn!(
            ?refusal,
            "the digest of the definitions cannot be stored, so the next start loads them again"
        );
    }
}

/// Applies a definitions file. Entries that cannot be applied are logged and skipped.
async fn apply_definitions(definitions: Definitions, importer: &Importer) {
    let count = definitions.list.len();
    let Ok(skipped) = definitions::apply(definitions, &Arc::from("definitions"), importer).await
    else {
        return;
    };
    for line in definitions::report(&skipped) {
        warn!("definitions: {line}");
    }
    if count > 0 {
        info!(count, skipped = skipped.len(), "definitions are loaded");
    }
}
