//! The arguments of `rabbitmqadmin`: `declare queue name=orders` of version 1, and `declare queue --name orders` of version 2.

use std::collections::BTreeMap;

/// Options with a value that name the server, the virtual host or the output format, with their letters.
const OPTIONS: [(&str, &str); 12] = [
    ("host", "H"),
    ("port", "P"),
    ("vhost", "V"),
    ("username", "u"),
    ("password", "p"),
    ("base_uri", "U"),
    ("format", "f"),
    ("sort", "S"),
    ("request_timeout", "t"),
    ("config", "c"),
    ("node", "N"),
    ("tls_ca_cert_file", ""),
];

/// Options without a value.
const SWITCHES: [(&str, &str); 8] = [
    ("help", "h"),
    ("idempotently", ""),
    ("if_empty", ""),
    ("if_unused", ""),
    ("non_interactive", ""),
    ("quiet", "q"),
    ("ssl", "s"),
    ("use_tls", ""),
];

/// Letters that version 2 has for `publish message` and `get messages`.
const MESSAGE_LETTERS: [(&str, &str); 7] = [
    ("exchange", "e"),
    ("routing_key", "k"),
    ("payload", "m"),
    ("properties", "p"),
    ("queue", "q"),
    ("count", "c"),
    ("ack_mode", "a"),
];

/// Parsed arguments.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Arguments {
    /// The command and names of columns.
    pub(super) words: Vec<String>,
    /// See [`OPTIONS`] and [`SWITCHES`].
    options: BTreeMap<&'static str, String>,
    /// Properties of the object, with `_` in their names.
    pub(super) fields: BTreeMap<String, String>,
}

impl Arguments {
    /// Parses the arguments behind the name of the program. The error describes an option without its value.
    pub(super) fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let Some(option) = argument.strip_prefix('-').filter(|name| !name.is_empty()) else {
                parsed.add_word(argument);
                continue;
            };
            let (name, value) = match option.strip_prefix('-') {
                Some(name) => name
                    .split_once('=')
                    .map_or((name, None), |(name, value)| (name, Some(value))),
                // The value can follow its letter, as in `-pSECRET`.
                None => {
                    let (letter, value) =
                        option.split_at(option.chars().next().map_or(0, char::len_utf8));
                    (letter, Some(value).filter(|value| !value.is_empty()))
                }
            };
            let name = name.replace('-', "_");
            if let Some(switch) = parsed.known(&SWITCHES, &name) {
                parsed.options.insert(switch, String::new());
                continue;
            }
            let value = value
                .or_else(|| rest.next().map(String::as_str))
                .ok_or_else(|| format!("{argument} needs a value"))?
                .to_owned();
            match parsed.known(&OPTIONS, &name) {
                Some(option) => drop(parsed.options.insert(option, value)),
                None => drop(parsed.fields.insert(parsed.field(&name), value)),
            }
        }
        Ok(parsed)
    }

    fn add_word(&mut self, word: &str) {
        match word.split_once('=') {
            Some((name, value)) => {
                self.fields.insert(name.replace('-', "_"), value.to_owned());
            }
            None => self.words.push(word.to_owned()),
        }
    }

    /// Returns whether version 2 publishes or gets messages.
    fn is_about_messages(&self) -> bool {
        self.words
            .get(1)
            .is_some_and(|noun| noun.starts_with("message"))
    }

    /// Returns the option with this name or letter, unless it belongs to the object.
    fn known(&self, options: &[(&'static str, &str)], name: &str) -> Option<&'static str> {
        let is_letter = name.len() == 1;
        let is_new_password = name == "password"
            && self
                .words
                .get(1)
                .is_some_and(|noun| noun.starts_with("user"));
        if is_new_password || (is_letter && self.is_about_messages()) {
            return None;
        }
        let option = options
            .iter()
            .find(|(long, letter)| *long == name || (is_letter && *letter == name));
        option.map(|(long, _)| *long)
    }

    fn field(&self, name: &str) -> String {
        let long = MESSAGE_LETTERS.iter().find(|(_, letter)| *letter == name);
        long.map_or(name, |(long, _)| *long).to_owned()
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub(super) fn has(&self, switch: &str) -> bool {
        self.options.contains_key(switch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Arguments {
        let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
        Arguments::parse(&arguments).expect(line)
    }

    #[test]
    fn both_versions_have_the_same_result() {
        let version_1 =
            parse("-V shop -u app -psecret declare queue name=orders auto_delete=false");
        let version_2 = parse(
            "--vhost=shop --username app --password secret declare queue --name orders --auto-delete false",
        );
        assert_eq!(version_1, version_2);
        assert_eq!(version_1.words, ["declare", "queue"]);
        assert_eq!(version_1.option("vhost"), Some("shop"));
        assert_eq!(version_1.fields["auto_delete"], "false");
    }

    #[test]
    fn letters_depend_on_the_command() {
        let version_1 = parse("publish routing_key=orders payload=a=b -p secret");
        assert_eq!(version_1.option("password"), Some("secret"));
        assert_eq!(version_1.fields["payload"], "a=b");
        let version_2 = parse("publish message -k orders -m hello -p {}");
        assert_eq!(version_2.fields["properties"], "{}");
        assert_eq!(version_2.fields["routing_key"], "orders");
        let user = parse("-p admin declare user --name app --password secret");
        assert_eq!(user.option("password"), Some("admin"));
        assert_eq!(user.fields["password"], "secret");
    }

    #[test]
    fn option_without_its_value_is_an_error() {
        assert!(Arguments::parse(&["--vhost".to_owned()]).is_err());
    }
}
