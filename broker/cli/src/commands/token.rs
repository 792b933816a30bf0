//! `warren token`: access to the management API without a password.

use clap::Args;

use crate::data_directory::DataDirectory;
use crate::error::CommandError;
use crate::stdout;

/// Examples shown at the end of the help.
pub const EXAMPLES: &str = "\
Example:
  curl -H \"Authorization: Bearer $(warren token)\" http://127.0.0.1:15672/api/overview";

/// The flags of `token`.
#[derive(Debug, Args)]
pub struct Token {
    #[command(flatten)]
    data_directory: DataDirectory,
}

impl Token {
    /// Prints the token that the node has written into its data directory.
    pub fn run(&self) -> anyhow::Result<()> {
        let access = self.data_directory.local_access()?.ok_or_else(|| {
            let what = "cannot read the token";
            let reason = "found no running node on this host";
            let hint = "start the node, or select its directory with --data-dir. If it is running, run this command as its user or root";
            CommandError::new(what, 6, reason, hint)
        })?;
        Ok(stdout::print(format!("{}\n", access.token).as_bytes())?)
    }
}
