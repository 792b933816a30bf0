//! Container images of the tests: Python with pika, and stock clients. [`warren_images`] writes them.

pub mod clients;
mod debian;
mod docker;
pub mod pika;

pub use warren_images::{Architecture, Configuration, Image, Layer, USER, capability_attribute};
