//! The syntax of the two versions of `rabbitmqadmin`.
//!
//! | version | fields | options |
//! | --- | --- | --- |
//! | 1 | `declare user name=app password=secret` | anywhere, so `--password` always belongs to the login |
//! | 2 | `declare user --name app --password secret` | before the command, except `--vhost` and `--non-interactive` |
//!
//! A command line cannot mix the two.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use warren_contract::node::RABBITMQ_VERSION;

use super::NAME;
use super::command::Command;
use super::options::Options;

const EXAMPLES: &str = "\
Examples:
  rabbitmqadmin declare queue name=orders durable=true
  rabbitmqadmin declare binding source=amq.topic destination=orders routing_key='order.*'
  rabbitmqadmin publish routing_key=orders payload=hello
  rabbitmqadmin get queue=orders count=10
  rabbitmqadmin --format tsv list queues name messages
  rabbitmqadmin export definitions.json

`rabbitmqadmin help` lists the commands. Write their fields either as `routing_key=a` or as `--routing-key a`.";

/// Manage a broker with the commands of RabbitMQ's rabbitmqadmin.
#[derive(Debug, Parser)]
#[command(name = NAME, color = clap::ColorChoice::Never, version = RABBITMQ_VERSION, disable_version_flag = true, arg_required_else_help = true, after_help = EXAMPLES)]
struct CommandLine {
    /// The command with its fields.
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    /// Print the version of RabbitMQ whose commands this binary understands.
    #[arg(long, action = ArgAction::Version)]
    version: (),
    #[command(flatten)]
    options: Options,
}

/// The commands of rabbitmqadmin. `rabbitmqadmin --help` lists the options for the connection and the output.
#[derive(Debug, Parser)]
#[command(name = NAME, color = clap::ColorChoice::Never, bin_name = NAME, no_binary_name = true)]
struct Words {
    /// Virtual host.
    #[arg(short = 'V', long, global = true)]
    vhost: Option<String>,
    /// Print tables without borders or headers.
    #[arg(long, global = true)]
    non_interactive: bool,
    #[command(subcommand)]
    command: Command,
}

/// Parses a command line, which begins with the name of the binary.
pub(super) fn parse(arguments: &[OsString]) -> Result<(Options, Command), clap::Error> {
    let error = match parse_version_2(arguments) {
        Ok(parsed) => return Ok(parsed),
        Err(error) => error,
    };
    match parse_version_1(arguments) {
        // The other version's error would only be misleading.
        Err(_)
            if !arguments
                .iter()
                .any(|word| word.to_str().and_then(split_field).is_some()) =>
        {
            Err(error)
        }
        result => result,
    }
}

fn parse_version_1(arguments: &[OsString]) -> Result<(Options, Command), clap::Error> {
    let mut line = CommandLine::try_parse_from(arguments)?;
    for word in &mut line.words {
        if let Some((name, value)) = split_field(word) {
            *word = format!("--{}={value}", name.replace('_', "-"));
        }
    }
    line.parse_words()
}

fn parse_version_2(arguments: &[OsString]) -> Result<(Options, Command), clap::Error> {
    let matches = CommandLine::command()
        .mut_arg("words", |words| words.trailing_var_arg(true))
        .try_get_matches_from(arguments)?;
    let mut line = CommandLine::from_arg_matches(&matches)?;
    let has_object_first = put_verb_first(&mut line.words);
    let (mut options, command) = line.parse_words()?;
    // A plain `list queues` can also be meant for version 1, which lists all virtual hosts.
    if (has_object_first || options.non_interactive)
        && let Command::List(list) = &command
        && list.needs_vhost_in_version_2()
    {
        options.vhost.get_or_insert_with(|| "/".to_owned());
    }
    Ok((options, command))
}

