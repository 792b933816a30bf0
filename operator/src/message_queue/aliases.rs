//! `spec.service.aliases`: extra Services that point at the brokers, typically the Service of a RabbitMQ being migrated.
//!
//! A reconcile calls `apply` after validation. It creates and owns any missing alias. At a migration's cutover it *borrows* an
//! existing Service instead: it replaces the selector and ports, and saves the originals in an annotation in case of an abort. If
//! Helm or a GitOps tool later deletes that Service, the operator recreates it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::info;

use crate::declarations::migration::MigrationReport;
use crate::message_queue::migrations;
use crate::message_queue::resources::AMQP_PORT;
use crate::message_queue::resources::owned::is_controlled_by;
use crate::message_queue::resources::service::client_ports;
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::validate::Plan;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};
use warren_crds::names::{FIELD_MANAGER, MANAGED_BY_LABEL};
use warren_crds::{Migration, MigrationPhase, MigrationSpec};

/// Annotation by which a Service's owner allows a MessageQueue to borrow it. Required by the admission policies.
const REDIRECT_TO: &str = "warrenmq.dev/redirect-to";

/// Annotation of an alias: the name of its MessageQueue.
const ALIAS_OF: &str = "warrenmq.dev/alias-of";

/// Annotation holding a borrowed Service's original [`Target`] until the migration finishes.
const BEFORE_CUTOVER: &str = "warrenmq.dev/before-cutover";

/// Polling interval for aliases that we don't own, and therefore don't watch.
const PERIOD: Duration = Duration::from_secs(5);

/// The state of all aliases after a reconcile.
#[derive(Default)]
pub(super) struct Aliases {
    pub(super) problem: Option<Problem>,
    pub(super) due_in: Option<Duration>,
}

/// A Service's selector and ports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Target {
    selector: BTreeMap<String, String>,
    ports: Vec<ServicePort>,
}

/// The progress of the migration, as far as it concerns Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    BeforeCutover,
    Aborted,
    CutOver,
    Finished,
    /// Only some virtual hosts migrate, and the rest still need the source's Service. Aliases from earlier migrations are left
    /// alone.
    Partial,
    NoMigration,
}

impl Stage {
    /// `running`: the spec of the unfinished Migration, if there is one.
    fn of(running: Option<&MigrationSpec>, phase: Option<MigrationPhase>) -> Self {
        use MigrationPhase::{
            Aborted, Closing, Drained, Draining, Finished, Moving, Reopening, Returning,
        };
        if running.is_some_and(|it| !it.vhosts.is_empty()) {
            return Self::Partial;
        }
        match phase {
            Some(Closing | Moving | Draining | Drained) => Self::CutOver,
            Some(Finished) => Self::Finished,
            None if running.is_none() => Self::NoMigration,
            Some(Returning | Reopening | Aborted) => Self::Aborted,
            _ => Self::BeforeCutover,
        }
    }
}

struct Rules<'a> {
    queue: &'a str,
    brokers: Target,
    stage: Stage,
}

/// The next step for an existing Service.
#[derive(Debug, Default)]
struct Decision {
    patch: Option<Value>,
    /// Dry-run the patch, to find out before the cutover whether it would be rejected.
    is_dry_run: bool,
    problem: Option<&'static str>,
}

