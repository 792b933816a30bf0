//! CA certificates that brokers use to verify token issuers.
//!
//! A reconcile reads them from the user's ConfigMaps and copies them into the broker's ConfigMap. Pods mount only the copy, so a
//! missing ConfigMap shows up in the status without blocking pod startup or affecting other clients.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use x509_parser::pem::Pem;

use warren_crds::{ConfigMapKey, Issuer, ObjectProblem, ObjectReason};

/// Limit for the CA certificates of one issuer, in bytes. The broker's ConfigMap holds those of all
/// issuers and is limited to 1 MiB.
const LENGTH_MAX: usize = 64 << 10;

/// The ConfigMaps that issuers refer to, by name. They contain only the referenced entries.
/// ConfigMaps that do not exist are absent.
pub type ConfigMaps = BTreeMap<String, ConfigMap>;

/// Returns the PEM CA certificates that an issuer refers to.
///
/// # Errors
/// The certificates are missing or invalid. The message tells the user how to fix it.
pub(crate) fn ca_certificates<'m>(
    reference: &ConfigMapKey,
    config_maps: &'m ConfigMaps,
) -> Result<&'m str, String> {
    let ConfigMapKey { name, key } = reference;
    let Some(map) = config_maps.get(name) else {
        return Err(format!(
            "ConfigMap {name} does not exist: create it with the CA certificates under the key {key}"
        ));
    };
    match map.data.as_ref().and_then(|data| data.get(key)) {
        None => Err(format!(
            "ConfigMap {name} has no key {key}: add it with the CA certificates in PEM format"
        )),
        Some(text) if text.len() > LENGTH_MAX => Err(format!(
            "key {key} in ConfigMap {name} is longer than 64 KiB: keep only the CA that signed the issuer's server certificate"
        )),
        Some(text) if !are_certificates(text) => Err(format!(
            "key {key} in ConfigMap {name} is invalid: it must contain certificates in PEM format"
        )),
        Some(text) => Ok(text),
    }
}

/// Drops unreferenced entries, since a user's ConfigMap can hold anything. An oversized entry becomes a placeholder just over the
/// limit, so it still fails validation.
pub(crate) fn trim(map: &mut ConfigMap, issuers: &[Issuer]) {
    let name = map.name_any();
    map.binary_data = None;
    if let Some(data) = &mut map.data {
        data.retain(|key, text| {
            if text.len() > LENGTH_MAX {
                *text = " ".repeat(LENGTH_MAX + 1);
            }
            references(issuers).any(|reference| reference.name == name && reference.key == *key)
        });
    }
}

/// Issuers whose keys the broker cannot fetch, because the CA certificates of their servers are
/// missing.
pub(crate) fn problems(issuers: &[Issuer], config_maps: &ConfigMaps) -> Vec<ObjectProblem> {
    issuers
        .iter()
        .filter_map(|issuer| problem(issuer, config_maps))
        .collect()
}

fn problem(issuer: &Issuer, config_maps: &ConfigMaps) -> Option<ObjectProblem> {
    let missing = ca_certificates(issuer.ca_config_map_ref.as_ref()?, config_maps).err()?;
    Some(ObjectProblem {
        object: format!("issuer {}", issuer.issuer),
        reason: ObjectReason::IssuerCAMissing,
        message: format!("{missing}. Until then, the broker cannot verify tokens from this issuer"),
    })
}

/// Resource versions of the ConfigMaps that issuers refer to. `None` means that the ConfigMap does
/// not exist.
pub(crate) fn versions(
    issuers: &[Issuer],
    config_maps: &ConfigMaps,
) -> BTreeMap<String, Option<String>> {
    config_map_names(issuers)
        .map(|name| {
            let map = config_maps.get(name);
            (name.clone(), map.and_then(ResourceExt::resource_version))
        })
        .collect()
}

/// Names of the ConfigMaps that issuers refer to, possibly with duplicates.
pub(crate) fn config_map_names(issuers: &[Issuer]) -> impl Iterator<Item = &String> {
    references(issuers).map(|reference| &reference.name)
}

fn references(issuers: &[Issuer]) -> impl Iterator<Item = &ConfigMapKey> {
    issuers
        .iter()
        .filter_map(|issuer| issuer.ca_config_map_ref.as_ref())
}

