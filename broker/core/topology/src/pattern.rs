//! Regular expressions for permissions and policies, in RabbitMQ's syntax.
//!
//! RabbitMQ uses a backtracking engine, whereas this module uses the `regex` crate, which runs in
//! linear time. Any pattern that both support means the same in each: it matches bytes rather than
//! characters, matches anywhere unless anchored, and treats a brace that doesn't start a repetition
//! as a literal.
//!
//! Look-ahead is only supported directly after a leading `^`, as in `^(?!amq\.).*`. Look-behind,
//! backreferences and possessive quantifiers are rejected.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use regex::bytes::{Regex, RegexBuilder};

use crate::limits::{PATTERN_BYTES, PATTERN_CACHE_BYTES, PATTERN_PROGRAM_BYTES};

/// Fixed overhead of each compiled regex, in bytes.
const PROGRAM_BASE_BYTES: usize = 10 << 10;

/// A compiled name pattern. Two patterns are equal if their source and placeholder values are.
#[derive(Clone)]
pub struct Pattern {
    source: Arc<str>,
    names: Placeholders,
    matcher: Matcher,
}

/// Values of the placeholders `{username}` and `{vhost}` in topic permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Placeholders {
    username: Arc<str>,
    vhost: Arc<str>,
}

#[derive(Clone)]
enum Matcher {
    Everything,
    /// Matches only the empty name.
    Empty,
    Expression(Arc<Expression>),
    /// Matches no name. Used for patterns from the log that are no longer supported.
    Nothing,
}

struct Expression {
    ahead: Vec<Assertion>,
    regex: Regex,
    /// See [`Pattern::memory_bytes`].
    memory_bytes: usize,
}

/// A compiled part of a pattern.
struct Program {
    regex: Regex,
    memory_bytes: usize,
}

/// A look-ahead at the start of a pattern.
struct Assertion {
    wanted: bool,
    regex: Regex,
}

/// Error for an unsupported pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is longer than [`PATTERN_BYTES`].
    #[error("it is longer than {PATTERN_BYTES} bytes")]
    TooLong,
    /// The compiled pattern exceeds [`PATTERN_PROGRAM_BYTES`]. The limit is split evenly between
    /// the main expression and any look-aheads.
    #[error(
        "the compiled pattern exceeds {PATTERN_PROGRAM_BYTES} bytes; use fewer repetitions and look-aheads"
    )]
    TooLarge,
    /// The pattern has a look-ahead that does not follow the initial `^`, or that is combined with
    /// alternatives.
    #[error(
        "look-ahead is supported only after an initial '^', and not together with '|' outside of parentheses; \
         for example, write '^(?!ab)a' instead of '^a(?!b)'"
    )]
    LookAhead,
    /// The pattern has a possessive repetition such as `a++`.
    #[error("possessive repetition is not supported")]
    Possessive,
    /// The pattern is not a regular expression, or it requires a backtracking engine.
    #[error("{0}")]
    Syntax(String),
}

impl Pattern {
    /// Parses the pattern of a policy. The empty pattern matches every name.
    ///
    /// # Errors
    /// Returns an error if the pattern is not supported.
    pub fn of_policy(source: &str) -> Result<Self, PatternError> {
        Self::completed(source, Placeholders::none())
    }

    /// Parses the pattern of a permission. The empty pattern matches only the empty name.
    ///
    /// # Errors
    /// Returns an error if the pattern is not supported.
    pub fn of_permission(source: &str) -> Result<Self, PatternError> {
        Self::of_topic(source, &Arc::from(""), &Arc::from(""))
    }

    /// Parses the pattern of a topic permission, substituting its placeholders. The substituted
    /// names match literally.
    ///
    /// # Errors
    /// Returns an error if the pattern is not supported.
    pub fn of_topic(
        source: &str,
        username: &Arc<str>,
        vhost: &Arc<str>,
    ) -> Result<Self, PatternError> {
        let names = Placeholders {
            username: Arc::clone(username),
            vhost: Arc::clone(vhost),
        };
        if source.is_empty() {
            return Ok(Self {
                source: Arc::from(""),
                names,
                matcher: Matcher::Empty,
            });
        }
        Self::completed(source, names)
    }

