//! `warren hash-password`: prints a password hash for a definitions file.

use std::io::Read;

use anyhow::Context;
use warren_auth::password_hash;
use warren_cli::stdout;

pub(super) const EXAMPLES: &str =
    "Example:\n  warren hash-password < password.txt\n\nA newline after the password is ignored.";

pub(super) fn run() -> anyhow::Result<()> {
    let mut password = Vec::new();
    std::io::stdin()
        .read_to_end(&mut password)
        .context("cannot read the password from standard input")?;
    while matches!(password.last(), Some(b'\n' | b'\r')) {
        password.pop();
    }
    anyhow::ensure!(
        !password.is_empty(),
        "standard input is empty; a user cannot log in with an empty password"
    );
    let hash = password_hash(&password);
    Ok(stdout::print(format!("{hash}\n").as_bytes())?)
}
