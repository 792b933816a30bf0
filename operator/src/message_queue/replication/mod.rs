//! Replicated MessageQueues, whose brokers form a cluster.
//!
//! A reconcile calls `connect` and `observe_members`, then `update_members` before applying the StatefulSet, and `next_restart`
//! afterwards to roll outdated pods ([`restart`]). The cluster size follows `spec.replicas` and the reported [`members`], never
//! the pod count.
//!
//! The first broker bootstraps the cluster only until `status.joinedReplicas` is set. From then on every broker with an empty
//! volume joins instead; otherwise, losing the first broker's volume would bootstrap a second cluster.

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
use members::{BrokerMember, limit_members, read_members, remove_member, transfer_leadership};
use warren_client::BrokerApi;
use warren_crds::names::MessageQueueKey;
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
    let configured = configured_replicas(&MessageQueueKey::of(queue), objects.config.as_ref());
    // The status lags: a broker can join as soon as it is in the configuration.
    joined.unwrap_or(1).max(configured).clamp(1, MAX_REPLICAS)
}

/// Returns the cluster size to configure for `requested` replicas.
///
/// A stopped cluster keeps its size. A scale-down waits until the surplus brokers have left the membership, since stopping them
/// earlier could cost the cluster its quorum.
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
        debug!(%error, "failed to list the cluster members");
        None
    });
    if let Some(replication) = &mut observed.replication {
        replication.members = members;
    }
}

/// Removes members beyond `spec.replicas` and updates the cluster size in `plan`. Returns a problem if the scale-down is blocked.
///
/// Boxed to keep the large future off the caller's stack.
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
            "PersistentVolumeClaim {deleted} is still needed but is being deleted"
        )),
        (Some(broker), Some(members)) => remove_surplus(broker, members, requested).await,
        _ => Err("no broker is available to remove members from the cluster".to_owned()),
    };
    match result {
        Ok(members) => {
            observed.replication.as_mut()?.members = Some(members);
            plan.replication = Replication::planned(observed);
            None
        }
        Err(reason) => Some(Problem {
            reason: Reason::ScaleDownBlocked,
            message: format!(
                "cannot scale down to {requested} yet, so {pods} broker pods are still running: {reason}. The operator will retry. To \
                 cancel the scale-down, set spec.replicas back to {pods}"
            ),
        }),
    }
}

/// Raises the limit of members if the cluster grows, because [`remove_surplus`] may have lowered it.
async fn accept_new_members(broker: &BrokerApi, members: &[BrokerMember], requested: i32) {
    let grows = i32::try_from(members.len()).is_ok_and(|count| count < requested);
    if grows && let Err(error) = limit_members(broker, requested).await {
        debug!(%error, "failed to raise the member limit, so new brokers cannot join yet");
    }
}

/// Members that stay in the cluster, and those to remove.
struct Removal {
    kept: Vec<BrokerMember>,
    surplus: Vec<BrokerMember>,
}

impl Removal {
    /// Plans the removal of members with an ordinal of `replicas` or higher.
    ///
    /// # Errors
    /// Returns the reason if removal is unsafe right now, for example because a remaining broker is down.
    fn plan(members: Vec<BrokerMember>, replicas: i32) -> Result<Self, String> {
        let stays = |member: &BrokerMember| member.ordinal.is_some_and(|it| it < replicas);
        let (kept, mut surplus): (Vec<_>, Vec<_>) = members.into_iter().partition(stays);
        // Remove unresponsive members first: the responsive ones are needed for quorum until then.
        surplus.sort_by_key(|member| member.answers);
        // A member with an unknown ordinal may be one that has to stay.
        let are_known = i32::try_from(kept.len()) == Ok(replicas);
        if !are_known || kept.iter().any(|member| !member.answers) {
            return Err(
                "one of the brokers that would remain is not connected to the leader".to_owned(),
            );
        }
        if kept.iter().any(|member| member.role == Role::Learner) {
            return Err(
                "one of the brokers that would remain is still catching up with the leader"
                    .to_owned(),
            );
        }
        if let Some(problem) = find_problem(&kept) {
            return Err(format!(
                "one of the brokers that would remain is unhealthy: {problem}"
            ));
        }
        Ok(Self { kept, surplus })
    }
}

/// Returns the first health issue that leaves a broker missing messages. No other broker may stop while there is one.
fn find_problem(members: &[BrokerMember]) -> Option<&str> {
    let mut problems = members.iter().flat_map(|member| &member.problems);
    let problem = problems.find(|problem| problem.lacks_messages);
    problem.map(|problem| problem.message.as_str())
}

/// Removes members with an ordinal of `replicas` or higher and returns the rest. A surplus leader only transfers leadership; the
/// next reconcile removes it.
///
/// The removed pods keep running briefly, so lower the member limit first to stop them rejoining and counting towards quorum.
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
            "removed a broker from the cluster"
        );
    }
    if surplus.iter().any(|member| member.role == Role::Leader) {
        transfer_leadership(broker)
            .await
            .map_err(|error| error.to_string())?;
        return Err("waiting for a leadership transfer to one of the remaining brokers".to_owned());
    }
    Ok(kept)
}

/// Returns the next outdated pod, if it is safe to restart now.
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
    // Pods that aren't running restart all at once, so their terminating PVCs would all be lost together.
    let claim = MessageQueueKey::of(&observed.queue).volume_claim(restart::ordinal(pod));
    if !restart::is_running(pod) && observed.deleted_claims(MAX_REPLICAS).contains(&claim) {
        return None;
    }
    Some(pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_contract::problems::Problem as BrokerProblem;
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
            since: 0,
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
