//! Parts that any Kubernetes operator needs: leader election, logging, retries.

pub mod api_server;
pub mod backoff;
pub mod fingerprint;
pub mod leader;
pub mod logging;
pub mod pacer;
pub mod quantity;

use futures::future::{BoxFuture, Shared};

/// Future that resolves when the operator must end. All clones resolve at the same time.
pub type Shutdown = Shared<BoxFuture<'static, ()>>;
