//! JSON helpers shared by definitions, shovels and the management API.
//!
//! They convert between JSON and AMQP field tables, parse fields as leniently as RabbitMQ does, and estimate how much memory a
//! document needs so that callers can reserve it before parsing.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `arguments`, `tables`, `typed_fields` | JSON to field tables; field tables to JSON; the same with AMQP types preserved |
//! | `fields`, `size` | lenient deserializers; memory estimates |

pub mod arguments;
pub mod fields;
pub mod size;
pub mod tables;
pub mod typed_fields;
