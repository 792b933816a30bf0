//! The part of a shell that health checks and start commands for RabbitMQ's image need.
//!
//! A container engine runs the health check `test: rabbitmq-diagnostics ping` as `/bin/sh -c "rabbitmq-diagnostics ping"`.
//! The image has no other shell, so this binary is also `/bin/sh`. It runs commands with `&&`, `||`, `;`, `&`, parentheses,
//! quotes, variables and redirections.
//!
//! Anybody who can run a command in the container can use this shell, its `nc -z` and the HTTP client of the CLI.

mod script;

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::thread::sleep;
use std::time::Duration;

use script::{Condition, Step, Subshell, Target};

/// The names of the links that run this shell.
pub(super) const NAMES: [&str; 2] = ["sh", "bash"];

/// Exit code for a script that this shell cannot read, as in other shells.
const INVALID: u8 = 2;

/// Exit code if a program does not exist, as in other shells.
const NOT_FOUND: u8 = 127;

/// The remedy for a script that this shell cannot run.
const REMEDY: &str = "This shell has no pipes, loops and conditions; see docs/rabbitmq-commands.md. `rabbitmqctl await_startup` waits \
                      for the broker, and a definitions file creates users and queues without a script";

/// Runs `sh -c SCRIPT` or `sh FILE`, and returns its exit code. `arguments`: those behind `sh`. Of the options, only `-c` and
/// `-e` have an effect.
pub(super) fn run(arguments: &[OsString]) -> u8 {
    let texts: Vec<&str> = arguments.iter().filter_map(|text| text.to_str()).collect();
    let is_option = |text: &&&str| text.starts_with('-') || **text == "pipefail";
    let count = texts.iter().take_while(is_option).count();
    let (options, operands) = texts.split_at(count);
    let (script, arguments) = match operands {
        [] => {
            eprintln!(
                "sh: this image has no shell for terminals. It runs `sh -c COMMANDS` and `sh FILE`"
            );
            return INVALID;
        }
        // The word behind the commands is the name of the shell.
        [script, rest @ ..] if has_option(options, 'c') => {
            ((*script).to_owned(), rest.get(1..).unwrap_or_default())
        }
        [file, rest @ ..] => match read_script(file) {
            Ok(script) => (script, rest),
            Err(error) => {
                eprintln!("sh: {file}: {error}");
                return NOT_FOUND;
            }
        },
    };
    match script::parse(&script, arguments, |name| std::env::var(name).ok()) {
        Ok(steps) => Shell::new(arguments, has_option(options, 'e')).run(&steps),
        Err(reason) => {
            eprintln!("sh: {reason}. {REMEDY}");
            INVALID
        }
    }
}

/// Reads a script in the working directory, or else in a directory of `PATH`.
fn read_script(file: &str) -> io::Result<String> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut paths = std::env::split_paths(&directories).map(|directory| directory.join(file));
    std::fs::read_to_string(file).or_else(|error| {
        let found = paths.find(|path| path.is_file());
        std::fs::read_to_string(found.ok_or(error)?)
    })
}

/// Returns whether one of the words is a group of short options with this letter, such as `-ec`.
fn has_option(words: &[impl AsRef<str>], letter: char) -> bool {
    let mut groups = words
        .iter()
        .filter_map(|word| word.as_ref().strip_prefix('-'));
    groups.any(|group| !group.starts_with('-') && group.contains(letter))
}

/// The state of a running script.
struct Shell<'a> {
    arguments: &'a [&'a str],
    /// True after `set -e`. A failed command then ends the script, except before `&&` or `||`.
    ends_on_failure: bool,
    /// The commands before `&`.
    background: Vec<Child>,
}

impl<'a> Shell<'a> {
    fn new(arguments: &'a [&'a str], ends_on_failure: bool) -> Self {
        Self {
            arguments,
            ends_on_failure,
            background: Vec::new(),
        }
    }

    fn run(&mut self, steps: &[Step]) -> u8 {
        let mut code = 0;
        let mut has_run = false;
        for (index, step) in steps.iter().enumerate() {
            has_run = match step.condition {
                Condition::Always if self.ends_on_failure && has_run && code != 0 => return code,
                Condition::Always => true,
                Condition::Success => code == 0,
                Condition::Failure => code != 0,
            };
            code = match (&step.words[..], &step.subshell) {
                _ if !has_run => code,
                (_, Some(subshell)) => report("sh", self.start_subshell(step, subshell)),
                ([name], _) if name == "exit" => return code,
                ([name, last], _) if name == "exit" && last == "$?" => return code,
                ([name, code, ..], _) if name == "exit" => return code.parse().unwrap_or(INVALID),
                // The container's main process gets the signals of the engine, so the last program replaces this one.
                _ => self
                    .run_built_in(&step.words)
                    .unwrap_or_else(|| run_program(step, index + 1 == steps.len())),
            };
        }
        code
    }

    /// Runs a command of the shell itself. `None`: it is a program.
    fn run_built_in(&mut self, words: &[String]) -> Option<u8> {
        let words = words.strip_prefix(&["exec".to_owned()]).unwrap_or(words);
        let (name, arguments) = words.split_first()?;
        Some(match name.as_str() {
            // Start commands set the permissions of RabbitMQ's cookie, which the broker does not read.
            "true" | ":" | "chmod" | "chown" => 0,
            "false" => 1,
            "sleep" => pause(arguments.first().map_or("", String::as_str)),
            "tail" if arguments == ["-f", "/dev/null"] => pause("infinity"),
            "nc" => check_port(arguments),
            "set" => {
                let has = |word| arguments.iter().any(|argument| argument == word);
                self.ends_on_failure |= has_option(arguments, 'e') || has("errexit") && !has("+o");
                self.ends_on_failure &= !arguments
                    .iter()
                    .any(|it| it.starts_with('+') && it.contains('e'));
                0
            }
            "wait" if arguments.is_empty() => {
                let ended = self.background.drain(..).map(|mut child| child.wait());
                u8::from(ended.collect::<io::Result<Vec<_>>>().is_err())
            }
            // Scripts cannot store the number of a process, so the argument of `wait` is `$!`, the last one.
            "wait" | "fg" => {
                let last = self.background.pop();
                last.map_or(0, |mut child| report(name, child.wait()))
            }
            _ => return None,
        })
    }

    /// Starts another process of this shell, and waits for it unless it runs in the background.
    fn start_subshell(&mut self, step: &Step, subshell: &Subshell) -> io::Result<ExitStatus> {
        let [output, errors] = outputs(step)?;
        let option = if self.ends_on_failure { "-ec" } else { "-c" };
        let mut child = Command::new(std::env::current_exe()?)
            .arg0("sh")
            .args([option, &subshell.script, "sh"])
            .args(self.arguments)
            .envs(step.variables.iter().cloned())
            .stdout(output)
            .stderr(errors)
            .spawn()?;
        if !subshell.is_background {
            return child.wait();
        }
        self.background.push(child);
        Ok(ExitStatus::default())
    }
}

