//! MessageQueues with several replicas, whose brokers form a cluster.
//!
//! The first broker creates the cluster once. `status.joinedReplicas` then exists, and all brokers with an
//! empty volume join the cluster instead. Otherwise the first broker would create a second cluster after the loss
//! of its volume.
//!
//! The cluster's size follows `spec.replicas` and the members that the brokers report ([`members`]), never the
//! number of pods. [`restart`] replaces outdated pods, one at a time.

pub(crate) mod leaderless;
pub(crate) mod members;
pub(crate) mod restart;

use futures::future::BoxFuture;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use tracing::{debug, info};

use crate::message_queue::context::{endpoint, has_ready_broker};
use crate::message_queue::observe::Observed;
use crate::message_queue::resources::config_map::configured_replicas;
use crate::message_queue::resources::{MAX_REPLICAS, Objects};
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::tls::Certificates;
use crate::message_queue::validate::{Plan, planned_tls};
use members::{BrokerMember, hand_over, limit_members, read_members, remove_member};
use warren_client::BrokerApi;
use warren_crds::names::QueueRef;
use warren_crds::{MessageQueue, Role};

/// Settings of a cluster of brokers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Replication {
    /// Number of brokers in the cluster.
    pub(crate) replicas: i32,
    /// True if the first broker creates the cluster.
    pub(crate) creates_cluster: bool,
    /// Certificates for connections between brokers.
    pub(crate) certificates: Box<Certificates>,
}

impl Replication {
    /// Returns `None` if the MessageQueue needs a single broker.
    pub(crate) fn planned(observed: &Observed) -> Option<Self> {
        let Observed { queue, objects, .. } = observed;
        let replication = observed.replication.as_ref()?;
        let known = known_replicas(queue, objects);
        let members = replication.members.as_deref();
        let replicas = cluster_size(queue.spec.replicas, known, members);
        if replicas <= 1 {
            return None;
        }
        let status = queue.status.as_ref();
        Some(Self {
            replicas,
            creates_cluster: status.is_none_or(|status| status.joined_replicas.is_none()),
            certificates: replication.certificates.clone(),
        })
    }
}

/// State of a cluster of brokers.
#[derive(Clone, Debug)]
pub struct ObservedReplication {
    /// The broker pods that exist, in the order of their ordinals.
    pub(crate) pods: Vec<Pod>,
    /// Volume claims of all pods except the first one.
    pub(crate) claims: Vec<PersistentVolumeClaim>,
    /// Members of the cluster, or `None` if no broker reports them.
    pub(crate) members: Option<Vec<BrokerMember>>,
    /// Certificates for connections between brokers, renewed if that is due.
    pub(crate) certificates: Box<Certificates>,
}

/// Returns the number of brokers that may be members of the cluster. `objects` are those that exist.
pub(crate) fn known_replicas(queue: &MessageQueue, objects: &Objects) -> i32 {
    let joined = queue
        .status
        .as_ref()
        .and_then(|status| status.joined_replicas);
    let configured = configured_replicas(&QueueRef::of(queue), objects.config.as_ref());
    // A broker can join as soon as it is in the configuration. The status shows that later.
    joined.unwrap_or(1).max(configured).clamp(1, MAX_REPLICAS)
}

/// Returns the size of the cluster for `spec.replicas` = `requested`.
///
/// A stopped cluster keeps its size. A cluster shrinks when no removed broker is a member any more. Without
/// them, the remaining brokers would have no majority.
fn cluster_size(requested: i32, known: i32, members: Option<&[BrokerMember]>) -> i32 {
    if requested == 0 || requested >= known {
        return requested.max(known);
    }
    match members {
        Some(members) if i32::try_from(members.len()).is_ok_and(|count| count <= requested) => {
            requested
        }
        _ => known,
    }
}

/// Returns a client for a cluster of brokers, if one of them is ready.
pub(crate) fn connect(observed: &Observed) -> Option<BrokerApi> {
    if observed.replication.is_none() || !has_ready_broker(observed) {
        return None;
    }
    BrokerApi::new(&endpoint(&planned_tls(observed), observed)).ok()
}

/// Reads the members of the cluster.
pub(crate) async fn observe_members(broker: &BrokerApi, observed: &mut Observed) {
    let members = read_members(broker).await.unwrap_or_else(|error| {
        debug!(%error, "cannot read the members of the cluster");
        None
    });
    if let Some(replication) = &mut observed.replication {
        replication.members = members;
    }
}

