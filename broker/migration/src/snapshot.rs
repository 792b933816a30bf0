//! A snapshot of the source's definitions, loaded into a scratch topology so that it can be queried like our own.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use serde_json::{Value as Json, json};
use warren_amqp_client::PRODUCT;
use warren_definitions::check::trial_topology;
use warren_definitions::{Definitions, GENERATED_PREFIX, Skipped};
use warren_json::size::parsed_bytes;
use warren_platform::blocking;
use warren_topology::{QUARANTINE_PREFIX, SOURCE_VHOST, SUBSCRIBERS, Topology};

use crate::links::{Links, text};
use crate::outage::Outage;
use crate::source::{DELAYED_PREFIX, Source, parse};
use crate::state::USER_PREFIX;

const EXPORT: &str = "/api/definitions";
const EXCHANGES: &str = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments";
const QUEUES: &str = "/api/queues?disable_stats=true&columns=vhost,name,type,durable,auto_delete,exclusive,arguments";

/// The lists of an export whose entries belong to a virtual host.
const IN_VHOST: [&str; 7] = [
    "permissions",
    "topic_permissions",
    "parameters",
    "policies",
    "exchanges",
    "queues",
    "bindings",
];

/// The components of parameters that this broker copies.
const COPIED_COMPONENTS: [&str; 3] = ["vhost-limits", "policy", "operator_policy"];

/// The definitions of the source.
pub(crate) struct Snapshot {
    pub(crate) vhosts: BTreeSet<String>,
    /// The entries that this broker copies, in RabbitMQ's export format.
    document: Vec<u8>,
    /// The topology of an empty broker after their import.
    pub(crate) topology: Topology,
    /// The entries that `topology` lacks.
    pub(crate) skipped: Vec<Skipped>,
    /// The parameters of plugins, such as shovels. They stay at the source.
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) links: Links,
    /// The virtual hosts and names of exchanges that are bound to other exchanges.
    pub(crate) forwarding_exchanges: BTreeSet<(String, String)>,
    /// The virtual hosts of a publisher and its subscriber, if only one of them is in `vhosts`.
    pub(crate) separated_subscriptions: BTreeSet<(String, String)>,
    /// The source is a Warren.
    pub(crate) is_of_warren: bool,
    /// The reason why objects may be missing.
    pub(crate) outage: Option<Outage>,
}

/// A runtime parameter without its value.
pub(crate) struct Parameter {
    pub(crate) vhost: String,
    pub(crate) component: String,
    pub(crate) name: String,
}

impl Snapshot {
    /// Reads the definitions of those `selected` virtual hosts that exist, or of all if none is selected.
    pub(crate) async fn read(source: &Source, selected: &BTreeSet<String>) -> Result<Self> {
        // A node can return or fail while the lists are read.
        let earlier_outage = Outage::find(source, selected).await?;
        let export = source.get(EXPORT).await?;
        let exchanges = source.get(EXCHANGES).await?;
        let queues = source.get(QUEUES).await?;
        let outage = earlier_outage.or(Outage::find(source, selected).await?);
        let memory = source
            .reserve(parsed_bytes(&export) + parsed_bytes(&exchanges) + parsed_bytes(&queues))?;
        let selected = selected.clone();
        blocking::run_with_permit(memory, move || {
            let mut export = Json::Object(parse(EXPORT, &export)?);
            // RabbitMQ 4 exports no internal exchanges.
            add_missing(&mut export, "exchanges", parse(EXCHANGES, &exchanges)?);
            add_missing(&mut export, "queues", parse(QUEUES, &queues)?);
            Ok(Self {
                outage,
                ..Self::of_export(export, &selected)?
            })
        })
        .await?
    }

    /// Returns the definitions of a source without objects.
    pub(crate) fn empty() -> Result<Self> {
        Self::of_export(json!({}), &BTreeSet::new())
    }

    /// `export` must be an object.
    pub(crate) fn of_export(mut export: Json, selected: &BTreeSet<String>) -> Result<Self> {
        if !selected.is_empty() {
            retain(&mut export, "vhosts", |it| {
                selected.contains(text(it, "name"))
            });
        }
        let vhosts: BTreeSet<String> = entries(&export, "vhosts")
            .map(|it| text(it, "name").to_owned())
            .collect();
        let links = Links::find(entries(&export, "parameters"), &vhosts);
        let separated_subscriptions = separated_subscriptions(&export, &vhosts);
        for list in IN_VHOST {
            retain(&mut export, list, |it| vhosts.contains(text(it, "vhost")));
        }
        export["global_parameters"] = Json::Null;
        select_users(&mut export, selected.is_empty());
        select_queues(&mut export);
        retain(&mut export, "policies", |it| {
            !text(it, "name").starts_with(USER_PREFIX)
        });
        let is_of_warren = export["product_name"] == PRODUCT;
        if !is_of_warren {
            restore_void_arguments(&mut export);
        }
        let parameters = take_plugin_parameters(&mut export);
        let forwarding_exchanges = entries(&export, "bindings")
            .filter(|it| it["destination_type"] == "exchange")
            .map(|it| key(it, "source"))
            .collect();
        let document = serde_json::to_vec(&export)?;
        drop(export);
        let (topology, skipped) =
            trial_topology(warren_definitions::read_with_generated_names(&document)?);
        Ok(Self {
            vhosts,
            document,
            topology,
            skipped,
            parameters,
            links,
            forwarding_exchanges,
            separated_subscriptions,
            is_of_warren,
            outage: None,
        })
    }

    /// Checks that the source has all these virtual hosts.
    pub(crate) fn check_has(&self, vhosts: &BTreeSet<String>) -> Result<()> {
        match vhosts.difference(&self.vhosts).next() {
            Some(name) => bail!("the source has no virtual host '{name}'"),
            None => Ok(()),
        }
    }

