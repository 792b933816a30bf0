//! Reads command lines of a POSIX shell (XCU, chapter 2) without pipes, loops and functions.

use std::str::Chars;

/// A command of a script.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) condition: Condition,
    /// Variables of this command alone, as in `NAME=value command`.
    pub(super) variables: Vec<(String, String)>,
    /// The program and its arguments. Empty for a subshell.
    pub(super) words: Vec<String>,
    /// Commands that another process of the shell runs.
    pub(super) subshell: Option<Subshell>,
    /// Redirected outputs in their order. 0: standard output, 1: standard error.
    pub(super) redirections: Vec<(usize, Target)>,
}

/// Commands in `(` and `)`, or before `&`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subshell {
    pub(super) script: String,
    /// True if the shell does not wait for the commands.
    pub(super) is_background: bool,
}

impl Step {
    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty() && self.subshell.is_none()
    }
}

/// The result of the last command that permits the next one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Always,
    /// `&&`
    Success,
    /// `||`
    Failure,
}

/// The target of a redirection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    File {
        path: String,
        appends: bool,
    },
    /// Another output of the same command, as in `2>&1`.
    Output(usize),
}

/// Characters with a meaning that this shell does not have.
const UNSUPPORTED: [char; 3] = ['<', '(', '`'];

/// Maximum number of nested parentheses.
const DEPTH: usize = 16;

/// First words of commands that this shell does not have.
const KEYWORDS: [&str; 7] = ["if", "while", "until", "for", "case", "{", "!"];

/// Reads a script. `arguments` replace `$@`, and `variable` returns the value of a variable. The error is the reason why this
/// shell cannot run the script.
pub(super) fn parse(
    script: &str,
    arguments: &[&str],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<Step>, String> {
    let mut reader = Reader {
        script,
        rest: script.chars(),
        arguments,
        variable,
        exported: Vec::new(),
        depth: 0,
    };
    let steps = reader.steps()?;
    match reader.rest.next() {
        Some(_) => Err("a `)` has no beginning".to_owned()),
        None => Ok(steps),
    }
}

/// Returns an error for a command that this shell does not have.
fn check(step: &Step) -> Result<(), String> {
    match step.words.first() {
        None if !step.variables.is_empty() => {
            Err("a variable without a command is not supported".to_owned())
        }
        Some(name) if KEYWORDS.contains(&name.as_str()) || step.subshell.is_some() => {
            Err(format!("`{name}` is not supported here"))
        }
        _ => Ok(()),
    }
}

struct Reader<'a, V> {
    script: &'a str,
    rest: Chars<'a>,
    arguments: &'a [&'a str],
    variable: V,
    /// The variables of `export`, in their order.
    exported: Vec<(String, String)>,
    /// Number of open parentheses.
    depth: usize,
}

