//! Backup and restore settings for the broker's ConfigMap, and the credential volumes for its pods.

use k8s_openapi::api::core::v1::{
    ProjectedVolumeSource, SecretProjection, Volume, VolumeMount, VolumeProjection,
};
use toml::{Table, Value};

use warren_crds::{IfExists, MessageQueueSpec, SecretRef};

const BACKUP: &str = "backup";
const RESTORE: &str = "restore";

/// The section `[backup]`, or an empty text. A change restarts the brokers.
pub(super) fn backup_section(spec: &MessageQueueSpec) -> String {
    let Some(backup) = &spec.backup else {
        return String::new();
    };
    let mut settings = Table::new();
    settings.insert("destination".into(), backup.destination.as_str().into());
    for (name, seconds) in backup.periods() {
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        settings.insert(name.into(), seconds.into());
    }
    if backup.if_exists == Some(IfExists::Restore) {
        settings.insert("if_exists".into(), "restore".into());
    }
    format!("\n{}", section(BACKUP, settings, spec))
}

/// The section `[restore]`, or an empty text. Brokers reload it, so a promotion needs no new pod.
pub(super) fn restore_section(spec: &MessageQueueSpec) -> String {
    let mut settings = Table::new();
    let mut set = |name: &str, value: Option<Value>| {
        settings.extend(value.map(|value| (name.to_owned(), value)));
    };
    if let Some(standby) = &spec.standby_of {
        let token = standby.promotion_token.as_deref();
        set("standby", Some(true.into()));
        set("promotion_token", token.map(Value::from));
        set("accept_loss", standby.accept_loss.map(Value::from));
    } else if let Some(restore) = &spec.restore {
        set("time", restore.time.as_deref().map(Value::from));
        set("accept_loss", restore.accept_loss.map(Value::from));
    } else {
        return String::new();
    }
    set("source", spec.restore_source().map(Value::from));
    section(RESTORE, settings, spec)
}

fn section(name: &str, mut settings: Table, spec: &MessageQueueSpec) -> String {
    if secrets(spec).any(|(section, _)| section == name) {
        settings.insert("credentials".into(), directory(name).into());
    }
    format!("[{name}]\n{settings}")
}

/// The volumes with credentials. Their Secrets are optional, so that a broker also starts without its backup.
pub(super) fn volumes(spec: &MessageQueueSpec) -> impl Iterator<Item = Volume> {
    secrets(spec).map(|(name, secret)| {
        let source = VolumeProjection {
            secret: Some(SecretProjection {
                name: secret.name.clone(),
                items: None,
                optional: Some(true),
            }),
            ..VolumeProjection::default()
        };
        Volume {
            name: name.into(),
            projected: Some(ProjectedVolumeSource {
                sources: Some(vec![source]),
                default_mode: Some(0o440),
            }),
            ..Volume::default()
        }
    })
}

/// The mounts of [`volumes`].
pub(super) fn mounts(spec: &MessageQueueSpec) -> impl Iterator<Item = VolumeMount> {
    secrets(spec).map(|(name, _)| VolumeMount {
        name: name.into(),
        mount_path: directory(name),
        read_only: Some(true),
        ..VolumeMount::default()
    })
}

/// The settings of the backup whose change restarts the brokers, if there are any.
pub(crate) fn restart_settings(spec: &MessageQueueSpec) -> Option<String> {
    let secrets = secrets(spec).map(|(name, secret)| format!("{name}={}\n", secret.name));
    let settings = backup_section(spec) + &secrets.collect::<String>();
    (!settings.is_empty()).then_some(settings)
}

/// The Secrets with credentials, by the section that uses them.
fn secrets(spec: &MessageQueueSpec) -> impl Iterator<Item = (&'static str, &SecretRef)> {
    let backup = spec.backup.as_ref().map(|it| &it.credentials_secret_ref);
    let standby = spec
        .standby_of
        .as_ref()
        .map(|it| &it.credentials_secret_ref);
    let restore = spec.restore.as_ref().map(|it| &it.credentials_secret_ref);
    let all = [(BACKUP, backup), (RESTORE, standby.or(restore))].into_iter();
    all.filter_map(|(name, secret)| Some((name, secret?.as_ref()?)))
}

fn directory(section: &str) -> String {
    format!("/etc/warren-{section}")
}
