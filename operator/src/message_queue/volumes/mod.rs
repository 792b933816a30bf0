//! PVC changes that a StatefulSet doesn't make. A reconcile runs `expansion` before applying it and `retention` afterwards.

pub mod expansion;
pub(crate) mod retention;
