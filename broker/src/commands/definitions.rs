//! `warren definitions`: checks definitions without a running node.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use warren_cli::commands::definitions::{TransferCommand, check_has_lists, read};
use warren_cli::error::CommandError;
use warren_cli::stdout;

#[derive(Debug, Subcommand)]
pub(super) enum DefinitionsCommand {
    /// List the entries of a file that an empty node would skip. Needs no running node. Exits with 1 if an entry is invalid.
    #[command(after_help = "Example:\n  warren definitions check definitions.json")]
    Check {
        /// File in RabbitMQ's export format, or a directory with such files; - is standard input.
        file: PathBuf,
    },
    #[command(flatten)]
    Transfer(Box<TransferCommand>),
}

impl DefinitionsCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Check { file } => Ok(check(file)?),
            Self::Transfer(command) => command.run(),
        }
    }
}

fn check(file: &Path) -> Result<(), CommandError> {
    let purpose = "cannot check the definitions";
    let skipped = if file.is_dir() {
        warren_definitions::check_files(file).map_err(|error| error.to_string())
    } else {
        let document = read(purpose, file)?;
        check_has_lists(purpose, &document)?;
        warren_definitions::check(&document).map_err(|error| error.to_string())
    };
    let skipped = skipped.map_err(|error| {
        let hint = "correct the file, or export the definitions again";
        CommandError::new(purpose, 1, error, hint)
    })?;
    let lines: String = skipped.iter().map(|entry| format!("{entry}\n")).collect();
    stdout::print(lines.as_bytes())?;
    let errors = skipped.iter().filter(|entry| entry.is_error).count();
    if errors > 0 {
        let reason = format!("invalid entries: {errors}");
        let hint = "correct them, or remove them from the file";
        return Err(CommandError::new(
            "some definitions would be skipped",
            1,
            reason,
            hint,
        ));
    }
    stdout::print(b"no invalid entries\n")
}
