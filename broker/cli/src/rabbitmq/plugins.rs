//! `rabbitmq-plugins`: Warren has no plugins, so this only reports whether a plugin's features are built in.

use clap::{Args, Parser, Subcommand};
use warren_config::rabbitmq::plugins::{CONTAINED, is_contained, replacement};
use warren_contract::node::RABBITMQ_VERSION;

use super::exit_code;
use super::node::{failure, print};
use super::operations::load_settings;
use crate::error::CommandError;

/// Show which RabbitMQ plugins' features are built in. Plugins cannot be added or removed.
#[derive(Debug, Parser)]
#[command(name = "rabbitmq-plugins", color = clap::ColorChoice::Never, version = RABBITMQ_VERSION, arg_required_else_help = true)]
pub(super) struct Plugins {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    command: PluginCommand,
}

/// Flags accepted for compatibility. The built-in features are the same on every node, running or not.
#[derive(Debug, Args)]
struct Flags {
    /// Suppress the banner.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Suppress the banner.
    #[arg(short, long, global = true)]
    silent: bool,
    /// Has no effect.
    #[arg(short = 'n', long = "node", global = true, hide = true)]
    _node: Option<String>,
    /// Has no effect.
    #[arg(short = 't', long = "timeout", global = true, hide = true)]
    _timeout: Option<String>,
    /// Has no effect.
    #[arg(long = "offline", global = true, hide = true)]
    _offline: bool,
    /// Has no effect.
    #[arg(long = "online", global = true, hide = true)]
    _online: bool,
}

#[derive(Debug, Args)]
struct Names {
    /// Names of plugins.
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum PluginCommand {
    /// Check that the plugins' features are built in.
    Enable(Names),
    /// Check that the plugins' features are not built in.
    Disable(Names),
    /// Check that plugins are enabled.
    #[command(name = "is_enabled")]
    IsEnabled(Names),
    /// List the plugins.
    List {
        /// Only list plugins whose name contains this text.
        #[arg(default_value = ".*")]
        pattern: String,
        /// Print only names.
        #[arg(short, long)]
        minimal: bool,
        /// Has no effect.
        #[arg(short = 'v', long = "verbose")]
        _verbose: bool,
        /// Has no effect: all plugins in the list are enabled.
        #[arg(short = 'E', long = "enabled")]
        _enabled: bool,
        /// Has no effect: all plugins in the list are enabled.
        #[arg(short = 'e', long = "implicitly-enabled")]
        _implicitly_enabled: bool,
    },
}

impl Plugins {
    pub(super) fn run(&self) -> Result<(), CommandError> {
        match &self.command {
            PluginCommand::Enable(names) => {
                names.plugins().try_for_each(require)?;
                self.introduce("These plugins are enabled. Their features are built into Warren:")?;
                names.plugins().try_for_each(print)
            }
            PluginCommand::Disable(names) => {
                names.plugins().try_for_each(refuse)?;
                self.introduce("These plugins are disabled:")?;
                names.plugins().try_for_each(print)
            }
            PluginCommand::IsEnabled(names) => {
                names.plugins().try_for_each(require)?;
                let mut plugins = names.plugins();
                plugins.try_for_each(|name| print(&format!("Plugin {name} is enabled")))
            }
            PluginCommand::List {
                pattern, minimal, ..
            } => self.list(pattern, *minimal),
        }
    }

    fn introduce(&self, text: &str) -> Result<(), CommandError> {
        if self.flags.quiet || self.flags.silent {
            return Ok(());
        }
        print(text)
    }

    fn list(&self, pattern: &str, is_minimal: bool) -> Result<(), CommandError> {
        self.introduce(&format!("Listing plugins with pattern \"{pattern}\" ..."))?;
        let mut plugins = CONTAINED
            .iter()
            .filter(|name| pattern == ".*" || name.contains(pattern));
        if is_minimal {
            return plugins.try_for_each(|name| print(name));
        }
        self.introduce(LEGEND)?;
        plugins.try_for_each(|name| print(&format!("[E*] {name:39} {RABBITMQ_VERSION}")))
    }
}

/// The legend that RabbitMQ prints above the list.
const LEGEND: &str =
    " Configured: E = explicitly enabled; e = implicitly enabled\n | Status: * = running\n |/";

impl Names {
    /// Returns the plugin names, splitting comma-separated ones.
    fn plugins(&self) -> impl Iterator<Item = &str> {
        let names = self.plugins.iter().flat_map(|names| names.split(','));
        names.filter(|name| !name.is_empty())
    }
}

/// Fails, suggesting an alternative, if the plugin's features are not built in.
fn require(plugin: &str) -> Result<(), CommandError> {
    if has_closed_port(plugin) {
        let hint = "add the plugin to the enabled_plugins file, or set its address in `listeners`, then restart the node";
        return Err(failure(
            format!("{plugin} is not enabled, because its port is disabled in the configuration"),
            hint,
        ));
    }
    if is_contained(plugin) {
        return Ok(());
    }
    let hint =
        replacement(plugin).unwrap_or("run `rabbitmq-plugins list` to see the available plugins");
    Err(CommandError::new(
        &format!("the plugin {plugin} is not available"),
        exit_code::UNAVAILABLE,
        "Warren does not load plugins",
        hint,
    ))
}

fn has_closed_port(plugin: &str) -> bool {
    // The configuration may still be incomplete during an image build.
    let Ok(settings) = load_settings() else {
        return false;
    };
    let listeners = settings.config.listeners;
    match plugin {
        "rabbitmq_management" => {
            listeners.management.is_none() && listeners.management_https.is_empty()
        }
        "rabbitmq_prometheus" => listeners.metrics.is_none() && listeners.metrics_https.is_empty(),
        _ => false,
    }
}

/// Fails if the plugin's features are built in.
fn refuse(plugin: &str) -> Result<(), CommandError> {
    if !is_contained(plugin) {
        return Ok(());
    }
    Err(CommandError::new(
        &format!("the plugin {plugin} cannot be disabled"),
        exit_code::UNAVAILABLE,
        "its features are built into Warren",
        "to change the addresses of the management API and the metrics endpoint, use the `listeners` settings",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contained_plugins_count_as_enabled() {
        assert!(require("rabbitmq_management").is_ok() && refuse("rabbitmq_management").is_err());
        assert!(refuse("rabbitmq_federation").is_ok());
        let error = require("rabbitmq_mqtt").unwrap_err().to_string();
        assert!(error.ends_with("hint: connect with AMQP 0-9-1"), "{error}");
    }
}