    /// Creates a pattern that matches no name, for a logged pattern that this version does not
    /// support.
    pub(super) fn unreadable(source: &str) -> Self {
        Self {
            source: Arc::from(source),
            names: Placeholders::none(),
            matcher: Matcher::Nothing,
        }
    }

    fn completed(source: &str, names: Placeholders) -> Result<Self, PatternError> {
        if source.len() > PATTERN_BYTES {
            return Err(PatternError::TooLong);
        }
        let matcher = match source {
            "" | ".*" | "^.*" | ".*$" | "^.*$" => Matcher::Everything,
            "^$" => Matcher::Empty,
            _ => Matcher::Expression(Arc::new(Expression::new(source, &names)?)),
        };
        Ok(Self {
            source: Arc::from(source),
            names,
            matcher,
        })
    }

    /// Returns the text of the pattern.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Estimates the memory of the compiled pattern in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        match &self.matcher {
            Matcher::Expression(expression) => expression.memory_bytes,
            Matcher::Everything | Matcher::Empty | Matcher::Nothing => 0,
        }
    }

    /// Returns true if `name` matches. Takes O(name length × pattern length) time at worst.
    pub fn matches(&self, name: &str) -> bool {
        match &self.matcher {
            Matcher::Everything => true,
            Matcher::Empty => name.is_empty(),
            Matcher::Nothing => false,
            Matcher::Expression(expression) => expression.matches(name.as_bytes()),
        }
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source && self.names == other.names
    }
}

impl Eq for Pattern {}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}/", self.source)
    }
}

impl Placeholders {
    fn none() -> Self {
        Self {
            username: Arc::from(""),
            vhost: Arc::from(""),
        }
    }

    /// Returns the placeholder at the start of `text` and its value. Only topic permissions have
    /// placeholders.
    fn of(&self, text: &str) -> Option<(&'static str, &str)> {
        let placeholders = [("{username}", &self.username), ("{vhost}", &self.vhost)];
        placeholders
            .into_iter()
            .find(|(placeholder, _)| text.starts_with(placeholder))
            .filter(|(_, name)| !name.is_empty())
            .map(|(placeholder, name)| (placeholder, &**name))
    }
}

impl Expression {
    fn new(source: &str, names: &Placeholders) -> Result<Self, PatternError> {
        let mut ahead = Vec::new();
        let mut rest = source.strip_prefix('^').unwrap_or_default();
        while let Some((wanted, inner, behind)) = look_ahead(rest)? {
            ahead.push((wanted, format!("^(?:{})", translated(inner, names)?.text)));
            rest = behind;
        }
        if ahead.is_empty() {
            let program = compile(&translated(source, names)?.text, 1)?;
            return Ok(Self {
                ahead: Vec::new(),
                regex: program.regex,
                memory_bytes: program.memory_bytes,
            });
        }
        let translated = translated(rest, names)?;
        if translated.alternatives {
            return Err(PatternError::LookAhead);
        }
        let programs = ahead.len() + 1;
        let mut assertions = Vec::with_capacity(ahead.len());
        let program = compile(&format!("^{}", translated.text), programs)?;
        let mut memory_bytes = program.memory_bytes;
        for (wanted, text) in ahead {
            let ahead = compile(&text, programs)?;
            memory_bytes += ahead.memory_bytes;
            let regex = ahead.regex;
            assertions.push(Assertion { wanted, regex });
        }
        Ok(Self {
            ahead: assertions,
            regex: program.regex,
            memory_bytes,
        })
    }

    fn matches(&self, name: &[u8]) -> bool {
        self.ahead
            .iter()
            .all(|ahead| ahead.regex.is_match(name) == ahead.wanted)
            && self.regex.is_match(name)
    }
}

