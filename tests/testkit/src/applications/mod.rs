//! Applications that use a broker through stock AMQP clients, in pods or on this machine, and their container images.

pub mod client;
mod debian;
mod docker;
pub mod pika_image;
pub mod python_image;
pub mod shell_image;
pub mod shop;
pub mod stock_clients;
pub mod workers;
