//! The library of the tests in `tests/` and of the binaries in `tools/`.
//!
//! Most tests start a [`Broker`] or a [`Cluster`] of brokers on a [`DataDirectory`], and use it through a [`Connection`].
//! Tests of the operator start a [`kubernetes::Kubernetes`], and [install](installation::install) Warren in it.
//!
//! The library stores its files in the [cache](cache::cache_directory), never in the work tree. Some
//! functions need root; their documentation states it.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`applications`], [`tutorial`] | applications with stock clients, in pods or on this machine; a reader of the tutorials |
//! | [`installation`], [`third_party`] | the chart and its MessageQueues; test suites of other projects |
//! | [`kubernetes`], [`cluster`], [`fixtures`] | a real Kubernetes; several broker processes with one log; set-up steps of several suites |
//! | [`broker`], [`services`] | a broker process and its sidecar; RabbitMQ, S3, an identity provider and a browser |
//! | [`pki`], `history` | certificates and TLS clients; the checker of delivery guarantees |
//! | [`connection`], `http` | an AMQP client that sends any method, valid or not; an HTTP client |
//! | [`machine`] | processes, ports, namespaces and installed binaries |

pub mod applications;
pub mod broker;
pub mod cluster;
pub mod connection;
pub mod fixtures;
mod history;
mod http;
pub mod installation;
pub mod kubernetes;
pub mod machine;
pub mod pki;
pub mod services;
pub mod third_party;
pub mod tutorial;

pub use broker::{Broker, DataDirectory, DiskFault, HTTP_OK, PodFiles, PodSidecar, Settings};
pub use cluster::{Cluster, Network, Service};
pub use connection::{Connection, Event, Message, to_exchange, to_queue};
pub use history::{History, Verdict};
pub use http::{http_request, request_as, status_and_body};
pub use machine::MemoryGroup;
pub use machine::process::{HANG, wait_until};
pub use services::{AUDIENCE, Browser, IdentityProvider, Key, S3Fault, S3Proxy, Screen};
pub use warren_host::{cache, command, conda, sample, test_logs};
pub use warren_images::release;
