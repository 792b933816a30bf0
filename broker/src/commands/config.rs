//! `warren config`: prints and checks the settings without starting a node.

use clap::{Args, Subcommand};
use warren_cli::{stderr, stdout};

use super::config_files::check_files;
use super::settings::SettingsFlags;

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Check the settings and the files that they name. Reports every mistake and exits with 1 if there is one.
    #[command(
        after_help = "Examples:\n  warren config check --config /etc/warren/warren.toml\n  \
                            WARREN_LISTENERS_AMQP=0.0.0.0:5672 warren config check"
    )]
    Check(SettingsFlags),
    /// Print the settings as an equivalent configuration file. The output contains no secrets.
    #[command(
        after_help = "Examples:\n  warren config show --config /etc/warren/warren.toml --origin\n  \
                            warren config show > warren.toml"
    )]
    Show(Show),
}

#[derive(Debug, Args)]
pub(super) struct Show {
    #[command(flatten)]
    settings: SettingsFlags,
    /// Print the origin behind each setting: default, container defaults, file and line, variable or flag.
    #[arg(long, alias = "origins")]
    origin: bool,
}

impl ConfigCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let text = match self {
            Self::Check(flags) => {
                let settings = flags.load()?;
                settings.check_with(check_files)?;
                for variable in &settings.ignored_variables {
                    stderr::print_line(&format!(
                        "warning: {variable}: unknown setting; the variable is ignored"
                    ));
                }
                for line in &settings.unsupported {
                    stderr::print_line(&format!("warning: {line}"));
                }
                "the settings are valid\n".to_owned()
            }
            Self::Show(Show { settings, origin }) => settings.load()?.show(*origin)?,
        };
        Ok(stdout::print(text.as_bytes())?)
    }
}