/// Removes the members that `spec.replicas` does not need, and updates the size of the cluster in `plan`. Returns
/// the reason if that is not possible.
///
/// The future is in a box, because it would fill the stack of its caller.
pub(crate) fn update_members<'a>(
    broker: Option<&'a BrokerApi>,
    plan: &'a mut Plan,
    observed: &'a mut Observed,
) -> BoxFuture<'a, Option<Problem>> {
    Box::pin(accept_or_remove_members(broker, plan, observed))
}

async fn accept_or_remove_members(
    broker: Option<&BrokerApi>,
    plan: &mut Plan,
    observed: &mut Observed,
) -> Option<Problem> {
    let members = observed.replication.as_ref()?.members.clone();
    let requested = plan.spec.replicas;
    let pods = plan.pods();
    if let (Some(broker), Some(members)) = (broker, &members) {
        accept_new_members(broker, members, requested).await;
    }
    if requested <= 0 || requested >= pods {
        return None;
    }
    let deleted = observed.deleted_claims(requested).join(", ");
    let result = match (broker, members) {
        _ if !deleted.is_empty() => Err(format!(
            "the volume claim {deleted} must stay, but it is deleted"
        )),
        (Some(broker), Some(members)) => remove_surplus(broker, members, requested).await,
        _ => Err("no broker can remove members from the cluster now".to_owned()),
    };
    match result {
        Ok(members) => {
            observed.replication.as_mut()?.members = Some(members);
            plan.replication = Replication::planned(observed);
            None
        }
        Err(reason) => Some(Problem {
            reason: Reason::ReplicasKept,
            message: format!(
                "spec.replicas is {requested}, but {pods} broker pods keep running: {reason}. The operator tries again. To keep \
                 the pods, set spec.replicas to {pods}"
            ),
        }),
    }
}

/// Raises the limit of members if the cluster grows, because [`remove_surplus`] may have lowered it.
async fn accept_new_members(broker: &BrokerApi, members: &[BrokerMember], requested: i32) {
    let grows = i32::try_from(members.len()).is_ok_and(|count| count < requested);
    if grows && let Err(error) = limit_members(broker, requested).await {
        debug!(%error, "the cluster accepts no new members yet");
    }
}

/// Members that stay in the cluster, and those to remove.
struct Removal {
    kept: Vec<BrokerMember>,
    surplus: Vec<BrokerMember>,
}

impl Removal {
    /// Plans the removal of all members whose pods have an ordinal from `replicas` on.
    ///
    /// # Errors
    /// The cluster needs a removed member now, for example because another one does not run. The error is the reason.
    fn plan(members: Vec<BrokerMember>, replicas: i32) -> Result<Self, String> {
        let stays = |member: &BrokerMember| member.ordinal.is_some_and(|it| it < replicas);
        let (kept, mut surplus): (Vec<_>, Vec<_>) = members.into_iter().partition(stays);
        // The cluster needs those that answer until the others are removed.
        surplus.sort_by_key(|member| member.answers);
        // Other members can belong to pods whose ordinals are unknown.
        let are_known = i32::try_from(kept.len()) == Ok(replicas);
        if !are_known || kept.iter().any(|member| !member.answers) {
            return Err("a broker that must stay is not connected to the leader".to_owned());
        }
        if kept.iter().any(|member| member.role == Role::Learner) {
            return Err("a broker that must stay is still copying the messages".to_owned());
        }
        if let Some(problem) = find_problem(&kept) {
            return Err(format!("a broker that must stay has a problem: {problem}"));
        }
        Ok(Self { kept, surplus })
    }
}

/// Returns the first problem because of which a broker lacks messages. No other broker may stop meanwhile.
fn find_problem(members: &[BrokerMember]) -> Option<&str> {
    let mut problems = members.iter().flat_map(|member| &member.problems);
    let problem = problems.find(|problem| problem.lacks_messages);
    problem.map(|problem| problem.message.as_str())
}

