//! Other software beside a broker: RabbitMQ, Prometheus, an S3 server, an OAuth identity provider, a browser, an HTTP server and a TCP proxy.

mod browser;
mod http_sink;
mod identity_provider;
pub mod prometheus;
pub mod rabbitmq;
mod rabbitmq_cluster;
mod s3;
pub mod seaweedfs;
mod switch;

pub use browser::{Browser, Screen};
pub use http_sink::HttpSink;
pub use identity_provider::{AUDIENCE, IdentityProvider, Key};
pub use rabbitmq_cluster::RabbitmqCluster;
pub use s3::{S3Fault, S3Proxy};
pub use switch::Switch;
