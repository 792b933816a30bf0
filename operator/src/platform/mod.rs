//! Parts that any Kubernetes operator needs: leader election, logging, retries.

pub(crate) mod api_server;
pub(crate) mod backoff;
pub(crate) mod fingerprint;
pub(crate) mod leader;
pub mod logging;
pub mod scope;
pub(crate) mod server;

use futures::future::{BoxFuture, Shared};

/// Future that resolves when the operator must end. All clones resolve at the same time.
pub type Shutdown = Shared<BoxFuture<'static, ()>>;