/// Waits for a number of seconds, such as 10, 0.5, 10s or `infinity`.
fn pause(duration: &str) -> u8 {
    if duration == "infinity" {
        sleep(Duration::MAX);
    }
    let seconds = duration.strip_suffix('s').unwrap_or(duration).parse();
    let duration = seconds.map(Duration::try_from_secs_f64);
    if let Ok(Ok(duration)) = duration {
        sleep(duration);
        return 0;
    }
    eprintln!("sh: sleep needs a number of seconds");
    1
}

/// Runs `nc -z HOST PORT`, a health check of images that contain BusyBox.
fn check_port(arguments: &[String]) -> u8 {
    let [.., host, port] = arguments else {
        eprintln!("sh: nc needs a host and a port, as in `nc -z localhost 5672`");
        return INVALID;
    };
    let is_open = TcpStream::connect(format!("{host}:{port}")).is_ok();
    u8::from(!is_open)
}

/// Runs a program, and returns its exit code. `replaces`: whether it replaces this process.
fn run_program(step: &Step, replaces: bool) -> u8 {
    let words: Vec<&str> = step.words.iter().map(String::as_str).collect();
    let replaces = replaces || words.first() == Some(&"exec");
    let words = words.strip_prefix(&["exec"]).unwrap_or(&words);
    let Some((name, arguments)) = words.split_first() else {
        return 0;
    };
    let mut command = Command::new(name);
    command.args(arguments).envs(step.variables.iter().cloned());
    let run = outputs(step).and_then(|[mut output, errors]| {
        if *name == "echo" {
            return writeln!(output, "{}", arguments.join(" ")).map(|()| ExitStatus::default());
        }
        command.stdout(output).stderr(errors);
        if replaces {
            return Err(command.exec());
        }
        command.status()
    });
    report(name, run)
}

/// Returns the exit code of a program, and prints the reason if it could not start.
fn report(name: &str, run: io::Result<ExitStatus>) -> u8 {
    match run {
        Ok(status) => exit_code(status),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            eprintln!(
                "sh: {name}: not found. This image has only the commands of warren-broker, rabbitmqctl, rabbitmq-diagnostics, \
                 rabbitmq-plugins, rabbitmqadmin and rabbitmq-server"
            );
            NOT_FOUND
        }
        Err(error) => {
            eprintln!("sh: {name}: {error}");
            NOT_FOUND - 1
        }
    }
}

/// Returns the code of a program, as other shells do it after a signal.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Opens the standard output and the standard error of a command.
#[expect(clippy::disallowed_methods, reason = "the command inherits the output")]
fn outputs(step: &Step) -> io::Result<[File; 2]> {
    let mut outputs = [
        File::from(io::stdout().as_fd().try_clone_to_owned()?),
        File::from(io::stderr().as_fd().try_clone_to_owned()?),
    ];
    for (output, target) in &step.redirections {
        outputs[*output] = match target {
            Target::Output(other) => outputs[*other].try_clone()?,
            Target::File { path, appends } => OpenOptions::new()
                .create(true)
                .write(true)
                .append(*appends)
                .truncate(!appends)
                .open(path)?,
        };
    }
    Ok(outputs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(script: &str, ends_on_failure: bool) -> u8 {
        let steps = script::parse(script, &[], |_| None).expect(script);
        Shell::new(&[], ends_on_failure).run(&steps)
    }

    #[test]
    fn exit_codes_are_those_of_other_shells() {
        for (script, expected) in [
            ("true", 0),
            ("false || exit 3", 3),
            ("true || exit 3", 0),
            ("false; exit", 1),
            ("false && exit 3; exit 4", 4),
            ("sleep 0.001s", 0),
            ("sleep soon", 1),
            ("false; exit $?", 1),
            ("set -euo pipefail; false; exit 4", 1),
            ("set -e; set +e; false; exit 4", 4),
        ] {
            assert_eq!(code(script, false), expected, "{script}");
        }
    }

    #[test]
    fn nc_checks_a_port() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let script = format!("nc -z -w 1 127.0.0.1 {port} || exit 3");
        assert_eq!(code(&script, false), 0);
        drop(listener);
        assert_eq!(code(&script, false), 3);
        assert_eq!(code("nc", false), INVALID);
    }

    #[test]
    fn failure_ends_the_script_on_request() {
        assert_eq!(code("false; exit 4", true), 1);
        assert_eq!(code("false && true; exit 4", true), 4, "`&&` follows");
        assert_eq!(code("false || false; exit 4", true), 1);
    }
}
