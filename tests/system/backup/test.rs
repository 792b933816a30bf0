//! The backup tests that need root or a real S3 server. `tests/backup` has the others.

mod limits;
mod s3;
#[expect(dead_code, reason = "the tests in that directory use the rest")]
#[path = "../../backup/setup.rs"]
mod setup;
mod volume;
