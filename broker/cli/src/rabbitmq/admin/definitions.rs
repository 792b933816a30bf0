//! `rabbitmqadmin export` and `import`.

use std::path::{Path, PathBuf};

use clap::Args;

use super::api::{Api, explain, usage};
use crate::commands::definitions;
use crate::error::CommandError;
use crate::rabbitmq::operations::write_definitions;

#[derive(Debug, Args)]
pub(super) struct DefinitionsFile {
    /// The file, or the keyword `definitions` in version 2 syntax.
    #[arg(value_name = "FILE")]
    word: PathBuf,
    /// The file after the word `definitions`. Default: -, which is standard input or output.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Short for --file -.
    #[arg(long = "stdout", visible_alias = "stdin", conflicts_with = "file")]
    is_standard_stream: bool,
}

impl DefinitionsFile {
    pub(super) fn export(&self, api: &Api) -> Result<(), CommandError> {
        let file = self.path(api)?;
        let vhost = api.options.vhost.as_deref();
        let document = definitions::export(&api.client, vhost).map_err(explain)?;
        write_definitions(file, &document)?;
        if file == "-" {
            return Ok(());
        }
        api.confirm(&format!("Exported definitions to {}", file.display()))
    }

    pub(super) fn import(&self, api: &Api) -> Result<(), CommandError> {
        let vhost = api.options.vhost.as_deref();
        let result = definitions::import(&api.client, self.path(api)?, vhost).map_err(explain)?;
        api.confirm(result.summary())
    }

    fn path(&self, api: &Api) -> Result<&Path, CommandError> {
        if self.word != Path::new("definitions") {
            if self.file.is_some() || self.is_standard_stream {
                return Err(usage(
                    "two files were given",
                    "pass either FILE or `definitions --file FILE`",
                ));
            }
            return Ok(&self.word);
        }
        if api.options.vhost.is_some() {
            return Err(usage(
                "the `definitions` subcommand applies to all virtual hosts",
                "remove --vhost, or write `--vhost NAME export FILE` or `--vhost NAME import FILE`",
            ));
        }
        Ok(self.file.as_deref().unwrap_or_else(|| Path::new("-")))
    }
}
