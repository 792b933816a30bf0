//! A request to the management API, after authentication.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};
use tokio::sync::Semaphore;
use warren_json::fields;
use warren_model::{ConnectionId, Secret};
use warren_replication::NodeId;
use warren_resources::throttling::permits::{KeyedPermit, KeyedPermits};
use warren_session::{MetadataAnswer, MetadataRequest};
use warren_topology::{Action, Administration, Outcome, PasswordHash, Request, Topology, Vhost};

use crate::caller::Caller;
use crate::handles::ApiHandles;
use crate::listing::{Columns, Listing};
use crate::memory::RequestMemory;
use crate::query::Query;
use crate::response::{ApiError, ApiResponse, ApiResult};

/// Everything a handler needs to serve a request.
pub(crate) struct ApiRequest {
    pub(crate) handles: Arc<ApiHandles>,
    /// A snapshot taken when the request arrived.
    pub(crate) topology: Arc<Topology>,
    pub(crate) caller: Caller,
    /// The decoded parameters of the path.
    pub(crate) path: Vec<(String, String)>,
    pub(crate) query: Query,
    pub(crate) body: Bytes,
    /// The `content-type` header, or empty.
    pub(crate) content_type: String,
    /// The `x-reason` header, used when closing a connection.
    pub(crate) reason: Option<String>,
    /// The fields to include in the response, or `None` for all.
    pub(crate) columns: Option<Arc<Columns>>,
    /// The client's address.
    pub(crate) peer: SocketAddr,
    /// The follower that forwarded the request, if any.
    pub(crate) via: Option<NodeId>,
    /// Limits concurrent in-process AMQP clients.
    pub(crate) amqp_clients: Arc<KeyedPermits<Arc<str>>>,
    /// Limits readers of queue statistics.
    pub(crate) statistics_readers: Arc<Semaphore>,
    /// The large-response permit, shared with any blocking work done for this request.
    pub(crate) permit: Option<Arc<KeyedPermit>>,
    /// The memory for the body, for messages and for the response.
    pub(crate) memory: Arc<RequestMemory>,
}

impl ApiRequest {
    /// Returns the named path parameter.
    pub(crate) fn parameter(&self, parameter: &str) -> &str {
        self.path
            .iter()
            .find(|(name, _)| name == parameter)
            .map_or("", |(_, value)| value)
    }

    /// Returns an exchange name from the path, mapping `amq.default` to the default exchange.
    pub(crate) fn exchange_name(&self, parameter: &str) -> &str {
        match self.parameter(parameter) {
            "amq.default" => "",
            name => name,
        }
    }

    /// Returns the virtual host in the path, or 404 if the caller may not see it.
    pub(crate) fn vhost(&self) -> Result<&Vhost, ApiError> {
        self.topology
            .vhost(self.parameter("vhost"))
            .filter(|vhost| self.caller.sees(&self.topology, vhost.name()))
            .ok_or_else(ApiError::not_found)
    }

    /// Returns the virtual host that a change targets. Permissions are checked later, by the topology.
    pub(crate) fn target_vhost(&self) -> Result<&Vhost, ApiError> {
        self.topology
            .vhost(self.parameter("vhost"))
            .ok_or_else(|| self.vhost_not_found())
    }

    /// Returns the error for a change in a virtual host that does not exist.
    pub(crate) fn vhost_not_found(&self) -> ApiError {
        ApiError::missing("vhost_not_found")
    }

    /// Returns the virtual hosts that the caller may see, sorted by name.
    pub(crate) fn vhosts(&self) -> impl Iterator<Item = &Vhost> {
        self.topology
            .vhosts()
            .filter(|vhost| self.caller.sees(&self.topology, vhost.name()))
    }

    /// Returns whether `name` is the node's own user, who has full access and isn't stored in the topology.
    pub(crate) fn is_node_user(&self, name: &str) -> bool {
        self.node_user().is_some_and(|node| node == name)
    }

    /// If `name` is the built-in user, stores it in the topology so that its password and permissions can be changed.
    ///
    /// It keeps its password and full access. A user configured in `[default_user]` is never stored.
    pub(crate) async fn store_node_user(&mut self, name: &str) -> Result<(), ApiError> {
        if self.is_node_user(name) && !self.handles.authentication.configures_node_user() {
            // The built-in user's password is the same as the user name.
            let user = Administration::StoreBuiltInUser {
                name: name.to_owned(),
                password: self.hash_password(name.to_owned()).await?,
            };
            self.administer("/", user).await?;
            self.topology = self.handles.topology.load_full();
        }
        Ok(())
    }

    /// Hashes a password for storage.
    pub(crate) async fn hash_password(&self, password: String) -> Result<PasswordHash, ApiError> {
        let password = Secret::from(password.into_bytes());
        self.handles
            .authentication
            .hash(password)
            .await
            .map_err(|_| {
                ApiError::bad_request("the password cannot be hashed; choose another password")
            })
    }

    /// Stores the built-in user. Call this before creating another user, which would otherwise replace it.
    pub(crate) async fn store_built_in_user(&mut self) -> Result<(), ApiError> {
        match self.node_user() {
            Some(name) => self.store_node_user(&name).await,
            None => Ok(()),
        }
    }

    /// Returns the name of the node's own user.
    pub(crate) fn node_user(&self) -> Option<String> {
        self.handles.authentication.node_user(&self.topology)
    }

    /// Parses the body as a JSON object. An empty body is an empty object, and unknown fields are ignored, as in RabbitMQ.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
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

    /// Asks the metadata task to make a change on the caller's behalf.
    pub(crate) async fn change(&self, vhost: &str, action: Action) -> Result<Outcome, ApiError> {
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
    pub(crate) async fn declare(&self, vhost: &str, action: Action) -> Result<(), ApiError> {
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
    pub(crate) async fn administer(
        &self,
        vhost: &str,
        asked: Administration,
    ) -> Result<Outcome, ApiError> {
        self.change(vhost, Action::Administer(asked)).await
    }

    /// Sends a request to the metadata task.
    pub(crate) async fn metadata(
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
    pub(crate) fn sorted(&self, items: Vec<Json>) -> ApiResult {
        Listing::whole(&self.query)
            .apply(items)
            .map(ApiResponse::Json)
    }

    /// Responds with a sorted list, or with the page that the query asks for.
    pub(crate) fn paginated(&self, items: Vec<Json>) -> ApiResult {
        Listing::of(&self.query)?
            .apply(items)
            .map(ApiResponse::Json)
    }
}
