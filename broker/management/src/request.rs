//! A request to the management API, after authentication.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};
use tokio::sync::Semaphore;
use warren_core::ConnectionId;
use warren_core::session::{MetadataAnswer, MetadataRequest};
use warren_core::topology::{Action, Administration, Outcome, Request, Topology, Vhost};
use warren_node::network::http::query_pairs;
use warren_node::throttling::permits::{KeyedPermit, KeyedPermits};
use warren_replication::NodeId;

use super::ApiHandles;
use super::caller::Caller;
use super::listing::{Columns, Listing};
use super::memory::RequestMemory;
use super::response::{ApiError, ApiResponse, ApiResult};
use super::routes::users;
use crate::json::fields;

/// A request for a handler.
pub(super) struct ApiRequest {
    pub(super) handles: Arc<ApiHandles>,
    /// The topology when the request came.
    pub(super) topology: Arc<Topology>,
    pub(super) caller: Caller,
    /// The decoded parameters of the path.
    pub(super) path: Vec<(String, String)>,
    pub(super) query: Query,
    pub(super) body: Bytes,
    /// The header `content-type`. Empty if it is missing.
    pub(super) content_type: String,
    /// The header `x-reason`: the reason for closing a connection.
    pub(super) reason: Option<String>,
    /// The fields that the response is reduced to. `None`: all fields.
    pub(super) columns: Option<Arc<Columns>>,
    /// The client's address.
    pub(super) peer: SocketAddr,
    /// The follower that has forwarded the request.
    pub(super) via: Option<NodeId>,
    /// Limits AMQP clients inside the broker.
    pub(super) amqp_clients: Arc<KeyedPermits<Arc<str>>>,
    /// Limits readers of queue statistics.
    pub(super) statistics_readers: Arc<Semaphore>,
    /// The permit to make a large response. Blocking work for the request holds it too.
    pub(super) permit: Option<Arc<KeyedPermit>>,
    /// The memory for the body, for messages and for the response.
    pub(super) memory: Arc<RequestMemory>,
}

impl ApiRequest {
    /// Returns a parameter of the path. The route defines its name.
    pub(super) fn parameter(&self, parameter: &str) -> &str {
        self.path
            .iter()
            .find(|(name, _)| name == parameter)
            .map_or("", |(_, value)| value)
    }

    /// Returns the exchange in the path. Paths call the default exchange `amq.default`.
    pub(super) fn exchange_name(&self, parameter: &str) -> &str {
        match self.parameter(parameter) {
            "amq.default" => "",
            name => name,
        }
    }

    /// Returns the virtual host in the path, or 404 if the caller may not see it.
    pub(super) fn vhost(&self) -> Result<&Vhost, ApiError> {
        self.topology
            .vhost(self.parameter("vhost"))
            .filter(|vhost| self.caller.sees(&self.topology, vhost.name()))
            .ok_or_else(ApiError::not_found)
    }

    /// Returns the virtual host in the path for a change. The topology checks the caller's permissions.
    pub(super) fn target_vhost(&self) -> Result<&Vhost, ApiError> {
        self.topology
            .vhost(self.parameter("vhost"))
            .ok_or_else(|| self.vhost_not_found())
    }

    /// Returns the error for a change in a virtual host that does not exist.
    pub(super) fn vhost_not_found(&self) -> ApiError {
        ApiError::missing("vhost_not_found")
    }

    /// Returns the virtual hosts that the caller may see, sorted by name.
    pub(super) fn vhosts(&self) -> impl Iterator<Item = &Vhost> {
        self.topology
            .vhosts()
            .filter(|vhost| self.caller.sees(&self.topology, vhost.name()))
    }

    /// Returns whether this is the name of the node's own user. That user has all permissions and is not in the
    /// topology.
    pub(super) fn is_node_user(&self, name: &str) -> bool {
        self.node_user().is_some_and(|node| node == name)
    }

