//! Keeps operator upgrades (a new release or default image) from restarting brokers.
//!
//! `annotations` stamps the StatefulSet with the operator release and a hash of the user's settings. After an upgrade,
//! `keep_release` preserves the old pod template and configuration until a spec change forces a restart anyway, the user requests
//! one, or `spec.upgradePolicy` is Automatic. Hot-reloaded configuration always comes from the current release.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use serde::Serialize;

use crate::message_queue::managing_operator::OPERATOR_ANNOTATION;
use crate::message_queue::resources::Objects;
use crate::message_queue::resources::backup::restart_settings;
use crate::message_queue::resources::config_map::{keep_restart_part, restart_part};
use crate::message_queue::resources::stateful_set::{config_hash, template_config_hash};
use crate::message_queue::validate::{Plan, PlannedTls};
use crate::platform::fingerprint::fingerprint;
use warren_crds::{BrokerConfig, MessageQueueSpec, Service, UpgradePolicy};

/// StatefulSet annotation: the operator release that generated the pod template and configuration.
pub(crate) const RELEASE_ANNOTATION: &str = "warrenmq.dev/release";

/// StatefulSet annotation: hash of the user's settings that the pod template was generated from.
pub(crate) const REQUEST_ANNOTATION: &str = "warrenmq.dev/request";

/// Annotation of a MessageQueue. Each new value restarts the broker once.
pub(crate) const RESTART_ANNOTATION: &str = "warrenmq.dev/restart";

/// Annotations of a StatefulSet that this release makes from `plan`.
pub(crate) fn annotations(plan: &Plan) -> BTreeMap<String, String> {
    BTreeMap::from([
        (RELEASE_ANNOTATION.to_owned(), plan.release.clone()),
        (REQUEST_ANNOTATION.to_owned(), settings_hash(plan)),
        (OPERATOR_ANNOTATION.to_owned(), plan.operator.clone()),
    ])
}

/// Carries over another release's pod template and configuration unless a restart is due anyway, and returns that release. Don't
/// call this for a broker that has never started, since the new release may contain the fix.
///
/// Manual edits to a kept template are not reverted. If the configuration doesn't match the template, neither is kept.
pub(crate) fn keep_release(desired: &mut Objects, plan: &Plan, found: &Objects) -> Option<String> {
    let set = found.stateful_set.as_ref()?;
    let annotations = set.annotations();
    let release = annotations
        .get(RELEASE_ANNOTATION)
        .filter(|release| **release != plan.release)?;
    let has_new_settings = annotations.get(REQUEST_ANNOTATION) != Some(&settings_hash(plan));
    if has_new_settings || plan.spec.upgrade_policy == UpgradePolicy::Automatic {
        return None;
    }
    let config = found.config.as_ref()?;
    if template_config_hash(set)? != config_hash(plan, restart_part(config)) {
        return None;
    }
    keep_restart_part(desired.config.as_mut()?, plan, config);
    keep_template(desired.stateful_set.as_mut()?, set, release);
    Some(release.clone())
}

fn keep_template(desired: &mut StatefulSet, found: &StatefulSet, release: &str) {
    if let (Some(desired), Some(found)) = (desired.spec.as_mut(), found.spec.as_ref()) {
        desired.template = found.template.clone();
    }
    desired
        .annotations_mut()
        .insert(RELEASE_ANNOTATION.to_owned(), release.to_owned());
}

