//! Reasons in the conditions of a MessageQueue.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use warren_autoscaler::Reason as ConsumerReason;
use warren_crds::ObjectReason;

/// Condition reason, emitted as the variant name. Don't rename variants: users' alerts and scripts depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    // State of the brokers.
    /// Clients can connect.
    Ready,
    /// The broker, or its first upload to a backup, is starting.
    Starting,
    /// A new spec is being applied.
    Updating,
    /// A deleted broker pod is being replaced.
    Restarting,
    /// A new broker copies the messages of the others.
    Replicating,
    /// `spec.replicas` is 0, and a broker still runs.
    Stopping,
    /// `spec.replicas` is 0, and no broker runs.
    Stopped,
    /// The volume is being expanded.
    VolumeExpanding,
    /// At least one broker pod is ready.
    BrokerReady,
    /// No broker pod is ready.
    NoBrokerReady,
    /// There are no known problems.
    AsExpected,
    /// Another release of the operator has configured the broker pods.
    OperatorVersionChanged,
    /// The user has paused the operator with an annotation.
    ReconciliationPaused,

    // The operator cannot apply the spec.
    /// The spec breaks a rule that the API server does not check.
    InvalidSpec,
    /// An object with a required name has another owner.
    OwnershipConflict,
    /// An object cannot be read.
    ReadFailed,
    /// The API server rejects a required object.
    ApplyFailed,
    /// The CustomResourceDefinition is older than the operator.
    CRDOutdated,
    /// The objects for Prometheus cannot be written.
    MonitoringFailed,
    /// The cluster lacks the kinds for `spec.management.route`.
    GatewayApiMissing,
    /// The operator has no permission to write the route.
    RouteForbidden,
    /// The route cannot be written for another reason.
    RouteFailed,

    // Pods and volumes.
    /// A quota or a policy refuses a broker pod.
    PodRefused,
    /// No node can run a broker pod.
    Unschedulable,
    /// The node of a broker pod does not respond.
    NodeLost,
    /// The image of the broker cannot be pulled.
    ImagePullFailed,
    /// The node cannot start the broker container.
    BrokerNotStarted,
    /// The broker has exited with an error.
    BrokerFailed,
    /// A running broker reports a problem.
    BrokerUnhealthy,
    /// The volume is almost full.
    DiskAlarm,
    /// The broker uses too much memory.
    MemoryAlarm,
    /// An existing volume does not match the spec.
    VolumeMismatch,
    /// A PVC is terminating and will disappear with its pod.
    VolumeDeleted,
    /// The Service of type LoadBalancer has no external address.
    LoadBalancerPending,
    /// The volume cannot be expanded.
    VolumeExpansionFailed,

    // Clusters of brokers.
    /// The brokers have no leader yet.
    AwaitingLeader,
    /// The brokers have had no leader for too long.
    NoLeader,
    /// Most brokers have lost their data.
    QuorumLost,
    /// All brokers have lost their data.
    AllVolumesLost,
    /// A broker is not connected to the leader.
    BrokerDisconnected,
    /// The operator cannot remove brokers yet.
    ScaleDownBlocked,
    /// A single broker has the volume of a larger cluster.
    ReplicasMissing,

    // Certificates.
    /// The operator issues the certificate.
    Managed,
    /// cert-manager issues the certificate.
    CertManager,
    /// The certificate is in a Secret of the user.
    Secret,
    /// Connections are not encrypted.
    Disabled,
    /// The state of the certificates is not known yet.
    Unknown,
    /// The renewal of the certificate is overdue.
    RenewalOverdue,
    /// The Secret of the user lacks the certificate or its key.
    CertificateMissing,
    /// cert-manager is not installed.
    CertManagerMissing,
    /// The request to cert-manager cannot be written.
    CertificateRequestFailed,
    /// cert-manager has not issued the first certificate yet.
    CertificatePending,
    /// cert-manager reports a problem with an issued certificate.
    CertificateNotReady,

    // Backups and migrations.
    /// The broker uploads new messages.
    Archiving,
    /// The last upload has failed.
    UploadFailed,
    /// The backup lacks recent messages, or its verification fails.
    BackupUnhealthy,
    /// No broker reports the state of the backup.
    BackupUnknown,
    /// Some recovery points are corrupt.
    BackupCorrupt,
    /// The destination has the backup of another broker.
    DestinationInUse,
    /// The broker downloads a backup.
    Restoring,
    /// The broker was bootstrapped from a backup.
    Restored,
    /// The download of a backup cannot continue.
    RestoreFailed,
    /// The volume is empty, and the destination has a backup or cannot be read.
    WaitingForRestore,
    /// The volume had messages, so no backup was restored.
    VolumeNotEmpty,
    /// The broker follows a backup, and serves no clients.
    Standby,
    /// A standby has taken over with all messages.
    Promoted,
    /// A standby has taken over without the latest messages.
    PromotedWithLoss,
    /// The broker refuses clients, so that a standby can take over.
    Demoted,
    /// A Migration was deleted during its cutover, or its copy can't be removed.
    MigrationDeleted,
    /// A Service in `spec.service.aliases` doesn't point at the brokers, or won't after the cutover.
    AliasUnusable,

    // Users, topology and consumers.
    /// The broker matches the declarations.
    AsDeclared,
    /// The broker was not checked since the declarations changed.
    NotChecked,
    /// A user differs from its declaration.
    UsersNotReady,
    /// An object of `spec.topology` differs from its declaration.
    TopologyNotReady,
    /// The virtual host of an allowed namespace has another owner.
    NamespacesLockedOut,
    /// The problem of the first object that differs from its declaration.
    Object(ObjectReason),
    /// The problem of the first consumer that cannot be scaled.
    Consumer(ConsumerReason),
}

impl Reason {
    /// Returns whether `condition` has this reason.
    pub(crate) fn is_in(self, condition: &Condition) -> bool {
        condition.reason == self.to_string()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object(reason) => write!(f, "{reason}"),
            Self::Consumer(reason) => f.write_str(reason.as_str()),
            _ => write!(f, "{self:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_single_words_in_the_status() {
        let reasons = [
            Reason::QuorumLost,
            Reason::Object(ObjectReason::NotDeleted),
            Reason::Consumer(ConsumerReason::TargetMissing),
        ];
        assert_eq!(
            reasons.map(|reason| reason.to_string()),
            ["QuorumLost", "NotDeleted", "TargetMissing"]
        );
    }
}