/// Creates, borrows, repairs or restores each alias, according to the progress of the MessageQueue's Migrations.
pub(super) async fn apply(
    client: &Client,
    plan: &Plan,
    all: &[Migration],
    report: Option<MigrationReport>,
) -> Aliases {
    let running = migrations::running(all).map(|it| &it.spec);
    let phase = match migrations::progress(all, report) {
        Some(status) => Some(status.phase),
        None if running.is_none() && !all.is_empty() => Some(MigrationPhase::Finished),
        None => None,
    };
    let rules = Rules {
        queue: &plan.queue.name,
        brokers: Target {
            selector: plan.queue.selector(),
            ports: client_ports(plan),
        },
        stage: Stage::of(running, phase),
    };
    let api: Api<Service> = Api::namespaced(client.clone(), &plan.queue.namespace);
    let mut aliases = Aliases::default();
    let mut names = BTreeSet::from_iter(plan.spec.service.aliases.clone());
    if rules.stage == Stage::Aborted {
        // A rollback may have removed the alias from the spec too, so look for borrowed Services too.
        match with_timeout(REQUEST_TIMEOUT, api.list_metadata(&ListParams::default())).await {
            Ok(all) => names.extend(
                all.iter()
                    .filter(|it| rules.has_borrowed(it.annotations()))
                    .map(ResourceExt::name_any),
            ),
            Err(_) => aliases.due_in = Some(PERIOD),
        }
    }
    for name in &names {
        if let Err(error) =
            with_timeout(REQUEST_TIMEOUT, aliases.apply_one(&api, plan, &rules, name)).await
        {
            aliases.report(
                name,
                &format!("could not be written: {}", error_message(&error)),
            );
        }
    }
    aliases
}

impl Aliases {
    async fn apply_one(
        &mut self,
        api: &Api<Service>,
        plan: &Plan,
        rules: &Rules<'_>,
        name: &str,
    ) -> kube::Result<()> {
        let Some(found) = api.get_opt(name).await? else {
            if rules.does_source_serve() {
                self.report(
                    name,
                    "does not exist; list the Service that applications use to reach the source",
                );
                return Ok(());
            }
            api.create(
                &PostParams::default(),
                &new_service(plan, &rules.brokers, name),
            )
            .await?;
            info!(service = name, "alias created");
            return Ok(());
        };
        if !is_controlled_by(&found.metadata, &plan.owner.uid) {
            self.due_in = Some(PERIOD);
        }
        let decision = rules.decide(&found);
        if let Some(patch) = decision.patch {
            let parameters = PatchParams {
                dry_run: decision.is_dry_run,
                ..PatchParams::default()
            };
            api.patch(name, &parameters, &Patch::Merge(patch)).await?;
            if !decision.is_dry_run {
                info!(service = name, "alias updated");
            }
        }
        if let Some(problem) = decision.problem {
            self.report(name, problem);
        }
        Ok(())
    }

    fn report(&mut self, name: &str, problem: &str) {
        self.due_in = Some(PERIOD);
        self.problem.get_or_insert_with(|| Problem {
            reason: Reason::AliasUnusable,
            message: format!("Service {name} in spec.service.aliases {problem}"),
        });
    }
}