/// Compiles a part of a pattern. `programs` is the number of parts that share the size limit.
fn compile(pattern: &str, programs: usize) -> Result<Program, PatternError> {
    let size_max = PATTERN_PROGRAM_BYTES / programs;
    // `regex` doesn't report a program's size, so estimate it as the smallest size limit under
    // which it compiles.
    let small = [size_max / 64, size_max / 16, size_max / 4]
        .into_iter()
        .find_map(|size| build(pattern, size).ok());
    let program = small.map_or_else(|| build(pattern, size_max), Ok)?;
    // Translation removes all capture groups, unless a `(?x)` comment hid one from it.
    if program.regex.captures_len() > 1 {
        let reason = "comments that contain '[' are not supported; remove them";
        return Err(PatternError::Syntax(String::from(reason)));
    }
    Ok(program)
}

fn build(pattern: &str, size_max: usize) -> Result<Program, PatternError> {
    let built = RegexBuilder::new(pattern)
        .unicode(false)
        .size_limit(size_max)
        // Even a short pattern can fill any DFA cache, so the estimate below needs this bound.
        .dfa_size_limit(PATTERN_CACHE_BYTES.min(2 * size_max))
        .build();
    let program = built.map(|regex| Program {
        regex,
        // `regex` compiles forward and reverse programs, and also keeps match caches.
        memory_bytes: 5 * size_max + PROGRAM_BASE_BYTES,
    });
    program.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => PatternError::TooLarge,
        // The last line of the parser's message is the reason. The lines before it show the
        // position.
        error => PatternError::Syntax(
            error
                .to_string()
                .lines()
                .last()
                .unwrap_or_default()
                .to_string(),
        ),
    })
}

/// Splits a leading look-ahead off a pattern. Returns whether it is positive, its contents, and the
/// rest of the pattern.
fn look_ahead(pattern: &str) -> Result<Option<(bool, &str, &str)>, PatternError> {
    let (wanted, inner) = match (pattern.strip_prefix("(?!"), pattern.strip_prefix("(?=")) {
        (Some(inner), _) => (false, inner),
        (_, Some(inner)) => (true, inner),
        _ => return Ok(None),
    };
    let end = closing_parenthesis(inner).ok_or(PatternError::LookAhead)?;
    Ok(Some((wanted, &inner[..end], &inner[end + 1..])))
}

/// Returns the index of the `)` that closes a group opened just before `pattern`.
fn closing_parenthesis(pattern: &str) -> Option<usize> {
    let mut at = 0;
    let mut depth = 0_usize;
    loop {
        let (piece, len) = piece(&pattern[at..])?;
        match piece {
            Piece::Open => depth += 1,
            Piece::Close if depth == 0 => return Some(at),
            Piece::Close => depth -= 1,
            _ => {}
        }
        at += len;
    }
}

/// A pattern in the syntax of the regex engine.
struct TranslatedPattern {
    text: String,
    /// True if the pattern contains `|` outside of parentheses.
    alternatives: bool,
}

/// Converts a pattern to the syntax of the `regex` crate and replaces placeholders.
fn translated(pattern: &str, names: &Placeholders) -> Result<TranslatedPattern, PatternError> {
    let mut out = TranslatedPattern {
        text: String::with_capacity(pattern.len()),
        alternatives: false,
    };
    let mut rest = pattern;
    let mut depth = 0_usize;
    let mut repeated = false;
    while let Some((piece, len)) = piece(rest) {
        let named = match piece {
            Piece::Brace => names.of(rest),
            _ => None,
        };
        let (text, behind) = rest.split_at(named.map_or(len, |(placeholder, _)| placeholder.len()));
        match piece {
            Piece::Brace => out.text.push_str(
                &named.map_or_else(|| String::from("\\{"), |(_, name)| regex::escape(name)),
            ),
            Piece::Class => class(text, &mut out.text)?,
            // The `regex` crate treats these two escapes as word boundaries.
            Piece::Escape if matches!(text, "\\<" | "\\>") => out.text.push_str(&text[1..]),
            Piece::Repetition if repeated && text == "+" => return Err(PatternError::Possessive),
            // Make groups non-capturing. Matching would otherwise track every group's position in
            // every state, which can take megabytes.
            Piece::Open if text != "(" || !behind.starts_with('?') => out.text.push_str("(?:"),
            Piece::Escape
            | Piece::Repetition
            | Piece::Open
            | Piece::Close
            | Piece::Bar
            | Piece::Other => {
                out.text.push_str(text);
            }
        }
        match piece {
            Piece::Open => depth += 1,
            Piece::Close => depth = depth.saturating_sub(1),
            Piece::Bar => out.alternatives |= depth == 0,
            _ => {}
        }
        repeated = matches!(piece, Piece::Repetition);
        rest = behind;
    }
    Ok(out)
}