/// Removes all members whose pods have an ordinal from `replicas` on, and returns the others. A leader hands over
/// first, and the next reconcile removes it.
///
/// The pods run a little longer. The limit of members prevents that their brokers join again and count for the majority.
async fn remove_surplus(
    broker: &BrokerApi,
    members: Vec<BrokerMember>,
    replicas: i32,
) -> Result<Vec<BrokerMember>, String> {
    let Removal { kept, surplus } = Removal::plan(members, replicas)?;
    limit_members(broker, replicas)
        .await
        .map_err(|error| error.to_string())?;
    for member in surplus.iter().filter(|member| member.role != Role::Leader) {
        remove_member(broker, member)
            .await
            .map_err(|error| error.to_string())?;
        info!(
            node = member.node,
            ordinal = member.ordinal,
            "removed a broker from its cluster"
        );
    }
    if surplus.iter().any(|member| member.role == Role::Leader) {
        hand_over(broker).await.map_err(|error| error.to_string())?;
        return Err("another broker takes over first".to_owned());
    }
    Ok(kept)
}

/// Returns the pod that must restart now, because its template is outdated and the cluster can do without it.
pub(crate) fn next_restart<'a>(observed: &'a Observed, set: &StatefulSet) -> Option<&'a Pod> {
    let replication = observed.replication.as_ref()?;
    let mut members = replication.members.iter().flatten();
    let leader = members.find(|member| member.role == Role::Leader);
    let status = observed.queue.status.as_ref();
    let joined = status.and_then(|status| status.joined_replicas);
    let pods = restart::Pods {
        all: &replication.pods,
        joined: joined.unwrap_or(1),
        is_new: joined.is_none(),
        leader: leader.and_then(|leader| leader.ordinal),
        has_problem: find_problem(replication.members.as_deref().unwrap_or_default()).is_some(),
    };
    let pod = pods.next_restart(set)?;
    // Brokers that do not run restart together, and would lose all their deleted claims.
    let claim = QueueRef::of(&observed.queue).volume_claim(restart::ordinal(pod));
    if !restart::is_running(pod) && observed.deleted_claims(MAX_REPLICAS).contains(&claim) {
        return None;
    }
    Some(pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_client::BrokerProblem;
    use warren_crds::Role;

    fn members(count: i32) -> Vec<BrokerMember> {
        let member = |ordinal: i32| BrokerMember {
            node: ordinal.to_string(),
            ordinal: Some(ordinal),
            role: Role::Follower,
            answers: true,
            problems: Vec::new(),
        };
        (0..count).map(member).collect()
    }

    /// Otherwise, the remaining brokers could have no majority.
    #[test]
    fn no_member_is_removed_while_one_that_stays_cannot_vote() {
        let removal = Removal::plan(members(5), 3).unwrap();
        let ordinals = |members: &[BrokerMember]| -> Vec<Option<i32>> {
            members.iter().map(|member| member.ordinal).collect()
        };
        assert_eq!(ordinals(&removal.kept), [Some(0), Some(1), Some(2)]);
        assert_eq!(ordinals(&removal.surplus), [Some(3), Some(4)]);
        let mut partly_silent = members(5);
        partly_silent[4].answers = false;
        let removal = Removal::plan(partly_silent, 3).unwrap();
        assert_eq!(ordinals(&removal.surplus), [Some(4), Some(3)]);
        let mut silent = members(3);
        silent[0].answers = false;
        assert!(Removal::plan(silent, 1).is_err());
        let mut learner = members(3);
        learner[0].role = Role::Learner;
        assert!(Removal::plan(learner, 1).is_err());
        let mut stuck = members(3);
        stuck[0].problems.push(BrokerProblem {
            node: String::new(),
            kind: "copy_failed".to_owned(),
            message: "it cannot copy new messages".to_owned(),
            lacks_messages: true,
        });
        let refusal = Removal::plan(stuck, 1).err().unwrap();
        assert!(refusal.contains("cannot copy new messages"), "{refusal}");
        let missing = members(3).split_off(1);
        assert!(Removal::plan(missing, 1).is_err());
    }

    #[test]
    fn a_cluster_grows_at_once() {
        assert_eq!(cluster_size(3, 1, None), 3);
        assert_eq!(cluster_size(5, 3, Some(&members(3))), 5);
    }

    #[test]
    fn a_stopped_cluster_keeps_its_size() {
        assert_eq!(cluster_size(0, 3, None), 3);
    }

    #[test]
    fn a_cluster_shrinks_after_its_members_were_removed() {
        assert_eq!(cluster_size(1, 3, None), 3, "the members are unknown");
        assert_eq!(cluster_size(1, 3, Some(&members(2))), 3);
        assert_eq!(cluster_size(1, 3, Some(&members(1))), 1);
    }
}
