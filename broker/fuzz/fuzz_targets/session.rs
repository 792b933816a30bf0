//! Fuzzes a session.
//!
//! From `broker`: `RUSTC_BOOTSTRAP=1 cargo fuzz run session -- -max_total_time=60`.

#![no_main]

#[path = "../../tests/fuzz/session.rs"]
mod session;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| session::check(bytes));
