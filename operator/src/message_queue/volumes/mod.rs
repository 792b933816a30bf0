//! Volumes of brokers, which a StatefulSet does not change after their creation.

pub mod expansion;
pub(crate) mod retention;