impl<V: Fn(&str) -> Option<String>> Reader<'_, V> {
    /// Reads commands up to a `)` or the end of the script.
    fn steps(&mut self) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        while self.peek().is_some_and(|next| next != ')') {
            let start = self.position();
            let exported = self.exported.len();
            let list = self.list()?;
            let script = self.script[start..self.position()].to_owned();
            if self.take("&") {
                self.exported.truncate(exported);
                let is_background = true;
                steps.push(Step {
                    variables: self.exported.clone(),
                    subshell: Some(Subshell {
                        script,
                        is_background,
                    }),
                    ..Step::default()
                });
            } else {
                self.next_if(|next| matches!(next, ';' | '\n'));
                steps.extend(list);
            }
        }
        Ok(steps)
    }

    /// Reads commands with `&&` and `||` between them.
    fn list(&mut self) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        let mut condition = Condition::Always;
        loop {
            let step = self.step(condition)?;
            if !step.is_empty() {
                steps.push(step);
            } else if condition != Condition::Always && self.take("\n") {
                // The command behind `&&` may begin on a later line.
                continue;
            }
            condition = if self.take("&&") {
                Condition::Success
            } else if self.take("||") {
                Condition::Failure
            } else if self.take("|") {
                return Err("a pipe is not supported".to_owned());
            } else {
                return Ok(steps);
            };
        }
    }

    /// Reads one command.
    fn step(&mut self, condition: Condition) -> Result<Step, String> {
        let mut step = Step {
            condition,
            ..Step::default()
        };
        let ends = |next: &char| matches!(next, ';' | '\n' | '&' | '|' | ')');
        while let Some(next) = self.peek() {
            if self.take("&>") {
                let both = [(0, self.target()?), (1, Target::Output(0))];
                step.redirections.extend(both);
            } else if ends(&next) {
                break;
            } else if next == '#' {
                while self.next_if(|next| *next != '\n').is_some() {}
            } else if self.take(">") {
                step.redirections.push((0, self.target()?));
            } else if step.is_empty() && self.take("(") {
                step.subshell = Some(self.subshell()?);
            } else if self.take("\"$@\"") || self.take("$@") {
                let arguments = self.arguments.iter().copied();
                step.words.extend(arguments.map(str::to_owned));
            } else if self.next_if(|next| next.is_whitespace()).is_none() {
                self.word(&mut step)?;
            }
        }
        check(&step)?;
        self.apply_exports(step)
    }

    /// Records the variables of `export`, or gives a command those of earlier ones.
    fn apply_exports(&mut self, mut step: Step) -> Result<Step, String> {
        if step.words.first().is_none_or(|name| name != "export") {
            step.variables.splice(..0, self.exported.iter().cloned());
            return Ok(step);
        }
        // The reader expands variables before any command runs.
        if step.condition == Condition::Failure {
            return Err("`export` behind `||` is not supported".to_owned());
        }
        let pairs = step.words.iter().filter_map(|word| word.split_once('='));
        self.exported
            .extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        step.words = vec!["true".to_owned()];
        Ok(step)
    }

    /// Returns the value of a variable, or of an argument such as `$1`.
    fn value(&self, name: &str) -> Option<String> {
        if let Ok(number) = name.parse::<usize>() {
            return Some((*self.arguments.get(number.checked_sub(1)?)?).to_owned());
        }
        let exported = self.exported.iter().rfind(|(other, _)| other == name);
        exported
            .map(|(_, value)| value.clone())
            .or_else(|| (self.variable)(name))
    }

    /// Reads the commands behind `(`, and the `)`.
    fn subshell(&mut self) -> Result<Subshell, String> {
        self.depth += 1;
        if self.depth > DEPTH {
            return Err(format!("more than {DEPTH} nested `(` are not supported"));
        }
        let start = self.position();
        let exported = self.exported.len();
        self.steps()?;
        self.exported.truncate(exported);
        let script = self.script[start..self.position()].to_owned();
        if !self.take(")") {
            return Err("a `(` has no end".to_owned());
        }
        self.depth -= 1;
        Ok(Subshell {
            script,
            is_background: false,
        })
    }

    fn position(&self) -> usize {
        self.script.len() - self.rest.as_str().len()
    }

    fn peek(&self) -> Option<char> {
        self.rest.clone().next()
    }

    fn next_if(&mut self, is_wanted: impl Fn(&char) -> bool) -> Option<char> {
        self.peek().filter(is_wanted).and_then(|_| self.rest.next())
    }

    /// Reads `text` if the rest of the script begins with it.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.as_str().strip_prefix(text);
        rest.map(|rest| self.rest = rest.chars()).is_some()
    }

    /// Reads a word of a command, or the number of a redirected output.
    fn word(&mut self, step: &mut Step) -> Result<(), String> {
        let (word, has_quotes) = self.text()?;
        if matches!(word.as_str(), "1" | "2") && self.take(">") {
            let output = usize::from(word == "2");
            step.redirections.push((output, self.target()?));
            return Ok(());
        }
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .chars()
                    .all(|letter| letter.is_alphanumeric() || letter == '_')
        };
        match word.split_once('=') {
            Some((name, value)) if step.words.is_empty() && is_name(name) => {
                step.variables.push((name.to_owned(), value.to_owned()));
            }
            // A variable without a value is no argument.
            _ if word.is_empty() && !has_quotes => {}
            _ => step.words.push(word),
        }
        Ok(())
    }

    /// Reads text up to the next space or sign. Also returns whether a part of it has quotes.
    fn text(&mut self) -> Result<(String, bool), String> {
        let mut text = String::new();
        let mut has_quotes = false;
        let ends =
            |next: &char| next.is_whitespace() || matches!(next, ';' | '&' | '|' | '>' | ')');
        while let Some(next) = self.next_if(|next| !ends(next)) {
            match next {
                '\'' | '"' => {
                    has_quotes = true;
                    self.quoted(next, &mut text)?;
                }
                '\\' => text.extend(self.rest.next().filter(|next| *next != '\n')),
                '$' => text.push_str(&self.variable()?),
                sign if UNSUPPORTED.contains(&sign) => {
                    return Err(format!("`{sign}` is not supported"));
                }
                letter => text.push(letter),
            }
        }
        Ok((text, has_quotes))
    }

    fn quoted(&mut self, quote: char, text: &mut String) -> Result<(), String> {
        loop {
            match self.rest.next() {
                None => return Err(format!("a `{quote}` has no end")),
                Some(end) if end == quote => return Ok(()),
                Some('\\') if quote == '"' => {
                    let escaped = self.next_if(|next| matches!(next, '"' | '\\' | '$' | '`'));
                    text.push(escaped.unwrap_or('\\'));
                }
                Some('$') if quote == '"' => text.push_str(&self.variable()?),
                Some(letter) => text.push(letter),
            }
        }
    }

    /// Reads the name of a variable behind `$`, and returns its value. Supports `${NAME:-default}`.
    fn variable(&mut self) -> Result<String, String> {
        if self.take("@") || self.take("*") {
            return Ok(self.arguments.join(" "));
        }
        if self.take("{") {
            let mut name = String::new();
            while let Some(letter) = self.next_if(|next| *next != '}') {
                name.push(letter);
            }
            let end = self.rest.next();
            let (name, default) = name.split_once(":-").unwrap_or((&name, ""));
            let is_name = name
                .chars()
                .all(|letter| letter.is_alphanumeric() || letter == '_');
            if end.is_none() || !is_name {
                return Err(format!("`${{{name}` is not supported"));
            }
            let value = self.value(name).filter(|value| !value.is_empty());
            return Ok(value.unwrap_or_else(|| default.to_owned()));
        }
        let mut name = String::new();
        let is_letter = |next: &char| next.is_alphanumeric() || *next == '_';
        while let Some(letter) = self.next_if(is_letter) {
            name.push(letter);
        }
        match self.peek() {
            Some('(') if name.is_empty() => Err("`$(` is not supported".to_owned()),
            _ if name.is_empty() => Ok("$".to_owned()),
            _ => Ok(self.value(&name).unwrap_or_default()),
        }
    }

    /// Reads the target of a redirection behind `>`.
    fn target(&mut self) -> Result<Target, String> {
        let appends = self.take(">");
        if self.take("&") {
            return match self.rest.next() {
                Some('1') => Ok(Target::Output(0)),
                Some('2') => Ok(Target::Output(1)),
                _ => Err("`>&` needs 1 or 2".to_owned()),
            };
        }
        while self.next_if(|next| matches!(next, ' ' | '\t')).is_some() {}
        let (path, _) = self.text()?;
        if path.is_empty() {
            return Err("`>` needs a file".to_owned());
        }
        Ok(Target::File { path, appends })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(script: &str) -> Result<Vec<Step>, String> {
        parse(script, &["x", "y z"], |name| {
            (name == "USER").then(|| "app one".to_owned())
        })
    }

    /// Returns the words of all commands, with `|` between them.
    fn words(script: &str) -> String {
        let steps = parsed(script).expect(script);
        let words = steps.iter().map(|step| step.words.join(","));
        words.collect::<Vec<_>>().join("|")
    }

    #[test]
    fn words_are_those_of_other_shells() {
        for (script, expected) in [
            (
                "rabbitmq-diagnostics -q ping",
                "rabbitmq-diagnostics,-q,ping",
            ),
            ("ctl status||exit 1", "ctl,status|exit,1"),
            ("a && b; c\n d # comment", "a|b|c|d"),
            ("a 'b  c' \"d $USER\" e\\ f", "a,b  c,d app one,e f"),
            ("a \"\\$USER \\n\" '$USER'", "a,$USER \\n,$USER"),
            ("a ${USER} ${NONE:-x} $NONE \"\" 5$", "a,app one,x,,5$"),
            ("a b=c\\\n d", "a,b=c,d"),
            ("a $2 ${3:-c} \"all: $@\"", "a,y z,c,all: x y z"),
            ("export A=1 USER=2; (export A=3); a $A$USER", "true||a,12"),
            ("a \"$@\" b $@", "a,x,y z,b,x,y z"),
            ("#!/bin/sh\r\n\na &&\n\n b\r\n", "a|b"),
        ] {
            assert_eq!(words(script), expected, "{script}");
        }
    }

    #[test]
    fn conditions_variables_and_redirections_belong_to_their_command() {
        let steps = parsed("A=1 B='2 3' a >/dev/null 2>&1 || b 2>>log && c").expect("supported");
        let conditions: Vec<Condition> = steps.iter().map(|step| step.condition).collect();
        assert_eq!(
            conditions,
            [Condition::Always, Condition::Failure, Condition::Success]
        );
        let variables = [("A", "1"), ("B", "2 3")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(steps[0].variables, variables);
        let file = |path: &str, appends| Target::File {
            path: path.to_owned(),
            appends,
        };
        let quiet = [(0, file("/dev/null", false)), (1, Target::Output(0))];
        assert_eq!(steps[0].redirections, quiet);
        assert_eq!(steps[1].redirections, [(1, file("log", true))]);
    }

    #[test]
    fn ampersand_before_a_redirection_redirects_both_outputs() {
        assert_eq!(parsed("a &>log || b"), parsed("a >log 2>&1 || b"));
    }

    #[test]
    fn subshell_has_the_text_in_parentheses_or_before_an_ampersand() {
        let steps = parsed("a; (b ')' ; (c)) >log || d; e && f & g").expect("supported");
        let subshells: Vec<_> = steps.iter().flat_map(|step| &step.subshell).collect();
        let [first, second] = subshells[..] else {
            panic!("{steps:?}");
        };
        assert_eq!(
            (&*first.script, first.is_background),
            ("b ')' ; (c)", false)
        );
        assert_eq!(
            (second.script.trim(), second.is_background),
            ("e && f", true)
        );
        assert_eq!((steps.len(), steps[1].redirections.len()), (5, 1));
        assert!(parsed(&"(".repeat(100_000)).is_err());
    }

    #[test]
    fn unsupported_scripts_are_errors() {
        for script in [
            "A=1; a",
            "a | b",
            "a < b",
            "$(a)",
            "`a`",
            "(a",
            "a)",
            "(a) b",
            "(a | b) &",
            "f() { a; }",
            "if a; then b; fi",
            "while a; do b; done",
            "a 'b",
            "a >",
            "a >&3",
            "${a",
            "${a%b}",
        ] {
            assert!(parsed(script).is_err(), "{script}");
        }
    }
}
