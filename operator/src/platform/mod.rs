//! Parts that any Kubernetes operator needs: leader election, logging, retries.

pub(crate) mod api_server;
pub(crate) mod backoff;
pub(crate) mod fingerprint;
pub(crate) mod leader;
pub mod logging;
pub mod scope;
pub(crate) mod server;

use futures::future::{BoxFuture, Shared};

/// Resolves, for all clones at once, when the operator should shut down.
pub type Shutdown = Shared<BoxFuture<'static, ()>>;