    /// Stores the built-in user in the topology if it has this name. Then its permissions and password can change.
    ///
    /// The stored user keeps its password and all permissions. A user from `[default_user]` is never stored.
    pub(super) async fn store_node_user(&mut self, name: &str) -> Result<(), ApiError> {
        if self.is_node_user(name) && !self.handles.authentication.configures_node_user() {
            users::take_over(self, name).await?;
            self.topology = self.handles.topology.load_full();
        }
        Ok(())
    }

    /// Stores the built-in user before other users are created, because the first stored user replaces it.
    pub(super) async fn store_built_in_user(&mut self) -> Result<(), ApiError> {
        match self.node_user() {
            Some(name) => self.store_node_user(&name).await,
            None => Ok(()),
        }
    }

    /// Returns the name of the node's own user.
    pub(super) fn node_user(&self) -> Option<String> {
        self.handles.authentication.node_user(&self.topology)
    }

    /// Parses the body as a JSON object. An empty body is an empty object, and unknown fields are ignored, as in RabbitMQ.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let fields = match serde_json::from_slice(&self.body) {
            Ok(Json::Object(fields)) => fields,
            Ok(Json::Null) => Map::new(),
            Ok(_) => {
                return Err(ApiError::bad_request(
                    "not_json: the body is not a JSON object",
                ));
            }
            Err(_) if self.body.trim_ascii().is_empty() => Map::new(),
            Err(error) => return Err(ApiError::bad_request(format!("not_json: {error}"))),
        };
        fields::read(fields).map_err(ApiError::bad_request)
    }

    /// Asks the metadata task for a change in the caller's name.
    pub(super) async fn change(&self, vhost: &str, action: Action) -> Result<Outcome, ApiError> {
        let request = Request {
            connection: ConnectionId::NODE,
            identity: self.caller.identity.clone(),
            vhost: Arc::from(vhost),
            action,
        };
        match self.metadata(MetadataRequest::Topology(request)).await? {
            MetadataAnswer::Outcome(outcome) => Ok(outcome),
            MetadataAnswer::Deleted(_) => Ok(Outcome::Done),
        }
    }

    /// Like [`Self::change`], but with `dry-run=true` in the query it only validates the declaration.
    pub(super) async fn declare(&self, vhost: &str, action: Action) -> Result<(), ApiError> {
        if !self.query.flag("dry-run") {
            return self.change(vhost, action).await.map(drop);
        }
        let request = Request {
            connection: ConnectionId::NODE,
            identity: self.caller.identity.clone(),
            vhost: Arc::from(vhost),
            action,
        };
        self.topology.prepare(&request)?;
        Ok(())
    }

    /// Asks for an administrative change. See [`Self::change`].
    pub(super) async fn administer(
        &self,
        vhost: &str,
        asked: Administration,
    ) -> Result<Outcome, ApiError> {
        self.change(vhost, Action::Administer(asked)).await
    }

    /// Sends a request to the metadata task.
    pub(super) async fn metadata(
        &self,
        request: MetadataRequest,
    ) -> Result<MetadataAnswer, ApiError> {
        let answer = self
            .handles
            .metadata
            .request(request)
            .await
            .map_err(|_| ApiError::stopping())?;
        Ok(answer?)
    }

    /// Responds with a sorted list.
    pub(super) fn sorted(&self, items: Vec<Json>) -> ApiResult {
        Listing::whole(&self.query)
            .apply(items)
            .map(ApiResponse::Json)
    }

    /// Responds with a sorted list, or with the page that the query asks for.
    pub(super) fn paginated(&self, items: Vec<Json>) -> ApiResult {
        Listing::of(&self.query)?
            .apply(items)
            .map(ApiResponse::Json)
    }
}

/// The decoded query parameters of a request.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the text after the `?`. Invalid UTF-8 becomes the replacement character.
    pub(super) fn parse(text: &str) -> Self {
        Self(query_pairs(text))
    }

    /// Returns the first value with this name.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns all values with this name.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns whether the value with this name is `true`.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }
}
