//! `rabbitmq-plugins`: RabbitMQ's plugins, whose features Warren contains or does not have.

use clap::{Args, Parser, Subcommand};
use warren_config::rabbitmq::plugins::{CONTAINED, is_contained, replacement};
use warren_contract::node::RABBITMQ_VERSION;

use super::exit_code;
use super::node::{failure, print};
use super::operations::load_settings;
use crate::error::CommandError;

/// List RabbitMQ's plugins whose features this broker has. None can be added or removed.
#[derive(Debug, Parser)]
#[command(name = "rabbitmq-plugins", version = RABBITMQ_VERSION, arg_required_else_help = true)]
pub(super) struct Plugins {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    command: PluginCommand,
}

/// The flags of RabbitMQ's program. A plugin is the same on all nodes, running or not.
#[derive(Debug, Args)]
struct Flags {
    /// Print no introduction.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Print no introduction.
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
    /// Check that this broker has the features of plugins.
    Enable(Names),
    /// Check that this broker does not have the features of plugins.
    Disable(Names),
    /// Check that plugins are enabled.
    #[command(name = "is_enabled")]
    IsEnabled(Names),
    /// List the plugins.
    List {
        /// Part of the names.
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
                self.introduce("These plugins are enabled. Warren contains their features:")?;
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

/// The meaning of the letters in a list, as RabbitMQ prints it.
const LEGEND: &str =
    " Configured: E = explicitly enabled; e = implicitly enabled\n | Status: * = running\n |/";

impl Names {
    /// Returns the names, which commas can separate.
    fn plugins(&self) -> impl Iterator<Item = &str> {
        let names = self.plugins.iter().flat_map(|names| names.split(','));
        names.filter(|name| !name.is_empty())
    }
}

/// Returns an error with a replacement if Warren does not have the plugin.
fn require(plugin: &str) -> Result<(), CommandError> {
    if has_closed_port(plugin) {
        let hint = "add the plugin to the file enabled_plugins, or set the address in `listeners`; then restart the node";
        return Err(failure(
            format!("{plugin} is not enabled, because the settings close its port"),
            hint,
        ));
    }
    if is_contained(plugin) {
        return Ok(());
    }
    let hint = replacement(plugin).unwrap_or("`rabbitmq-plugins list` prints all names");
    Err(CommandError::new(
        &format!("the plugin {plugin} is not available"),
        exit_code::UNAVAILABLE,
        "Warren does not load plugins",
        hint,
    ))
}

fn has_closed_port(plugin: &str) -> bool {
    // During the build of an image, the settings can still be incomplete.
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

/// Returns an error if the plugin is a part of Warren.
fn refuse(plugin: &str) -> Result<(), CommandError> {
    if !is_contained(plugin) {
        return Ok(());
    }
    Err(CommandError::new(
        &format!("the plugin {plugin} cannot be disabled"),
        exit_code::UNAVAILABLE,
        "its features are a part of Warren",
        "the settings `listeners` choose the addresses of the management API and of the metrics",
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