/// Hashes the user settings that require a broker restart.
///
/// Unset fields are skipped, so adding a field in a later release doesn't change the hash. Token issuers and `config.cluster` are
/// skipped because brokers reload them, but a new issuer setting that older brokers reject must be added here.
fn settings_hash(plan: &Plan) -> String {
    // Destructure exhaustively, so that a new field won't compile until it is classified. If it needs a restart, add it to
    // `settings` below, or brokers kept on an earlier release will ignore it.
    let MessageQueueSpec {
        image,
        image_pull_policy,
        image_pull_secrets,
        resources,
        node_selector,
        tolerations,
        affinity,
        topology_spread_constraints,
        pod_labels,
        pod_annotations,
        priority_class_name,
        runtime_class_name,
        service_account,
        env,
        volumes,
        security_context,
        config,
        service,
        replicas: _,
        upgrade_policy: _,
        storage: _,
        tls: _,
        auth: _,
        topology: _,
        management: _,
        // See `has_metrics_token`.
        allowed_namespaces: _,
        namespace_limits: _,
        // See `restart_settings`.
        backup: _,
        restore: _,
        standby_of: _,
        consumers: _,
        network_policy: _,
        monitoring: _,
        pod_disruption_budget: _,
    } = &plan.spec;
    let Service {
        // Determines the broker's listen address.
        ip_family_policy,
        type_: _,
        annotations: _,
        labels: _,
        node_ports: _,
        external_traffic_policy: _,
        load_balancer_class: _,
        load_balancer_source_ranges: _,
        aliases: _,
    } = service;
    let tls = match &plan.tls {
        PlannedTls::Disabled => None,
        PlannedTls::Managed(_) => Some("managed"),
        PlannedTls::Secret { name, .. } => Some(name.as_str()),
    };
    let config = BrokerConfig {
        cluster: None,
        ..config.clone()
    };
    let settings = [
        setting("image", image),
        setting("imagePullPolicy", image_pull_policy),
        setting("imagePullSecrets", image_pull_secrets),
        setting("resources", resources),
        setting("nodeSelector", node_selector),
        setting("tolerations", tolerations),
        setting("affinity", affinity),
        setting("topologySpreadConstraints", topology_spread_constraints),
        setting("podLabels", pod_labels),
        setting("podAnnotations", pod_annotations),
        setting("priorityClassName", priority_class_name),
        setting("runtimeClassName", runtime_class_name),
        setting("serviceAccount", &service_account.as_ref().map(|it| [it])),
        setting("env", env),
        setting("volumes", volumes),
        setting("securityContext", security_context),
        setting("config", &config),
        setting("ipFamilyPolicy", ip_family_policy),
        setting("restart", &plan.restart),
        setting("tls", &tls),
        setting("plainPort", &plan.has_plain_port().then_some(true)),
        setting("user", &plan.default_user.credentials.username),
        setting("audience", &plan.audience()),
        setting(
            "metricsToken",
            &plan.spec.has_metrics_token().then_some(true),
        ),
        setting("backup", &restart_settings(&plan.spec)),
    ];
    fingerprint(settings.iter().flatten().map(String::as_str))
}