/// Translates a character class, escaping what the `regex` crate would read as a nested class or as
/// the `&&` and `~~` operators. `--` is rejected.
fn class(text: &str, out: &mut String) -> Result<(), PatternError> {
    if text.contains("--") {
        return Err(PatternError::Syntax(String::from(
            "'--' in a character class is not supported; list the characters",
        )));
    }
    let mut characters = text.char_indices();
    let mut follows_class = false;
    while let Some((at, character)) = characters.next() {
        let plain = match character {
            '[' => at == 0 || text[at..].starts_with("[:"),
            '&' | '~' => false,
            // Next to a shorthand class, as in `[\w-.]`, a hyphen is a literal rather than a range.
            '-' => !follows_class && !starts_with_class(&text[at + 1..]),
            _ => true,
        };
        follows_class = starts_with_class(&text[at..]);
        if !plain {
            out.push('\\');
        }
        out.push(character);
        if character == '\\' {
            out.extend(characters.next().map(|(_, escaped)| escaped));
        }
    }
    Ok(())
}

/// Returns true if `text` starts with a shorthand class such as `\w`.
fn starts_with_class(text: &str) -> bool {
    text.strip_prefix('\\')
        .is_some_and(|rest| rest.starts_with(['d', 'D', 's', 'S', 'w', 'W']))
}

/// Syntax element of a pattern.
#[derive(Clone, Copy)]
enum Piece {
    /// A backslash and the escaped character.
    Escape,
    /// `[…]`
    Class,
    /// `*`, `+`, `?` or `{2,3}`
    Repetition,
    /// A brace that does not start a repetition.
    Brace,
    Open,
    Close,
    Bar,
    Other,
}

/// Returns the first element of a pattern and its length, or `None` at the end.
fn piece(pattern: &str) -> Option<(Piece, usize)> {
    let first = pattern.chars().next()?;
    Some(match first {
        '\\' => (
            Piece::Escape,
            1 + pattern[1..].chars().next().map_or(0, char::len_utf8),
        ),
        '[' => (Piece::Class, class_length(pattern)),
        '*' | '+' | '?' => (Piece::Repetition, 1),
        '{' => repetition_length(pattern)
            .map_or((Piece::Brace, 1), |length| (Piece::Repetition, length)),
        '(' => (Piece::Open, opening_length(pattern)),
        ')' => (Piece::Close, 1),
        '|' => (Piece::Bar, 1),
        other => (Piece::Other, other.len_utf8()),
    })
}

/// Returns the length of the group opener at the start of `pattern`, including any name, as in
/// `(?<name>`.
fn opening_length(pattern: &str) -> usize {
    let named = pattern
        .strip_prefix("(?P<")
        .or_else(|| pattern.strip_prefix("(?<"));
    let Some(named) = named else {
        return 1;
    };
    // Look-behind has the same prefix. Leave it intact so that `regex` rejects it.
    if named.starts_with(['=', '!']) {
        return 1;
    }
    pattern.find('>').map_or(1, |end| end + 1)
}

/// Returns the length of the character class at the start of `pattern`. A `]` in first position is
/// a literal.
fn class_length(pattern: &str) -> usize {
    let start = if pattern.starts_with("[^") { 2 } else { 1 };
    let mut at = if pattern[start..].starts_with(']') {
        start + 1
    } else {
        start
    };
    while let Some(character) = pattern[at..].chars().next() {
        let rest = &pattern[at..];
        at += match character {
            ']' => return at + 1,
            '\\' => 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' if rest.starts_with("[:") => rest.find(":]").map_or(1, |end| end + 2),
            other => other.len_utf8(),
        };
    }
    pattern.len()
}

