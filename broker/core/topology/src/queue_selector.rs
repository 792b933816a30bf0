//! Selects the queues that a workload consumes from, for draining and statistics.

use alloc::string::String;

use super::QueueRecord;
use super::queue_type::QueueType;

/// Selects queues of a virtual host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueSelector {
    /// The virtual host.
    pub vhost: String,
    /// The names of the queues.
    pub names: QueueNames,
}

/// The names that a [`QueueSelector`] selects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueNames {
    /// One name.
    Name(String),
    /// A glob over the whole name, in which `*` matches any characters. It never selects
    /// [temporary](QueueRecord::is_temporary) queues (or `celery*` would pick up Celery's control
    /// queues), nor streams, which have no backlog.
    Pattern(String),
}

impl QueueSelector {
    /// Returns whether the queue is selected.
    pub fn matches(&self, queue: &QueueRecord) -> bool {
        self.matches_as(queue, &queue.name)
    }

    /// Like [`Self::matches`], but uses a replaced queue's original name, which is the one its
    /// consumers still know.
    pub fn matches_original(&self, queue: &QueueRecord) -> bool {
        self.matches_as(queue, queue.original_name())
    }

    fn matches_as(&self, queue: &QueueRecord, name: &str) -> bool {
        if *queue.vhost != *self.vhost {
            return false;
        }
        match &self.names {
            QueueNames::Name(selected) => name == selected,
            QueueNames::Pattern(pattern) => {
                matches_pattern(pattern, name)
                    && !queue.is_temporary()
                    && queue.delayed_exchange().is_none()
                    && QueueType::of(&queue.arguments) != QueueType::Stream
            }
        }
    }
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = name.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    // Matching each part at its first occurrence leaves the most room for later ones.
    for part in parts {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_stands_for_any_characters() {
        for (pattern, name, matches) in [
            ("tasks", "tasks", true),
            ("tasks", "tasks.a", false),
            ("tasks.*", "tasks.", true),
            ("tasks.*", "tasks.a.b", true),
            ("tasks.*", "tasks-a", false),
            ("tasks.*", "old.tasks.a", false),
            ("*.high", "a.high.high", true),
            ("a*b*c", "a-c-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("ab*ba", "aba", false),
            ("**", "ü", true),
        ] {
            assert_eq!(matches_pattern(pattern, name), matches, "{pattern} {name}");
        }
    }
}
