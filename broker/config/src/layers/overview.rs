//! The list of settings in `warren serve --help`.

use super::{find, schema};
use crate::sections::Config;

/// Returns a line for each setting, with its variable and its default.
pub fn overview() -> String {
    let defaults = toml::Table::try_from(Config::default()).unwrap_or_default();
    let settings = schema::settings::<Config>();
    let lines = settings
        .iter()
        .map(|setting| overview_line(setting, &defaults));
    lines.collect::<Vec<_>>().join("\n")
}

fn overview_line(setting: &schema::Setting, defaults: &toml::Table) -> String {
    let default = find(defaults, &setting.key)
        .map_or_else(String::new, |value| format!("  [default: {value}]"));
    format!("  {}  {}{default}", setting.key, setting.variable())
}