impl Rules<'_> {
    fn does_source_serve(&self) -> bool {
        matches!(self.stage, Stage::BeforeCutover | Stage::Aborted)
    }

    fn has_borrowed(&self, annotations: &BTreeMap<String, String>) -> bool {
        annotations.contains_key(BEFORE_CUTOVER)
            && annotations
                .get(ALIAS_OF)
                .is_some_and(|queue| queue == self.queue)
    }

    fn decide(&self, found: &Service) -> Decision {
        let current = Target::of(found);
        let annotations = found.annotations();
        if annotations
            .get(ALIAS_OF)
            .is_none_or(|queue| queue != self.queue)
        {
            return self.decide_foreign(found, &current);
        }
        let before: Option<Target> = annotations
            .get(BEFORE_CUTOVER)
            .and_then(|it| serde_json::from_str(it).ok());
        if self.stage == Stage::Aborted && before.is_none() {
            let problem = "was not taken over from the source, so the abort cannot restore it; if the source's clients use it, remove \
                the alias and reapply the source's Service";
            return Decision {
                problem: Some(problem),
                ..Decision::default()
            };
        }
        if let (Stage::Aborted, Some(before)) = (self.stage, &before) {
            let annotations = json!({ALIAS_OF: null, BEFORE_CUTOVER: null});
            return Decision {
                patch: Some(patch(found, before, &annotations)),
                ..Decision::default()
            };
        }
        let wanted = self.brokers.with_node_ports_of(&current);
        let mut decision = Decision::default();
        if before.is_some() && self.stage == Stage::Finished {
            // Forget the original target, so that aborting a later migration doesn't restore it.
            decision.patch = Some(patch(found, &wanted, &json!({BEFORE_CUTOVER: null})));
        } else if current != wanted {
            decision.patch = Some(patch(found, &wanted, &json!({})));
        }
        decision.problem = if current.selector == wanted.selector {
            before.and_then(|before| self.missing_port(&before))
        } else {
            Some(
                "was pointed away from the brokers by another tool; make that tool ignore the Service, or pause the tool",
            )
        };
        decision
    }

    /// Decides about a Service that is not yet an alias.
    fn decide_foreign(&self, found: &Service, current: &Target) -> Decision {
        if let Some(problem) = self.obstacle(found, current) {
            return Decision {
                problem: Some(problem),
                ..Decision::default()
            };
        }
        let annotations = json!({ALIAS_OF: self.queue, BEFORE_CUTOVER: json!(current).to_string()});
        Decision {
            patch: Some(patch(
                found,
                &self.brokers.with_node_ports_of(current),
                &annotations,
            )),
            is_dry_run: self.does_source_serve(),
            problem: self.missing_port(current),
        }
    }

    /// Returns the reason for which a Service cannot be borrowed.
    fn obstacle(&self, found: &Service, current: &Target) -> Option<&'static str> {
        let is_managed = found
            .labels()
            .get(MANAGED_BY_LABEL)
            .is_some_and(|it| it == FIELD_MANAGER);
        if is_managed || found.annotations().contains_key(ALIAS_OF) {
            Some("belongs to a MessageQueue; choose another name")
        } else if matches!(self.stage, Stage::NoMigration | Stage::Finished) {
            Some(
                "already exists, and an existing Service is only taken over during a Migration's cutover; delete the Service, or \
                 remove the alias",
            )
        } else if self.stage == Stage::Partial {
            Some(
                "also serves virtual hosts that are staying on the source; remove either the alias or the Migration's spec.vhosts",
            )
        } else if found
            .annotations()
            .get(REDIRECT_TO)
            .is_none_or(|queue| queue != self.queue)
        {
            Some(
                "cannot be redirected without permission; set its annotation warrenmq.dev/redirect-to to the name of this MessageQueue",
            )
        } else if current.selector.is_empty() {
            Some(
                "has no selector, so the operator cannot redirect it; remove the alias, and change the Service yourself",
            )
        } else {
            None
        }
    }

    /// Returns the reason if clients of the source cannot use the ports of the brokers.
    fn missing_port(&self, source: &Target) -> Option<&'static str> {
        if source.port(AMQP_PORT).is_some() && self.brokers.port(AMQP_PORT).is_none() {
            Some(
                "exposed port 5672 on the source, but the brokers accept only TLS; set spec.tls.plainPort to true",
            )
        } else if !source
            .ports
            .iter()
            .any(|it| self.brokers.port(it.port).is_some())
        {
            Some(
                "exposed none of the brokers' ports on the source; change the port that its clients connect to",
            )
        } else {
            None
        }
    }
}

impl Target {
    fn of(service: &Service) -> Self {
        let spec = service.spec.clone().unwrap_or_default();
        Self {
            selector: spec.selector.unwrap_or_default(),
            ports: spec.ports.unwrap_or_default(),
        }
    }

    fn port(&self, number: i32) -> Option<&ServicePort> {
        self.ports.iter().find(|it| it.port == number)
    }

    /// Preserves the node ports that external clients use.
    fn with_node_ports_of(&self, current: &Self) -> Self {
        let mut target = self.clone();
        for port in &mut target.ports {
            port.node_port = current.port(port.port).and_then(|it| it.node_port);
        }
        target
    }
}

