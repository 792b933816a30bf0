//! The environment variables and volumes of `spec.env` and `spec.volumes`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    CSIVolumeSource, ConfigMapKeySelector, ConfigMapProjection, EnvVar, EnvVarSource,
    ProjectedVolumeSource, SecretKeySelector, SecretProjection, ServiceAccountTokenProjection,
    Volume, VolumeMount, VolumeProjection,
};

use warren_crds::{ExtraVolume, Variable};

/// The only CSI driver that the admission policies allow. Others could mount files of the node.
const SECRETS_STORE_DRIVER: &str = "secrets-store.csi.k8s.io";

pub(super) fn variable(variable: &Variable) -> EnvVar {
    let value_from = variable.value_from.clone().map(|source| EnvVarSource {
        secret_key_ref: source.secret_key_ref.map(|entry| SecretKeySelector {
            name: entry.name,
            key: entry.key,
            optional: None,
        }),
        config_map_key_ref: source.config_map_key_ref.map(|entry| ConfigMapKeySelector {
            name: entry.name,
            key: entry.key,
            optional: None,
        }),
        ..EnvVarSource::default()
    });
    EnvVar {
        name: variable.name.clone(),
        value: variable.value.clone(),
        value_from,
    }
}

pub(super) fn volume(volume: &ExtraVolume) -> Volume {
    let name = volume_name(volume);
    if let Some(class) = &volume.secret_provider_class {
        let attributes = BTreeMap::from([("secretProviderClass".to_owned(), class.name.clone())]);
        return Volume {
            name,
            csi: Some(CSIVolumeSource {
                driver: SECRETS_STORE_DRIVER.into(),
                read_only: Some(true),
                volume_attributes: Some(attributes),
                ..CSIVolumeSource::default()
            }),
            ..Volume::default()
        };
    }
    // The schema allows exactly one of them.
    let source = VolumeProjection {
        secret: volume.secret.as_ref().map(|secret| SecretProjection {
            name: secret.name.clone(),
            ..SecretProjection::default()
        }),
        config_map: volume.config_map.as_ref().map(|map| ConfigMapProjection {
            name: map.name.clone(),
            ..ConfigMapProjection::default()
        }),
        service_account_token: volume.service_account_token.as_ref().map(|token| {
            ServiceAccountTokenProjection {
                audience: Some(token.audience.clone()),
                expiration_seconds: Some(3600),
                path: "token".into(),
            }
        }),
        ..VolumeProjection::default()
    };
    Volume {
        name,
        projected: Some(ProjectedVolumeSource {
            sources: Some(vec![source]),
            default_mode: Some(0o440),
        }),
        ..Volume::default()
    }
}

pub(super) fn mount(volume: &ExtraVolume) -> VolumeMount {
    VolumeMount {
        name: volume_name(volume),
        mount_path: volume.mount_path.clone(),
        read_only: Some(true),
        ..VolumeMount::default()
    }
}

/// The prefix keeps the name apart from the operator's volumes.
fn volume_name(volume: &ExtraVolume) -> String {
    format!("extra-{}", volume.name)
}
