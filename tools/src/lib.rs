//! Library of the programs in `tools/` and of the tests: a Kubernetes cluster ([`cluster`]),
//! container images ([`image`]), clients ([`client`], [`connection`]) and RabbitMQ ([`rabbitmq`]).
//!
//! The library stores its files in the [cache](cache::cache_folder), never in the work tree. Some
//! functions need root; their documentation states it.

pub mod client;
pub mod cluster;
pub mod connection;
pub mod earlier_release;
pub mod image;
pub mod installation;
pub mod members;
pub mod packages;
pub mod process;
pub mod programs;
pub mod rabbitmq;
pub mod replicas;
pub mod reserved_port;
pub mod sandbox;
pub mod seaweedfs;
pub mod sidecar;
pub mod trial;
pub mod workers;

pub use warren_host::{cache, command, conda, sample};
pub use warren_images::release;