/// Returns the merge patch that points a Service at `target`.
fn patch(found: &Service, target: &Target, annotations: &Value) -> Value {
    let mut selector = json!(target.selector);
    for label in Target::of(found).selector.keys() {
        if !target.selector.contains_key(label) {
            selector[label] = Value::Null;
        }
    }
    json!({
        "metadata": {"resourceVersion": found.resource_version(), "annotations": annotations},
        "spec": {"selector": selector, "ports": target.ports},
    })
}

fn new_service(plan: &Plan, target: &Target, name: &str) -> Service {
    Service {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(plan.queue.labels()),
            annotations: Some([(ALIAS_OF.to_owned(), plan.queue.name.clone())].into()),
            owner_references: Some(vec![plan.owner.clone()]),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            selector: Some(target.selector.clone()),
            ports: Some(target.ports.clone()),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(stage: Stage) -> Rules<'static> {
        let brokers = json!({"selector": {"new": "yes"}, "ports": [{"port": 5672}]});
        Rules {
            queue: "hello",
            brokers: serde_json::from_value(brokers).unwrap(),
            stage,
        }
    }

    fn old(metadata: &Value) -> Service {
        let ports = json!([{"port": 5672, "nodePort": 30_002}, {"port": 15672}]);
        serde_json::from_value(
            json!({"metadata": metadata, "spec": {"selector": {"old": "yes"}, "ports": ports}}),
        )
        .unwrap()
    }

    #[test]
    fn borrowed_service_keeps_its_node_port() {
        let patch = rules(Stage::CutOver)
            .decide(&old(&json!({"annotations": {REDIRECT_TO: "hello"}})))
            .patch
            .unwrap();
        assert_eq!(
            patch["spec"],
            json!({"selector": {"new": "yes", "old": null}, "ports": [{"port": 5672, "nodePort": 30_002}]})
        );
    }

    #[test]
    fn service_that_others_need_is_not_borrowed() {
        for (rules, metadata, expected) in [
            (rules(Stage::NoMigration), json!({}), "already exists"),
            (rules(Stage::CutOver), json!({}), "cannot be redirected"),
            (rules(Stage::Partial), json!({}), "staying on the source"),
            (
                rules(Stage::Finished),
                json!({"annotations": {REDIRECT_TO: "hello"}}),
                "already exists",
            ),
            (
                rules(Stage::CutOver),
                json!({"annotations": {ALIAS_OF: "other"}}),
                "belongs to a MessageQueue",
            ),
            (
                rules(Stage::CutOver),
                json!({"labels": {MANAGED_BY_LABEL: FIELD_MANAGER}}),
                "belongs to a MessageQueue",
            ),
        ] {
            let decision = rules.decide(&old(&metadata));
            assert_eq!(decision.patch, None);
            assert!(decision.problem.unwrap().contains(expected), "{decision:?}");
        }
    }

    #[test]
    fn missing_plain_port_is_reported_before_the_cutover() {
        let mut rules = rules(Stage::BeforeCutover);
        rules.brokers.ports[0].port = 5671;
        let decision = rules.decide(&old(&json!({"annotations": {REDIRECT_TO: "hello"}})));
        assert!(decision.is_dry_run);
        assert!(decision.problem.unwrap().contains("plainPort"));
    }

    #[test]
    fn move_of_a_tenant_does_not_concern_an_earlier_alias() {
        let from = json!({"messageQueue": {"name": "new"}, "source": {"messageQueue": {"name": "old"}}, "vhosts": ["shop"]});
        let from = serde_json::from_value(from).unwrap();
        for phase in [MigrationPhase::Planned, MigrationPhase::Aborted] {
            let rules = rules(Stage::of(Some(&from), Some(phase)));
            assert!(!rules.does_source_serve(), "{phase:?}");
        }
    }

    #[test]
    fn alias_of_a_finished_migration_is_repaired_during_the_next_one() {
        let decision =
            rules(Stage::BeforeCutover).decide(&old(&json!({"annotations": {ALIAS_OF: "hello"}})));
        assert_eq!(decision.patch.unwrap()["spec"]["selector"]["new"], "yes");
        assert!(decision.problem.unwrap().contains("another tool"));
    }
}
