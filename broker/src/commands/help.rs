//! The list of commands by subject, and hints for commands of other tools.

use clap::error::{ContextKind, ContextValue};
use clap::{Command, Error};
use warren_cli::rabbitmq;

/// clap has no groups of subcommands.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run", &["serve", "work", "sidecar", "config"]),
    ("Check", &["doctor", "top", "describe", "status", "health"]),
    (
        "List",
        &[
            "queues",
            "exchanges",
            "bindings",
            "connections",
            "consumers",
            "policies",
            "vhosts",
            "users",
        ],
    ),
    ("Change objects", &["create", "delete", "definitions"]),
    (
        "Messages",
        &["publish", "peek", "tail", "consume", "move", "purge"],
    ),
    ("Dead letters", &["dead-letters", "replay", "discard"]),
    (
        "Operate",
        &["cluster", "backup", "migration", "drain", "log"],
    ),
    ("Other", &["token", "hash-password", "completions", "man"]),
];

const END: &str = "\
Run `warren COMMAND --help` for a command's flags and examples.
RabbitMQ's tools work too, for example `warren rabbitmqctl set_permissions …` and `warren rabbitmqadmin …`.";

/// Lets the help of `root` list its subcommands in groups, each with its first sentence.
pub(super) fn with_groups(root: Command) -> Command {
    let heading = root.get_styles().get_header();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (group, names) in GROUPS {
        template += &format!("\n{heading}{group}:{heading:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().unwrap_or_default().to_string();
            let sentence = about.split(". ").next().unwrap_or_default();
            template += &format!("  {:<15}{sentence}\n", command.get_name());
        }
    }
    template += &format!("\n{heading}Options:{heading:#}\n{{options}}\n\n{END}");
    root.help_template(template)
}

/// Replaces clap's suggestion if the unknown command is a shell, a script, or a command of `rabbitmqctl`.
pub(super) fn with_hint(mut error: Error) -> Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let hint = if matches!(name.rsplit(['/', '.']).next(), Some("sh" | "bash")) {
        "scripts need the -alpine variant of the container image; see docs/guides/replace-the-rabbitmq-image.md"
            .to_owned()
    } else if name.contains('_') && rabbitmq::is_control_command(name) {
        format!("run `warren rabbitmqctl {name}`")
    } else {
        return error;
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![hint.into()]),
    );
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::command;

    #[test]
    fn each_command_is_in_one_group() {
        let root = command();
        let mut names: Vec<_> = root
            .get_subcommands()
            .filter(|it| !it.is_hide_set())
            .map(Command::get_name)
            .collect();
        let mut grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.to_vec())
            .collect();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }

    #[test]
    fn command_of_another_tool_gets_a_hint() {
        for (name, hint) in [
            ("add_user", "rabbitmqctl add_user"),
            ("/init.sh", "-alpine"),
            ("publsh", "'publish'"),
        ] {
            let error = command()
                .try_get_matches_from(["warren", name])
                .expect_err(name);
            let text = with_hint(error).to_string();
            assert!(text.contains(hint), "{text}");
        }
    }
}
