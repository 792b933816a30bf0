//! The fuzz targets with a fixed sequence of inputs. `make fuzz` runs the same checks with
//! libFuzzer, which searches for new inputs.

mod decoder;
mod inputs;
mod recovery;
mod seeds;
mod session;
mod snapshot;

use inputs::run;

#[test]
fn decoders_accept_any_bytes() {
    run(decoder::check, &seeds::decoder(), 200_000);
}

#[test]
fn session_accepts_any_bytes_in_every_state() {
    run(session::check, &seeds::session(), 50_000);
}

#[test]
fn shard_recovers_from_any_bytes() {
    run(snapshot::check, &seeds::snapshot(), 100_000);
}

#[test]
fn log_recovers_from_corrupt_files() {
    run(recovery::check, &seeds::recovery(), 5_000);
}
