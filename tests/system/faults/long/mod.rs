//! Tests that first build an earlier release, which takes about ten minutes. Only `make test-long` runs them.

mod format_gate;
mod upgrade;