    /// Returns the requests that create all objects.
    pub(crate) async fn definitions(&self, source: &Source) -> Result<Definitions> {
        let memory = source.reserve(parsed_bytes(&self.document))?;
        let document = self.document.clone();
        let read = move || warren_definitions::read_with_generated_names(&document);
        Ok(blocking::run_with_permit(memory, read).await??)
    }
}

/// Keeps the users of the selected virtual hosts, or all users. Migrations' temporary users are never copied.
fn select_users(export: &mut Json, selects_all: bool) {
    retain(export, "permissions", |it| {
        !text(it, "user").starts_with(USER_PREFIX)
    });
    let permissions = entries(export, "permissions").chain(entries(export, "topic_permissions"));
    let permitted: BTreeSet<String> = permissions.map(|it| text(it, "user").to_owned()).collect();
    retain(export, "users", |user| {
        let name = text(user, "name");
        permitted.contains(name) || selects_all && !name.starts_with(USER_PREFIX)
    });
}

/// Removes the queues and bindings that end with their connections, or belong to an exchange or the migration.
fn select_queues(export: &mut Json) {
    retain(export, "queues", |it| {
        let name = text(it, "name");
        it["exclusive"] != true
            && !name.starts_with(QUARANTINE_PREFIX)
            && !name.starts_with(DELAYED_PREFIX)
    });
    // A client replaces its server-named transient queue when it reconnects, so bindings would fill the old one forever.
    let bound: BTreeSet<_> = entries(export, "queues")
        .filter(|it| it["durable"] != false || !text(it, "name").starts_with(GENERATED_PREFIX))
        .map(|it| key(it, "name"))
        .collect();
    retain(export, "bindings", |it| {
        it["destination_type"] != "queue" || bound.contains(&key(it, "destination"))
    });
    let queues = export["queues"].as_array_mut().into_iter().flatten();
    for queue in queues.filter_map(Json::as_object_mut) {
        // The argument `x-queue-type` precedes this field. Without both, the queue would get this broker's default type.
        queue.entry("type").or_insert_with(|| "classic".into());
    }
}

/// Repairs bindings that match any value of a header. RabbitMQ exports their void value as the string "undefined".
fn restore_void_arguments(export: &mut Json) {
    let bindings = export["bindings"].as_array_mut().into_iter().flatten();
    for arguments in bindings.filter_map(|it| it.get_mut("arguments")?.as_object_mut()) {
        for value in arguments.values_mut().filter(|it| **it == "undefined") {
            *value = Json::Null;
        }
    }
}

/// Returns the virtual hosts of each publisher and its subscriber, if only one of them is in `moving`. Both must have agreed,
/// so that one tenant can't hold back another.
fn separated_subscriptions(export: &Json, moving: &BTreeSet<String>) -> BTreeSet<(String, String)> {
    let mut permitted = BTreeSet::new();
    for policy in entries(export, "policies") {
        for subscriber in entries(&policy["definition"], SUBSCRIBERS).filter_map(Json::as_str) {
            permitted.insert((text(policy, "vhost"), subscriber));
        }
    }
    entries(export, "exchanges")
        .map(|it| (text(&it["arguments"], SOURCE_VHOST), text(it, "vhost")))
        .filter(|it| permitted.contains(it))
        .filter(|(publisher, subscriber)| {
            moving.contains(*publisher) != moving.contains(*subscriber)
        })
        .map(|(publisher, subscriber)| (publisher.to_owned(), subscriber.to_owned()))
        .collect()
}

fn take_plugin_parameters(export: &mut Json) -> Vec<Parameter> {
    let mut taken = Vec::new();
    retain(export, "parameters", |parameter| {
        let component = text(parameter, "component");
        if COPIED_COMPONENTS.contains(&component) {
            return true;
        }
        let (vhost, name) = key(parameter, "name");
        taken.push(Parameter {
            vhost,
            name,
            component: component.to_owned(),
        });
        false
    });
    taken
}

/// Adds the objects of `listed` that a list of the export lacks.
fn add_missing(export: &mut Json, list: &str, mut listed: Vec<Json>) {
    let known: BTreeSet<_> = entries(export, list).map(|it| key(it, "name")).collect();
    listed.retain(|it| !known.contains(&key(it, "name")));
    match export[list].as_array_mut() {
        Some(entries) => entries.append(&mut listed),
        None => export[list] = listed.into(),
    }
}

fn entries<'a>(export: &'a Json, list: &str) -> impl Iterator<Item = &'a Json> {
    export[list].as_array().into_iter().flatten()
}

fn retain(export: &mut Json, list: &str, keeps: impl FnMut(&Json) -> bool) {
    if let Some(entries) = export[list].as_array_mut() {
        entries.retain(keeps);
    }
}

/// Returns the virtual host of an entry, and the name in one of its fields.
fn key(entry: &Json, field: &str) -> (String, String) {
    (
        text(entry, "vhost").to_owned(),
        text(entry, field).to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_json::tables::of_table;

    #[test]
    fn binding_on_the_presence_of_a_header_keeps_its_void_value() {
        let export = json!({
            "vhosts": [{"name": "/"}],
            "queues": [{"vhost": "/", "name": "q"}],
            "bindings": [{"vhost": "/", "source": "amq.match", "destination": "q", "destination_type": "queue", "routing_key": "", "arguments": {"k": "undefined"}}],
        });
        let snapshot = Snapshot::of_export(export, &BTreeSet::new()).unwrap();
        let binding = snapshot
            .topology
            .vhost("/")
            .unwrap()
            .bindings()
            .next()
            .unwrap();
        assert_eq!(of_table(&binding.arguments), json!({"k": null}));
    }
}