/// Returns whether the broker will accept this PEM bundle. One invalid certificate makes it reject the whole file.
fn are_certificates(text: &str) -> bool {
    let mut parts = Pem::iter_from_buffer(text.as_bytes()).peekable();
    parts.peek().is_some() && parts.all(|part| part.is_ok_and(|part| part.parse_x509().is_ok()))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A ConfigMap with this entry.
    pub(crate) fn config_map(name: &str, key: &str, text: &str) -> ConfigMaps {
        let data = BTreeMap::from([(key.to_owned(), text.to_owned())]);
        BTreeMap::from([(
            name.to_owned(),
            ConfigMap {
                data: Some(data),
                ..ConfigMap::default()
            },
        )])
    }

    /// The certificate of some authority.
    pub(crate) fn certificate() -> String {
        let key = rcgen::KeyPair::generate().unwrap();
        rcgen::CertificateParams::default()
            .self_signed(&key)
            .unwrap()
            .pem()
    }

    #[test]
    fn missing_and_invalid_certificates_are_reported() {
        let wanted = ConfigMapKey {
            name: "corporate-ca".into(),
            key: "ca.crt".into(),
        };
        let good = format!("# two of them\n{}{}", certificate(), certificate());
        let found = |key: &str, text: &str| {
            ca_certificates(&wanted, &config_map("corporate-ca", key, text))
                .map(str::to_owned)
                .unwrap_or_else(|message| message)
        };
        assert_eq!(found("ca.crt", &good), good);
        assert!(found("other", &good).starts_with("ConfigMap corporate-ca has no key ca.crt"));
        let half = &good[..good.len() - 40];
        for bad in [
            "",
            "certificate",
            half,
            "-----BEGIN CERTIFICATE-----\nMAAA\n-----END CERTIFICATE-----\n",
        ] {
            assert!(
                found("ca.crt", bad).ends_with("it must contain certificates in PEM format"),
                "{bad}"
            );
        }
        let absent = ca_certificates(&wanted, &ConfigMaps::new()).unwrap_err();
        assert_eq!(
            absent,
            "ConfigMap corporate-ca does not exist: create it with the CA certificates under the key ca.crt"
        );
    }

    #[test]
    fn entries_without_a_reference_and_long_entries_are_not_kept() {
        let issuer = json!({"issuer": "https://a", "audience": "orders", "caConfigMapRef": {"name": "corporate-ca"}});
        let issuers = [serde_json::from_value::<Issuer>(issuer).unwrap()];
        let left = |text: String| {
            let data = json!({"ca.crt": text, "other": "x"});
            let map = json!({"metadata": {"name": "corporate-ca"}, "data": data, "binaryData": {"more": "AAAA"}});
            let mut map: ConfigMap = serde_json::from_value(map).unwrap();
            trim(&mut map, &issuers);
            map
        };
        let good = left(certificate());
        assert_eq!(
            (good.data.as_ref().unwrap().len(), good.binary_data.clone()),
            (1, None)
        );
        let present = |map: ConfigMap| ConfigMaps::from([("corporate-ca".to_owned(), map)]);
        assert_eq!(problems(&issuers, &present(good)), []);
        let long = left(certificate().repeat(200));
        assert!(long.data.as_ref().unwrap()["ca.crt"].len() <= LENGTH_MAX + 1);
        assert!(
            problems(&issuers, &present(long))[0]
                .message
                .contains("is longer than 64 KiB")
        );
    }

    #[test]
    fn an_issuer_has_a_problem_while_its_ca_certificates_are_missing() {
        let issuer = |more: Value| {
            let mut issuer = json!({"issuer": "https://a", "audience": "orders"});
            issuer
                .as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            serde_json::from_value::<Issuer>(issuer).unwrap()
        };
        let trusted_by_all = issuer(json!({}));
        let issuers = [
            trusted_by_all,
            issuer(json!({"caConfigMapRef": {"name": "corporate-ca"}})),
        ];
        let [problem] =
            <[ObjectProblem; 1]>::try_from(problems(&issuers, &ConfigMaps::new())).unwrap();
        assert_eq!(
            (problem.object.as_str(), problem.reason),
            ("issuer https://a", ObjectReason::IssuerCAMissing)
        );
        assert_eq!(
            problems(
                &issuers,
                &config_map("corporate-ca", "ca.crt", &certificate())
            ),
            []
        );
    }
}
