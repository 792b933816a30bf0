//! Names and patterns of queues, as the broker accepts them for statistics and drains.

/// A name or a pattern of queues in a virtual host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueSelector {
    /// The virtual host.
    pub vhost: String,
    /// The name or the pattern.
    pub text: String,
    /// True if `*` in `text` stands for any characters.
    pub is_pattern: bool,
}

impl QueueSelector {
    /// Selects one queue.
    pub fn name(vhost: &str, name: &str) -> Self {
        Self {
            vhost: vhost.to_owned(),
            text: name.to_owned(),
            is_pattern: false,
        }
    }

    /// Selects by a pattern if `text` contains `*`, and otherwise by name.
    pub fn parse(vhost: &str, text: &str) -> Self {
        Self {
            is_pattern: text.contains('*'),
            ..Self::name(vhost, text)
        }
    }

    /// Returns whether the name of a queue matches. For a pattern, the broker also leaves out temporary queues and streams.
    pub fn matches(&self, vhost: &str, name: &str) -> bool {
        if self.is_pattern {
            self.vhost == vhost && matches_pattern(&self.text, name)
        } else {
            self.vhost == vhost && self.text == name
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
    // The first occurrence of a part leaves the most room for the later ones.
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
    fn patterns_match_as_in_the_broker() {
        for (text, name, matches) in [
            ("tasks", "tasks", true),
            ("tasks", "tasks.a", false),
            ("tasks.*", "tasks.a.b", true),
            ("tasks.*", "old.tasks.a", false),
            ("*.high", "a.high.high", true),
            ("a*b*c", "a-c-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("ab*ba", "aba", false),
        ] {
            let selector = QueueSelector::parse("/", text);
            assert_eq!(selector.matches("/", name), matches, "{text} {name}");
            assert!(!selector.matches("other", name));
        }
        assert!(!QueueSelector::name("/", "a*").matches("/", "ab"));
    }
}
