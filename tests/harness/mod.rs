//! Parts for tests of a real broker process: the process ([`Broker`]), several processes with one log
//! ([`Cluster`]), an AMQP client ([`Connection`]), a checker of delivery guarantees ([`History`]), an identity provider
//! ([`Provider`]), and Chromium ([`Browser`]).

mod broker;
mod browser;
mod cluster;
mod history;
mod memory_group;
mod network;
mod provider;
mod s3;

pub use broker::{Broker, DataFolder, HTTP_OK, Settings, SlowDisk, request_as};
pub use browser::{Browser, Screen};
pub use cluster::Cluster;
pub use history::{History, Verdict};
pub use memory_group::MemoryGroup;
pub use network::Network;
pub use provider::{AUDIENCE, Key, Provider};
pub use s3::{S3Fault, S3Proxy};

pub use warren_tools::connection::{Connection, Event, Message, to_exchange, to_queue};
pub use warren_tools::process::{HANG, wait_until};