/// A setting as text, or `None` if it is unset or empty.
fn setting(name: &str, value: &impl Serialize) -> Option<String> {
    let text = serde_json::to_string(value).unwrap_or_default();
    let is_empty = ["null", "[]", "{}"].contains(&text.as_str());
    (!is_empty).then(|| format!("{name}={text}"))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodTemplateSpec;
    use serde_json::json;

    use super::*;
    use crate::message_queue::resources::stateful_set::CONFIG_HASH_ANNOTATION;
    use crate::message_queue::resources::tests::{config_file, plan};
    use warren_crds::{Consumer, IpFamilyPolicy};

    /// First line of the configuration of release 0.0.1.
    const EARLIER_RELEASE: &str = "# Made by 0.0.1\n";

    /// The objects that release 0.0.1 made of `plan`. Its pods have no startup probe.
    fn earlier_objects(plan: &Plan) -> Objects {
        let mut objects = Objects::build(&Plan {
            release: "0.0.1".into(),
            ..plan.clone()
        });
        let config = objects.config.as_mut().unwrap();
        let files = config.data.as_mut().unwrap();
        for (_, file) in files.iter_mut().filter(|(name, _)| name.ends_with(".toml")) {
            file.insert_str(0, EARLIER_RELEASE);
        }
        let spec = objects.stateful_set.as_mut().unwrap().spec.as_mut();
        let template = &mut spec.unwrap().template;
        template.spec.as_mut().unwrap().containers[0].startup_probe = None;
        let metadata = template.metadata.as_mut().unwrap();
        let hash = config_hash(plan, restart_part(config));
        metadata
            .annotations
            .as_mut()
            .unwrap()
            .insert(CONFIG_HASH_ANNOTATION.into(), hash);
        objects
    }

    #[test]
    fn reloaded_part_of_an_earlier_release_is_recognized() {
        let file = "a = 1\n# A running broker takes what follows without a restart.\nb = 2\n";
        let config = serde_json::from_value(json!({"data": {"broker.toml": file}})).unwrap();
        assert_eq!(restart_part(&config), "a = 1");
    }

    fn template(objects: &Objects) -> &PodTemplateSpec {
        let set = objects.stateful_set.as_ref().unwrap();
        &set.spec.as_ref().unwrap().template
    }

    /// Returns whether a broker of release 0.0.1 keeps its pods when `before` is replaced by
    /// `after`.
    fn is_kept(before: &Plan, after: &Plan) -> bool {
        let mut desired = Objects::build(after);
        let found = earlier_objects(before);
        let kept_release = keep_release(&mut desired, after, &found);
        let is_kept = template(&desired) == template(&found);
        assert_eq!(kept_release.is_some(), is_kept);
        assert_eq!(config_file(&desired).starts_with(EARLIER_RELEASE), is_kept);
        let release = if is_kept { "0.0.1" } else { &after.release };
        let set = desired.stateful_set.unwrap();
        assert_eq!(set.annotations()[RELEASE_ANNOTATION], release);
        is_kept
    }

    fn with(change: impl FnOnce(&mut MessageQueueSpec)) -> Plan {
        let mut spec = MessageQueueSpec::default();
        change(&mut spec);
        plan(spec)
    }

    #[test]
    fn an_upgrade_of_the_operator_restarts_no_broker() {
        let before = with(|_| {});
        assert!(is_kept(&before, &before));
        let after = Plan {
            image: "warrenmq/broker:next".into(),
            ..before.clone()
        };
        assert!(is_kept(&before, &after), "another default image");
    }

    #[test]
    fn the_same_release_repairs_changed_pods() {
        let plan = with(|_| {});
        let same_release = Plan {
            release: "0.0.1".into(),
            ..plan.clone()
        };
        assert!(!is_kept(&plan, &same_release));
    }

    #[test]
    fn only_changes_that_restart_the_broker_upgrade_it() {
        let before = with(|_| {});
        let restart = Plan {
            restart: Some("today".into()),
            ..before.clone()
        };
        let without_tls = Plan {
            tls: PlannedTls::Disabled,
            ..before.clone()
        };
        let upgrades = [
            with(|spec| spec.image = Some("own".into())),
            with(|spec| spec.node_selector = [("a".to_owned(), "b".to_owned())].into()),
            with(|spec| spec.service.ip_family_policy = Some(IpFamilyPolicy::PreferDualStack)),
            restart,
            without_tls,
            with(|spec| spec.upgrade_policy = UpgradePolicy::Automatic),
        ];
        for (number, after) in upgrades.iter().enumerate() {
            assert!(!is_kept(&before, after), "change {number}");
        }
        let others = [
            with(|spec| spec.replicas = 0),
            with(|spec| spec.monitoring.enabled = false),
            with(|spec| spec.config.cluster = Some(Default::default())),
            with(|spec| spec.consumers = Vec::<Consumer>::new()),
        ];
        for (number, after) in others.iter().enumerate() {
            assert!(is_kept(&before, after), "change {number}");
        }
    }

    #[test]
    fn a_kept_broker_gets_new_issuers() {
        let issuers =
            serde_json::from_value(json!([{"issuer": "https://a", "audience": "orders"}])).unwrap();
        let before = with(|_| {});
        let after = with(|spec| spec.auth.oauth = issuers);
        assert!(is_kept(&before, &after) && is_kept(&after, &before));
        let mut desired = Objects::build(&after);
        keep_release(&mut desired, &after, &earlier_objects(&before)).unwrap();
        let file = config_file(&desired);
        assert!(
            file.starts_with(EARLIER_RELEASE) && file.contains("https://a"),
            "{file}"
        );
    }

    #[test]
    fn a_configuration_that_was_changed_by_hand_is_not_kept() {
        let plan = with(|_| {});
        let mut found = earlier_objects(&plan);
        let config = found.config.as_mut().unwrap();
        let files = config.data.as_mut().unwrap();
        files
            .values_mut()
            .for_each(|file| "theirs".clone_into(file));
        let mut desired = Objects::build(&plan);
        assert_eq!(keep_release(&mut desired, &plan, &found), None);
        found.config = None;
        assert_eq!(keep_release(&mut desired, &plan, &found), None);
    }

    #[test]
    fn the_hash_of_the_settings_is_the_same_in_every_release() {
        assert_eq!(settings_hash(&with(|_| {})), "08ac093229442205");
    }
}