/// Changes `queues declare` of version 2 to `declare queues`. Returns whether the object was first.
fn put_verb_first(words: &mut [String]) -> bool {
    let [first, second, ..] = words else {
        return false;
    };
    let (verb, object) = match (first.as_str(), second.as_str()) {
        ("exchanges", "bind") => ("declare", "binding"),
        ("exchanges", "unbind") => ("delete", "binding"),
        ("parameters", "set") => ("declare", "parameter"),
        ("parameters", "clear") => ("delete", "parameter"),
        (verb, _) if verb == "help" || Command::has_subcommand(verb) => return false,
        (object, verb) => (verb, object),
    };
    if !Command::has_subcommand(verb) {
        return false;
    }
    (*first, *second) = (verb.to_owned(), object.to_owned());
    true
}

/// Returns the name and the value of a word such as `routing_key=a`.
fn split_field(word: &str) -> Option<(&str, &str)> {
    word.split_once('=')
        .filter(|(name, _)| name.starts_with(char::is_alphabetic))
}

impl CommandLine {
    fn parse_words(self) -> Result<(Options, Command), clap::Error> {
        let words = Words::try_parse_from(self.words)?;
        let mut options = self.options;
        if let (Some(first), Some(second)) = (&options.vhost, &words.vhost)
            && first != second
        {
            let text = format!(
                "two different virtual hosts were given, '{first}' and '{second}'; remove one of them"
            );
            return Err(Self::command().error(ErrorKind::ArgumentConflict, text));
        }
        options.vhost = words.vhost.or(options.vhost);
        options.non_interactive |= words.non_interactive;
        Ok((options, words.command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats all parsed values as a string.
    fn parsed(line: &str) -> Result<String, clap::Error> {
        let arguments: Vec<_> = format!("{NAME} {line}")
            .split(' ')
            .map(OsString::from)
            .collect();
        Ok(format!("{:?}", parse(&arguments)?))
    }

    #[test]
    fn commands_are_valid() {
        CommandLine::command().debug_assert();
        Words::command().debug_assert();
    }

    #[test]
    fn both_versions_have_the_same_result() {
        for (version_1, version_2) in [
            (
                "declare queue -V shop name=a=b auto_delete=True queue_type=quorum -u app -psecret",
                "--username app --password secret queues declare --name a=b --auto-delete true --type quorum --vhost=shop",
            ),
            (
                "declare user name=app password=new --username=admin --password=login",
                "-u admin -p login users declare --name app --password new",
            ),
            (
                "delete permission vhost=shop user=app",
                "-V shop delete permissions --username app",
            ),
            (
                "list queues name -f tsv -H other -V /",
                "--hostname other -f tsv queues list name",
            ),
            (
                "declare binding source=a destination=b",
                "exchanges bind --source a --destination b",
            ),
            ("list queues vhost=shop", "queues list -V shop"),
        ] {
            assert_eq!(parsed(version_1).unwrap(), parsed(version_2).unwrap());
        }
    }

    #[test]
    fn error_names_the_argument_that_would_have_no_effect() {
        for (line, named) in [
            ("purge queue name=a --vhots shop", "--vhots"),
            ("purge queue --name a --vhots shop", "--vhots"),
            ("purge queue name=a name=b", "--name"),
            ("-V a delete queue name=q vhost=b", "'a' and 'b'"),
            ("-V a queues delete --name q -V b", "'a' and 'b'"),
            ("purge exchange name=a", "exchange"),
            ("-k --vhost=shop purge queue name=a", "-k"),
            (
                "declare queue name=a x-dead-letter-exchange=b",
                "x-dead-letter-exchange",
            ),
            ("declare queue name=a arguments=5", "JSON object"),
            ("declare user name=a", "--password"),
            ("get queue=a all", "all"),
            ("publish queue=a payload=b", "--queue"),
            ("definitions export -t exclude_users", "-t"),
        ] {
            let error = parsed(line).expect_err(line).to_string();
            assert!(error.contains(named), "{line}: {error}");
        }
    }
}
