//! Parses Erlang terms in `rabbitmq.config`, `advanced.config`, `enabled_plugins` and Erlang runtime arguments.
//!
//! Settings are flattened to their `rabbitmq.conf` keys. As in RabbitMQ, a parameter such as `ssl_options` replaces all
//! earlier keys in its section.

use super::files::File;
use super::{Entry, InvalidSettings, Origin};

/// An Erlang term. Tuples remember the line that they start on.
#[derive(Debug, Clone, PartialEq)]
enum Term {
    /// An atom, a number, a string or a binary.
    Text(String),
    List(Vec<Self>),
    Tuple(Vec<Self>, usize),
}

impl Term {
    /// Returns the name, the value and the line of `{name, value}`.
    fn as_pair(&self) -> Option<(&str, &Self, usize)> {
        let Self::Tuple(parts, line) = self else {
            return None;
        };
        match &parts[..] {
            [Self::Text(name), value] => Some((name, value, *line)),
            _ => None,
        }
    }
}

const NOT_A_PAIR: &str =
    "an element is not a pair; write the file as `[{rabbit, [{heartbeat, 60}]}].`";

/// Maximum nesting depth of lists and tuples. RabbitMQ's settings need six levels.
const DEPTH: usize = 32;

/// Reads `[{rabbit, [{tcp_listeners, [5672]}]}].` as `listeners.tcp.1 = 5672`.
pub(super) fn parse(file: &File, entries: &mut Vec<Entry>, invalid: &mut InvalidSettings) {
    let mut settings = Settings {
        origin: &|line| file.origin(line),
        entries,
    };
    for application in terms(file, invalid) {
        let Some((name, Term::List(parameters), _)) = application.as_pair() else {
            invalid.add_at(file.origin(1), "syntax error", NOT_A_PAIR);
            continue;
        };
        for parameter in parameters {
            match parameter.as_pair() {
                Some((key, term, line)) => settings.replace(&join(&prefix(name), key), term, line),
                None => invalid.add_at(file.origin(1), "syntax error", NOT_A_PAIR),
            }
        }
    }
}

/// Reads `[rabbitmq_management,rabbitmq_prometheus].` as settings `plugins.NAME`.
pub(super) fn parse_plugins(file: &File, entries: &mut Vec<Entry>, invalid: &mut InvalidSettings) {
    let mut settings = Settings {
        origin: &|line| file.origin(line),
        entries,
    };
    settings.push("plugins".to_owned(), "", 1);
    for term in terms(file, invalid) {
        if let Term::Text(name) = term {
            settings.push(format!("plugins.{name}"), "true", 1);
        }
    }
}

/// Reads `-rabbit consumer_timeout 1000` as `consumer_timeout = 1000`. Several settings can follow an application.
pub(super) fn parse_arguments(arguments: &str, variable: &str, entries: &mut Vec<Entry>) {
    let mut settings = Settings {
        origin: &|_| Origin::Variable(variable.to_owned()),
        entries,
    };
    // Values from a Compose file may still contain shell-escaped quotes.
    let arguments = arguments.replace("\\\"", "\"");
    // Runtime flags such as `+S 2:2` also end an application's settings.
    let arguments = format!(" {arguments}").replace(char::is_whitespace, " ");
    for argument in arguments.replace(" +", " -").split(" -").skip(1) {
        let argument = argument.trim();
        let (application, mut rest) = argument.split_once(' ').unwrap_or((argument, ""));
        let has_settings = application.starts_with("rabbit") || application == "mnesia";
        if !has_settings || !rest.contains(' ') {
            // Drop the value, which may be a secret, as with `-setcookie`.
            settings.push(format!("erlang.{application}"), "", 1);
            continue;
        }
        while let Some((name, value)) = rest.trim_start().split_once(' ') {
            let (term, next) = first_term(value.trim_start());
            settings.replace(&join(&prefix(application), name), &term, 1);
            rest = next;
        }
    }
}

/// Splits the first value off a command line. If it isn't a valid Erlang term, its first word is returned as text.
fn first_term(text: &str) -> (Term, &str) {
    let mut parser = Parser::new(text);
    if let Some(term) = parser.term(0) {
        let read = &text[..text.len() - parser.rest.len()];
        if parser.rest.is_empty() || read.ends_with(' ') {
            return (term, parser.rest);
        }
    }
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    (Term::Text(word.to_owned()), rest)
}

/// Returns the elements of the file's list.
fn terms(file: &File, invalid: &mut InvalidSettings) -> Vec<Term> {
    let mut parser = Parser::new(&file.text);
    match parser.term(0) {
        Some(Term::List(terms)) if parser.take(".") => terms,
        None if parser.rest.is_empty() => Vec::new(),
        _ if parser.is_at_function() => {
            let text = "the broker cannot run Erlang code, and it may restrict access; remove the setting with this function";
            invalid.add_at(file.origin(parser.line()), "fun", text);
            Vec::new()
        }
        _ => {
            let text =
                "is not a list of Erlang terms that ends with `].`; check the brackets and commas";
            invalid.add_at(file.origin(parser.line()), "syntax error", text);
            Vec::new()
        }
    }
}

/// Returns the prefix of an application's keys in `rabbitmq.conf`.
fn prefix(application: &str) -> String {
    match application {
        "rabbit" => String::new(),
        name => name.strip_prefix("rabbitmq_").unwrap_or(name).to_owned(),
    }
}

fn join(key: &str, name: &str) -> String {
    let name = match name {
        "tcp_listeners" => "listeners.tcp",
        "ssl_listeners" => "listeners.ssl",
        "tcp_config" => "tcp",
        "ssl_config" => "ssl",
        "ssl_opts" if key == "prometheus.ssl" => return key.to_owned(),
        "local_path" if key == "definitions" => "local.path",
        "url" if key == "definitions" => "https.url",
        "ssl_options" if key == "definitions" => "tls",
        name => name,
    };
    if key.is_empty() {
        return name.to_owned();
    }
    format!("{key}.{name}")
}

