//! Tests of the tools as processes.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

mod demo;
mod kind;
mod machine;
