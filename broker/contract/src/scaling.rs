//! The reasons for which the operator scales consumers.

/// Returns a sentence for a reason of the operator. Problems have their own message.
pub fn explanation(reason: &str) -> Option<&'static str> {
    Some(match reason {
        "Idle" => "the queue is empty",
        "Paused" => "the consumer or its queue is paused, so messages start no pods",
        "CoolingDown" => "the queue is empty, and the cooldown has not passed yet",
        "Depth" => "the number follows from the length of the queue and depthPerReplica",
        "Backlog" => {
            "this many pods complete the backlog within drainWithin, or make up for pods that do not consume"
        }
        "Load" => "this many pods complete the messages that arrive",
        "Unacked" => "this many pods hold unacknowledged messages",
        "Measuring" => "the operator does not know yet how many messages a pod completes",
        "MinReplicas" => "minReplicas requests this number",
        "MaxReplicas" => "the queue needs more pods, but maxReplicas does not permit them",
        "DownstreamSaturated" => {
            "more pods did not complete more messages, so another system is the limit"
        }
        "SingleActiveConsumer" => "the queue serves one consumer at a time",
        "OrderingKeys" => "more pods would wait for messages with the same ordering key",
        "Gathering" => "a burst is arriving, whose size is not known yet",
        "Stabilizing" => "the load or the number of pods has just changed, so the next step waits",
        "Draining" => "fewer pods are sufficient, but the others still work on messages",
        "RollingOut" => "the target replaces its pods; the number changes afterwards",
        _ => return None,
    })
}
