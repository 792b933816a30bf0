//! Answers the question "would the destination drop this message?"
//!
//! A confirm doesn't mean that a queue keeps a message: it may expire on arrival, or push an older one out. A transfer
//! deletes the original once it has the confirm, so it has to ask first.

use warren_queue::{Amount, Overflow, QueueKind, QueueSettings, QueueStatistics};

/// A setting that makes a queue drop or divert messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DropRule {
    /// The message TTL is 0.
    #[error("its message TTL is 0, so messages expire on arrival")]
    ZeroTtl,
    /// The queue has a length limit with the overflow behaviour `drop-head`.
    #[error("it drops its oldest messages at its length limit")]
    DropHead,
    /// The queue has a length limit with the overflow behaviour `reject-publish-dlx`, so each retry adds a dead letter.
    #[error("it dead-letters new messages at its length limit")]
    DeadLetterOverflow,
    /// The queue is a stream with a size limit, which counts whole records rather than bodies.
    #[error("it is a stream that drops its oldest messages at max-length-bytes")]
    StreamSize,
    /// The queue drops duplicates. This doesn't apply to a transfer that keeps the original addresses.
    #[error("it uses deduplication")]
    Deduplication,
}

/// Why a queue has no room for more messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full {
    /// The setting that would be exceeded: `max-length` or `max-length-bytes`.
    pub setting: &'static str,
    /// Its value.
    pub limit: u64,
}

/// What a queue can take without dropping or rejecting a message.
#[derive(Debug, Clone)]
pub struct Capacity {
    rules: Vec<DropRule>,
    /// `u64::MAX` where there is no limit.
    limit: Amount,
    used: Amount,
}

impl Capacity {
    /// Returns the capacity of an empty queue.
    pub fn of(settings: &QueueSettings) -> Self {
        let is_stream = settings.kind == QueueKind::Stream;
        let max_length = settings.max_length.filter(|_| !is_stream);
        let has_limit = max_length.is_some() || settings.max_length_bytes.is_some();
        let mut rules = Vec::new();
        if settings.message_ttl == Some(0) {
            rules.push(DropRule::ZeroTtl);
        }
        if has_limit && is_stream {
            rules.push(DropRule::StreamSize);
        } else if has_limit && settings.overflow == Overflow::DropHead {
            rules.push(DropRule::DropHead);
        } else if has_limit && settings.overflow == Overflow::RejectPublishDeadLetter {
            rules.push(DropRule::DeadLetterOverflow);
        }
        if settings.deduplication.is_some() {
            rules.push(DropRule::Deduplication);
        }
        Self {
            rules,
            limit: Amount {
                messages: max_length.unwrap_or(u64::MAX),
                bytes: settings.max_length_bytes.unwrap_or(u64::MAX),
            },
            used: Amount::default(),
        }
    }

    /// Accounts for the messages that the queue already holds.
    #[must_use]
    pub fn holding(mut self, statistics: &QueueStatistics) -> Self {
        self.used = statistics.length;
        if self.has(DropRule::DropHead) {
            // Unacknowledged messages don't count towards the limit now, but would push others out if they were requeued.
            self.used.messages = statistics.messages.total();
            self.used.bytes = statistics.bytes.total();
        }
        if self.has(DropRule::StreamSize) {
            self.used.bytes = statistics.stored_bytes;
        }
        self
    }

    /// Returns the rules by which the queue can drop confirmed messages.
    pub fn drop_rules(&self) -> &[DropRule] {
        &self.rules
    }

    /// Returns whether the queue has this rule.
    pub fn has(&self, rule: DropRule) -> bool {
        self.rules.contains(&rule)
    }

    /// Returns the first rule that could drop a message even though [`Self::take`] found room for its body.
    pub fn unavoidable_drop(&self) -> Option<DropRule> {
        let mut rules = [DropRule::ZeroTtl, DropRule::StreamSize].into_iter();
        rules.find(|rule| self.has(*rule))
    }

    /// Returns whether the queue has a length limit.
    pub fn is_limited(&self) -> bool {
        self.limit.messages < u64::MAX || self.limit.bytes < u64::MAX
    }

    /// Returns the messages and bytes that still fit.
    pub fn free(&self) -> Amount {
        Amount {
            messages: self.limit.messages.saturating_sub(self.used.messages),
            bytes: self.limit.bytes.saturating_sub(self.used.bytes),
        }
    }

    /// Claims room for messages whose bodies total `bytes`. For a stream, pass the size of their log records.
    ///
    /// # Errors
    /// Fails, claiming nothing, if they don't fit.
    pub fn take(&mut self, messages: u64, bytes: u64) -> Result<(), Full> {
        let free = self.free();
        if messages > free.messages {
            return Err(Full {
                setting: "max-length",
                limit: self.limit.messages,
            });
        }
        if bytes > free.bytes {
            return Err(Full {
                setting: "max-length-bytes",
                limit: self.limit.bytes,
            });
        }
        self.used.messages += messages;
        self.used.bytes += bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_limit_drops_messages_unless_it_rejects_them() {
        for (kind, overflow, expected) in [
            (
                QueueKind::Quorum,
                Overflow::DropHead,
                &[DropRule::DropHead][..],
            ),
            (QueueKind::Quorum, Overflow::RejectPublish, &[]),
            (
                QueueKind::Classic,
                Overflow::RejectPublishDeadLetter,
                &[DropRule::DeadLetterOverflow],
            ),
            (
                QueueKind::Stream,
                Overflow::RejectPublish,
                &[DropRule::StreamSize],
            ),
        ] {
            let settings = QueueSettings {
                kind,
                overflow,
                max_length_bytes: Some(10),
                ..QueueSettings::default()
            };
            assert_eq!(Capacity::of(&settings).drop_rules(), expected);
        }
    }

    #[test]
    fn room_runs_out_at_either_limit() {
        let mut capacity = Capacity::of(&QueueSettings {
            max_length: Some(2),
            max_length_bytes: Some(10),
            ..QueueSettings::default()
        });
        assert_eq!(capacity.take(1, 6), Ok(()));
        assert_eq!(capacity.take(1, 5).unwrap_err().setting, "max-length-bytes");
        assert_eq!(capacity.take(1, 4), Ok(()));
        assert_eq!(capacity.take(1, 0).unwrap_err().setting, "max-length");
    }
}
