//! JSON that definitions, shovels and the management API have in common.

pub(crate) mod arguments;
pub(crate) mod fields;
pub(crate) mod size;
pub(crate) mod tables;
pub(crate) mod typed_fields;
