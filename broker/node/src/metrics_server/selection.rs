//! The selection of metrics in a request for `/metrics/detailed`.

use warren_topology::{Pattern, PatternError};

/// The selected metric families and objects.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    /// `None`: all families.
    families: Option<Vec<String>>,
    /// Empty: all virtual hosts.
    vhosts: Vec<String>,
    queue: Option<Pattern>,
}

impl Selection {
    /// Returns the selection of all families and objects.
    pub(crate) const fn all() -> Self {
        Self {
            families: None,
            vhosts: Vec::new(),
            queue: None,
        }
    }

    /// Returns the selection of the queues and limits of one virtual host.
    pub(super) fn of_vhost(vhost: &str) -> Self {
        let families = [
            "queue_coarse_metrics",
            "queue_metrics",
            "queue_consumer_count",
            "queue_delivery_metrics",
            "vhost_limits",
        ];
        Self {
            families: Some(families.map(str::to_owned).into()),
            vhosts: vec![vhost.to_owned()],
            queue: None,
        }
    }

    /// Parses the query parameters `family` and `vhost`, which may be repeated, and `queue`, a
    /// regular expression. Unknown families and parameters are ignored, as in RabbitMQ.
    ///
    /// # Errors
    /// `queue` is not a valid regular expression.
    pub(crate) fn from_query(query: Vec<(String, String)>) -> Result<Self, PatternError> {
        let mut selection = Self {
            families: Some(Vec::new()),
            vhosts: Vec::new(),
            queue: None,
        };
        for (parameter, value) in query {
            match parameter.as_str() {
                "family" => selection.families.get_or_insert_default().push(value),
                "vhost" => selection.vhosts.push(value),
                "queue" => selection.queue = Some(Pattern::of_policy(&value)?),
                _ => {}
            }
        }
        Ok(selection)
    }

    pub(super) fn is_all(&self) -> bool {
        self.families.is_none()
    }

    /// Returns whether the request contains one of these values of `family=`.
    pub(super) fn asks_for(&self, families: &[&str]) -> bool {
        let Some(asked) = &self.families else {
            return true;
        };
        asked
            .iter()
            .any(|family| families.contains(&family.as_str()) && !family.is_empty())
    }

    pub(super) fn takes_vhost(&self, vhost: &str) -> bool {
        self.takes_all_vhosts() || self.vhosts.iter().any(|taken| taken == vhost)
    }

    pub(super) fn takes_all_vhosts(&self) -> bool {
        self.vhosts.is_empty()
    }

    pub(super) fn takes_queue(&self, vhost: &str, name: &str) -> bool {
        self.takes_vhost(vhost)
            && self
                .queue
                .as_ref()
                .is_none_or(|pattern| pattern.matches(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(query: &[(&str, &str)]) -> Selection {
        let query = query
            .iter()
            .map(|(parameter, value)| (String::from(*parameter), String::from(*value)))
            .collect();
        Selection::from_query(query).expect("a valid expression")
    }

    #[test]
    fn only_requested_families_are_selected() {
        let some = selection(&[
            ("family", "queue_metrics"),
            ("family", "vhost_status"),
            ("family", ""),
        ]);
        assert!(
            some.asks_for(&["queue_metrics"])
                && some.asks_for(&["queue_consumer_count", "queue_metrics"])
        );
        assert!(!some.asks_for(&["queue_coarse_metrics"]) && !some.asks_for(&[""]));
        assert!(
            !selection(&[]).asks_for(&["queue_metrics"]),
            "a request without families selects none"
        );
        assert!(Selection::all().asks_for(&["queue_metrics"]) && Selection::all().asks_for(&[""]));
    }

    #[test]
    fn queues_are_selected_by_vhost_and_expression() {
        let some = selection(&[
            ("vhost", "a"),
            ("vhost", "b"),
            ("queue", "^orders\\..*new$"),
        ]);
        assert!(some.takes_queue("a", "orders.new") && some.takes_queue("b", "orders.x.new"));
        assert!(!some.takes_queue("c", "orders.new") && !some.takes_queue("a", "orders.old"));
        assert!(selection(&[]).takes_queue("any", "any"));
        assert!(Selection::from_query(vec![("queue".into(), "(".into())]).is_err());
    }
}