/// Returns the length of the repetition `{2}`, `{2,}` or `{2,3}` at the start of a pattern.
fn repetition_length(pattern: &str) -> Option<usize> {
    let end = pattern.find('}')?;
    let (least, most) = pattern[1..end]
        .split_once(',')
        .unwrap_or_else(|| (&pattern[1..end], ""));
    let mut bounds = [least, most].into_iter().flat_map(str::bytes);
    (!least.is_empty() && bounds.all(|byte| byte.is_ascii_digit())).then_some(end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, matching: &[&str], other: &[&str]) {
        let pattern =
            Pattern::of_policy(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        matching
            .iter()
            .for_each(|name| assert!(pattern.matches(name), "{pattern:?} should match {name:?}"));
        other.iter().for_each(|name| {
            assert!(
                !pattern.matches(name),
                "{pattern:?} should not match {name:?}"
            )
        });
    }

    #[test]
    fn patterns_match_like_rabbitmq() {
        check(".*", &["", "a"], &[]);
        check("", &["", "a"], &[]);
        let nothing = Pattern::of_permission("").expect("valid");
        assert!(nothing.matches("") && !nothing.matches("a"));
        check("^$", &[""], &["a"]);
        check("b", &["b", "abc"], &["a", "B"]);
        check(
            "^(orders|invoices)\\.",
            &["orders.eu", "invoices."],
            &["xorders.", "ordersx"],
        );
        check("^a{2}$", &["aa"], &["a", "a{2}"]);
        check("^{unknown}$", &["{unknown}"], &["unknown"]);
        check("{username", &["x{username"], &["username"]);
        check("a{", &["a{"], &["a"]);
        check("^\\<a\\>$", &["<a>"], &["a"]);
        check("^[a[&~]$", &["[", "&", "~", "a"], &["b", "]"]);
        check(r"^[\w-.]+$", &["a-b.c"], &["a/b"]);
        check(r"^[.-\d]+$", &["1-2.3"], &["/"]);
        check(r"^[\\w-y]$", &["x"], &["-"]);
        check("^[]a]$", &["]", "a"], &["b"]);
        check("^[[:digit:]]+$", &["12"], &["a", ":"]);
        check("^[^\\]]$", &["a"], &["]"]);
        check("(?i)^Q$", &["q", "Q"], &["x"]);
    }

    #[test]
    fn groups_may_have_names() {
        check("^(?<kind>a|b)(?P<number>1)+$", &["a1", "b11"], &["a", "c1"]);
        assert!(Pattern::of_policy("(?<=a)b>").is_err());
        assert!(Pattern::of_policy("(?x)#[\n(a)#]").is_err());
    }

    #[test]
    fn matches_keep_no_more_memory_than_the_estimate() {
        let sources = [
            "(.?)".repeat(200) + "c",
            (0..100).map(|group| format!("(?<g{group}>.?)")).collect(),
            "[ab]*a[ab]{20}c".into(),
            "[ab]*a[ab]{200}c".into(),
            "^orders\\.".into(),
        ];
        // Aperiodic names drive the matcher through many different states.
        let letter = |number: u32| ['a', 'b'][(number.pow(2) % 251 % 2) as usize];
        let name = |first: u32| (first..first + 255).map(letter).collect::<String>();
        let names: Vec<_> = (0..100).map(name).collect();
        for source in sources {
            let mut kept = None;
            let allocated = allocation_counter::measure(|| {
                let pattern = Pattern::of_policy(&source).expect("valid");
                for name in &names {
                    pattern.matches(name);
                }
                kept = Some(pattern);
            });
            let estimate = kept.expect("compiled").memory_bytes() as i64;
            let bytes = allocated.bytes_current;
            assert!(bytes <= estimate, "{source}: {bytes} > {estimate}");
        }
    }

    #[test]
    fn names_are_bytes() {
        check("^é$", &["é"], &["e"]);
        check("^..$", &["é"], &["éé"]);
        check("^.$", &["a"], &["é"]);
        check("^\\w$", &["a", "_"], &["é"]);
    }

    #[test]
    fn leading_look_ahead_is_supported() {
        check("^(?!amq\\.).*", &["orders", "", "amqp"], &["amq.topic"]);
        check("^(?!a|b)(?=.*x$)[^y]*$", &["cx"], &["ax", "bx", "c", "cyx"]);
        check("^(?!(a(b)[)]))a", &["ab", "ac"], &["ab)", "x"]);
        for pattern in ["^(?!a)b|c", "^(?!a"] {
            assert_eq!(
                Pattern::of_policy(pattern),
                Err(PatternError::LookAhead),
                "{pattern}"
            );
        }
        check("^(?!a)(b|c)", &["b", "c"], &["a"]);
        for pattern in [
            "(?!a)b", "a(?=b)", "(?<=a)b", "(a)\\1", "(", "[", "a{2,1}", "*", "\\", "^(?!()a",
            "[+--]",
        ] {
            let error = Pattern::of_policy(pattern).expect_err(pattern);
            assert!(
                matches!(error, PatternError::Syntax(_) | PatternError::LookAhead),
                "{pattern}: {error}"
            );
        }
    }

    #[test]
    fn possessive_repetition_is_rejected() {
        for pattern in ["a++a", "a*+", "a?+", "a{2}+"] {
            assert_eq!(
                Pattern::of_policy(pattern),
                Err(PatternError::Possessive),
                "{pattern}"
            );
        }
        check("^[+]+\\++$", &["+++"], &["+"]);
    }

    #[test]
    fn pattern_length_and_program_size_are_limited() {
        assert!(Pattern::of_policy(&"a".repeat(PATTERN_BYTES)).is_ok());
        assert_eq!(
            Pattern::of_policy(&"a".repeat(PATTERN_BYTES + 1)),
            Err(PatternError::TooLong)
        );
        check("^(a{50}){10}$", &[&"a".repeat(500)], &["a"]);
        assert_eq!(
            Pattern::of_policy("(((a{50}){50}){50})"),
            Err(PatternError::TooLarge)
        );
    }

    #[test]
    fn program_size_includes_the_look_ahead() {
        let largest = |pattern: fn(usize) -> String| {
            let too_large =
                |times: &usize| Pattern::of_policy(&pattern(*times)) == Err(PatternError::TooLarge);
            let first = (1..PATTERN_PROGRAM_BYTES)
                .step_by(10)
                .find(too_large)
                .expect("the pattern becomes too large");
            (first - 9..=first)
                .find(too_large)
                .expect("the exact limit is in this range")
                - 1
        };
        let alone = largest(|times| format!("^a{{{times}}}$"));
        assert!(Pattern::of_policy(&format!("^a{{{alone}}}$")).is_ok());
        // Each repeated byte needs a state of several words.
        assert!(
            (PATTERN_PROGRAM_BYTES / 64..PATTERN_PROGRAM_BYTES / 8).contains(&alone),
            "{alone}"
        );
        let beside_another = largest(|times| format!("^(?!x)a{{{times}}}$"));
        assert!(
            (alone / 2).abs_diff(beside_another) < alone / 10,
            "{beside_another} beside another, {alone} alone"
        );
    }

    #[test]
    fn placeholders_are_replaced_literally() {
        let user = Arc::from("b.o|b");
        let vhost = Arc::from("/");
        let pattern =
            Pattern::of_topic("^{username}-{vhost}-[{username}]", &user, &vhost).expect("valid");
        for (key, matches) in [
            ("b.o|b-/-u", true),
            ("bxo|b-/-u", false),
            ("b.o", false),
            ("b.o|b-/-o", false),
        ] {
            assert_eq!(pattern.matches(key), matches, "{key}");
        }
        let escaped = Pattern::of_topic("^\\{username}$", &Arc::from("d"), &vhost).expect("valid");
        assert!(escaped.matches("{username}") && !escaped.matches("1") && !escaped.matches("d"));
        let unknown = Pattern::of_topic("^{client_id}$", &user, &vhost).expect("valid");
        assert!(unknown.matches("{client_id}"));
        assert!(
            Pattern::of_policy("^{username}$")
                .expect("valid")
                .matches("{username}")
        );
    }

    #[test]
    fn unreadable_logged_pattern_matches_no_name() {
        let pattern = Pattern::unreadable("(");
        assert!(!pattern.matches("(") && !pattern.matches(""));
        assert_eq!(pattern.as_str(), "(");
    }
}