/// Flattens terms into entries.
struct Settings<'f> {
    origin: &'f dyn Fn(usize) -> Origin,
    entries: &'f mut Vec<Entry>,
}

impl Settings<'_> {
    fn push(&mut self, key: String, value: &str, line: usize) {
        self.entries.push(Entry {
            key,
            value: value.to_owned(),
            origin: (self.origin)(line),
        });
    }

    /// Sets an application parameter, replacing earlier keys in its section.
    fn replace(&mut self, key: &str, term: &Term, line: usize) {
        self.entries.retain(|entry| !entry.is_in(key));
        self.add(key, term, line);
    }

    fn add(&mut self, key: &str, term: &Term, line: usize) {
        match term {
            Term::Text(value) => self.push(key.to_owned(), value, line),
            Term::List(terms) if terms.is_empty() => self.push(key.to_owned(), "none", line),
            Term::List(terms) => {
                for (index, term) in terms.iter().enumerate() {
                    match term {
                        Term::Text(name)
                            if matches!(key, "loopback_users" | "default_user_tags") =>
                        {
                            self.push(format!("{key}.{name}"), "true", line);
                        }
                        Term::Text(_) => self.add(&join(key, &(index + 1).to_string()), term, line),
                        term => self.add(key, term, line),
                    }
                }
            }
            Term::Tuple(parts, line) => match &parts[..] {
                [Term::Text(address), Term::Text(port)] if key.starts_with("listeners.") => {
                    self.push(join(key, address), &format!("{address}:{port}"), *line);
                }
                [nodes, _node_type] if key == "cluster_nodes" => self.add(key, nodes, *line),
                [Term::Text(name), term] => self.add(&join(key, name), term, *line),
                [Term::Text(a), Term::Text(b), Term::Text(c), Term::Text(d)]
                    if key.ends_with(".ip") =>
                {
                    self.push(key.to_owned(), &format!("{a}.{b}.{c}.{d}"), *line);
                }
                _ => self.push(key.to_owned(), "", *line),
            },
        }
    }
}

struct Parser<'t> {
    rest: &'t str,
    lines: usize,
}

impl<'t> Parser<'t> {
    fn new(text: &'t str) -> Self {
        let mut parser = Self {
            rest: text,
            lines: text.matches('\n').count(),
        };
        parser.skip_comments();
        parser
    }

    /// Returns the line of the next term.
    fn line(&self) -> usize {
        self.lines - self.rest.matches('\n').count() + 1
    }

    fn skip_comments(&mut self) {
        self.rest = self.rest.trim_start();
        while self.rest.starts_with('%') {
            self.rest = self.rest.find('\n').map_or("", |end| &self.rest[end..]);
            self.rest = self.rest.trim_start();
        }
    }

    /// Consumes `text` and any comments after it. Returns false if the input doesn't start with `text`.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        self.skip_comments();
        rest.is_some()
    }

    fn is_at_function(&self) -> bool {
        self.rest.starts_with("fun ") || self.rest.starts_with("fun(")
    }

    fn term(&mut self, depth: usize) -> Option<Term> {
        let line = self.line();
        if depth > DEPTH || self.is_at_function() {
            return None;
        }
        if self.take("[") {
            return self.terms("]", depth).map(Term::List);
        }
        if self.take("{") {
            return Some(Term::Tuple(self.terms("}", depth)?, line));
        }
        if self.take("#{") {
            return self.pairs(depth).map(Term::List);
        }
        if self.take("<<") {
            let text = self.terms(">>", depth)?.pop();
            return Some(text.unwrap_or(Term::Text(String::new())));
        }
        let quote = self.rest.chars().next()?;
        if quote == '"' || quote == '\'' {
            let (text, _) = self.rest[1..].split_once(quote)?;
            let text = text.to_owned();
            self.rest = &self.rest[text.len() + 2..];
            self.skip_comments();
            return Some(Term::Text(text));
        }
        self.word()
    }

    /// Reads an atom or a number.
    fn word(&mut self) -> Option<Term> {
        let is_part = |(index, character): (usize, char)| match character {
            // A dot is part of a word only inside a number, since it also terminates the file.
            '.' => self.rest[index + 1..].starts_with(|next: char| next.is_ascii_digit()),
            character => character.is_alphanumeric() || "_@-+".contains(character),
        };
        let end = self
            .rest
            .char_indices()
            .find(|part| !is_part(*part))
            .map_or(self.rest.len(), |(index, _)| index);
        let text = self.rest[..end].to_owned();
        self.rest = &self.rest[end..];
        self.skip_comments();
        (!text.is_empty()).then_some(Term::Text(text))
    }

    /// Reads the rest of a map as tuples of key and value.
    fn pairs(&mut self, depth: usize) -> Option<Vec<Term>> {
        let mut pairs = Vec::new();
        while !self.take("}") {
            if !pairs.is_empty() && !self.take(",") {
                return None;
            }
            let line = self.line();
            let key = self.term(depth + 1)?;
            if !self.take("=>") {
                return None;
            }
            pairs.push(Term::Tuple(vec![key, self.term(depth + 1)?], line));
        }
        Some(pairs)
    }

    /// Reads comma-separated terms up to `end`.
    fn terms(&mut self, end: &str, depth: usize) -> Option<Vec<Term>> {
        let mut terms = Vec::new();
        while !self.take(end) {
            terms.push(self.term(depth + 1)?);
            if !self.take(",") {
                return self.take(end).then_some(terms);
            }
        }
        Some(terms)
    }
}
