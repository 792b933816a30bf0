//! Fields shared by several commands.

use clap::{Args, ValueEnum};
use serde_json::{Map, Value};

use super::api::Api;
use crate::rabbitmq::node::path;

/// A JSON object in an argument.
pub(super) type JsonObject = Map<String, Value>;

#[derive(Debug, Args)]
pub(super) struct Name {
    /// Name of the object.
    #[arg(long)]
    pub(super) name: String,
}

impl Name {
    /// Returns the path of the object in a collection of the virtual host, such as `queues`.
    pub(super) fn path(&self, api: &Api, collection: &str) -> String {
        format!(
            "/api/{collection}{}",
            path("/{}/{}", &[api.vhost(), &self.name])
        )
    }
}

#[derive(Debug, Args)]
pub(super) struct UserName {
    /// Name of the user.
    #[arg(long, alias = "username")]
    pub(super) user: String,
}

#[derive(Debug, Args)]
pub(super) struct ParameterName {
    /// The component, such as shovel.
    #[arg(long)]
    component: String,
    #[command(flatten)]
    name: Name,
}

impl ParameterName {
    pub(super) fn path(&self, api: &Api) -> String {
        self.name
            .path(api, &path("parameters/{}", &[&self.component]))
    }
}

#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct Binding {
    /// Name of the exchange.
    #[arg(long)]
    source: String,
    /// Name of the queue or exchange that gets the messages.
    #[arg(long)]
    destination: String,
    /// Kind of the destination.
    #[arg(long, default_value = "queue")]
    destination_type: DestinationType,
    /// Routing key or pattern.
    #[arg(long, default_value = "")]
    pub(super) routing_key: String,
    /// Arguments as a JSON object.
    #[arg(long, default_value = "{}", value_parser = json_object)]
    pub(super) arguments: JsonObject,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum DestinationType {
    #[value(alias = "q")]
    Queue,
    #[value(alias = "e")]
    Exchange,
}

impl Binding {
    /// Returns the path of all bindings between the source and the destination.
    pub(super) fn path(&self, api: &Api) -> String {
        let template = match self.destination_type {
            DestinationType::Queue => "/api/bindings/{}/e/{}/q/{}",
            DestinationType::Exchange => "/api/bindings/{}/e/{}/e/{}",
        };
        path(template, &[api.vhost(), &self.source, &self.destination])
    }
}

pub(super) fn json_object(text: &str) -> Result<JsonObject, String> {
    serde_json::from_str(text).map_err(|error| {
        format!("{error}; write a JSON object in quotes, such as '{{\"name\": 10}}'")
    })
}
