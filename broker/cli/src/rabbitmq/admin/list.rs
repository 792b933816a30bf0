//! `rabbitmqadmin list` and `show overview`.

use clap::{Args, ValueEnum};
use serde_json::json;

use super::api::Api;
use super::table::print_rows;
use crate::error::CommandError;
use crate::management_client::encode;
use crate::rabbitmq::node::path;
use crate::rabbitmq::parameters::retain_vhost;

#[derive(Debug, Args)]
pub(super) struct List {
    /// The objects to list.
    objects: Collection,
    #[command(flatten)]
    columns: Columns,
}

#[derive(Debug, Args)]
pub(super) struct Columns {
    /// Columns to print. Dots separate nested fields, as in `message_stats.publish`.
    #[arg(value_name = "COLUMN", value_delimiter = ',', value_parser = column)]
    words: Vec<String>,
    /// The same columns, separated by commas.
    #[arg(long, value_delimiter = ',')]
    columns: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Collection {
    Queues,
    Exchanges,
    Bindings,
    Vhosts,
    Users,
    Permissions,
    TopicPermissions,
    Policies,
    OperatorPolicies,
    Parameters,
    VhostLimits,
    Connections,
    Channels,
    Consumers,
    Nodes,
}

impl List {
    /// Returns whether version 2 lists these objects only for one virtual host.
    pub(super) fn needs_vhost_in_version_2(&self) -> bool {
        matches!(
            self.objects,
            Collection::Queues
                | Collection::Exchanges
                | Collection::Parameters
                | Collection::VhostLimits
        )
    }

    pub(super) fn run(&self, api: &Api) -> Result<(), CommandError> {
        let vhost = api.options.vhost.as_deref();
        let mut path = self.objects.path(vhost);
        path += &format!("?sort_reverse={}", api.options.sort_reverse);
        if let Some(column) = &api.options.sort {
            path += &format!("&sort={}", encode(column));
        }
        let selected = self.columns.or(&[]);
        let is_filtered = self.objects == Collection::Parameters;
        if !selected.is_empty() && !is_filtered {
            path += &format!("&columns={}", encode(&selected.join(",")));
        }
        let mut rows = api.get(&path)?;
        if is_filtered && let Some(vhost) = vhost {
            retain_vhost(&mut rows, vhost);
        }
        print_rows(
            &api.options,
            &rows,
            &self.columns.or(self.objects.default_columns()),
        )
    }
}

pub(super) fn show_overview(api: &Api, columns: &Columns) -> Result<(), CommandError> {
    let default = [
        "rabbitmq_version",
        "cluster_name",
        "queue_totals.messages",
        "object_totals.queues",
    ];
    print_rows(
        &api.options,
        &json!([api.get("/api/overview")?]),
        &columns.or(&default),
    )
}

impl Columns {
    /// Returns the requested columns, or else `default`.
    fn or<'a>(&'a self, default: &[&'a str]) -> Vec<&'a str> {
        if self.words.is_empty() && self.columns.is_empty() {
            return default.to_vec();
        }
        self.words
            .iter()
            .chain(&self.columns)
            .map(String::as_str)
            .collect()
    }
}

/// Rejects a column such as `vhost=shop`, which is really a version 1 field.
fn column(word: &str) -> Result<String, &'static str> {
    if word.contains('=') {
        return Err("a column name must not contain '='");
    }
    Ok(word.to_owned())
}

impl Collection {
    /// Returns the path of the objects in one virtual host, if the API has such a path, or else in all.
    fn path(self, vhost: Option<&str>) -> String {
        let (all, of_vhost) = match self {
            Self::Queues => ("/api/queues", "/api/queues/{}"),
            Self::Exchanges => ("/api/exchanges", "/api/exchanges/{}"),
            Self::Bindings => ("/api/bindings", "/api/bindings/{}"),
            Self::Permissions => ("/api/permissions", "/api/vhosts/{}/permissions"),
            Self::TopicPermissions => {
                ("/api/topic-permissions", "/api/vhosts/{}/topic-permissions")
            }
            Self::Policies => ("/api/policies", "/api/policies/{}"),
            Self::OperatorPolicies => ("/api/operator-policies", "/api/operator-policies/{}"),
            Self::VhostLimits => ("/api/vhost-limits", "/api/vhost-limits/{}"),
            Self::Connections => ("/api/connections", "/api/vhosts/{}/connections"),
            Self::Channels => ("/api/channels", "/api/vhosts/{}/channels"),
            Self::Consumers => ("/api/consumers", "/api/consumers/{}"),
            Self::Parameters => return "/api/parameters".to_owned(),
            Self::Vhosts => return "/api/vhosts".to_owned(),
            Self::Users => return "/api/users".to_owned(),
            Self::Nodes => return "/api/nodes".to_owned(),
        };
        match vhost {
            Some(vhost) => path(of_vhost, &[vhost]),
            None => all.to_owned(),
        }
    }

    fn default_columns(self) -> &'static [&'static str] {
        match self {
            Self::Queues | Self::Vhosts => &["name", "messages"],
            Self::Exchanges => &["name", "type"],
            Self::Bindings => &["source", "destination", "routing_key"],
            Self::Users => &["name", "tags"],
            Self::Permissions => &["vhost", "configure", "read", "user", "write"],
            Self::TopicPermissions => &["vhost", "user", "exchange", "write", "read"],
            Self::Policies | Self::OperatorPolicies => &[
                "vhost",
                "name",
                "apply-to",
                "definition",
                "pattern",
                "priority",
            ],
            Self::Parameters => &["vhost", "name", "component", "value"],
            Self::VhostLimits => &["vhost", "value"],
            Self::Connections => &["name", "user", "channels"],
            Self::Channels => &["name", "user"],
            Self::Consumers => &["queue.name", "consumer_tag", "ack_required"],
            Self::Nodes => &["name", "type", "mem_used"],
        }
    }
}
