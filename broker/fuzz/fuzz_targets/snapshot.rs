//! Fuzzes the recovery of a shard.
//!
//! From `broker`: `RUSTC_BOOTSTRAP=1 cargo fuzz run snapshot -- -max_total_time=60`.

#![no_main]

#[path = "../../tests/fuzz/snapshot.rs"]
mod snapshot;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| snapshot::check(bytes));
