//! Generates the AMQP method types in the `spec` module from `spec/amqp0-9-1.txt`, whose header
//! explains its grammar. `tests/spec.rs` checks the generated code against the same file.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The parsed description of all classes.
pub(crate) struct Spec {
    /// In the order of the description.
    pub(crate) classes: Vec<Class>,
}

/// A class with its methods.
pub(crate) struct Class {
    /// Class ID.
    pub(crate) id: u16,
    /// Name as in the specification.
    pub(crate) name: String,
    doc: String,
    /// In the order of the description.
    pub(crate) methods: Vec<Method>,
}

/// A method.
pub(crate) struct Method {
    /// Method ID.
    pub(crate) id: u16,
    /// Name as in the specification.
    pub(crate) name: String,
    /// Whether a client may send it.
    pub(crate) to_server: bool,
    /// Whether a server may send it.
    pub(crate) to_client: bool,
    /// Whether header and body frames follow it.
    pub(crate) content: bool,
    /// In wire order.
    pub(crate) fields: Vec<Field>,
    doc: String,
}

/// A field of a method.
#[derive(Clone)]
pub(crate) struct Field {
    /// Name as in the specification; empty if reserved.
    pub(crate) name: String,
    /// Elementary type: `bit`, `octet`, `short`, `long`, `longlong`, `shortstr`, `longstr` or `table`.
    pub(crate) kind: String,
    /// True for a `shortstr` that may be invalid UTF-8.
    pub(crate) is_binary: bool,
    doc: String,
}

impl Field {
    /// Returns whether the decoder ignores the field and the encoder writes zero.
    pub(crate) fn reserved(&self) -> bool {
        self.name.is_empty()
    }

    fn ident(&self) -> String {
        match self.name.as_str() {
            "type" => "kind".to_owned(), // `type` is a keyword
            name => name.replace('-', "_"),
        }
    }

    /// Returns the name of the `wire::Reader` method that reads this field.
    fn reader_method(&self) -> &str {
        if self.is_binary {
            "shortstr_bytes"
        } else {
            &self.kind
        }
    }

    fn rust_type(&self) -> &'static str {
        match self.kind.as_str() {
            "bit" => "bool",
            "octet" => "u8",
            "short" => "u16",
            "long" => "u32",
            "longlong" => "u64",
            "shortstr" if self.is_binary => "&'a [u8]",
            "shortstr" => "&'a str",
            "longstr" => "&'a [u8]",
            "table" => "Table<'a>",
            other => panic!("unknown type {other}"),
        }
    }
}

impl Method {
    fn ident(&self) -> String {
        camel(&self.name)
    }

    fn named_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().filter(|field| !field.reserved())
    }

    fn lifetime(&self) -> &'static str {
        if self
            .named_fields()
            .any(|field| field.rust_type().contains("'a"))
        {
            "<'a>"
        } else {
            ""
        }
    }
}

impl Spec {
    /// Parses the protocol description.
    ///
    /// # Panics
    /// Panics on an invalid line. This code only runs at build time and in tests.
    pub(crate) fn parse(text: &str) -> Self {
        let mut known = BTreeMap::new();
        let mut classes: Vec<Class> = Vec::new();
        for line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let (facts, doc) = line
                .split_once(" | ")
                .unwrap_or_else(|| panic!("no doc in {line:?}"));
            let doc = doc.to_owned();
            let words: Vec<&str> = facts.split_whitespace().collect();
            match words.as_slice() {
                ["field", name, kind] => {
                    let field = Field {
                        name: (*name).to_owned(),
                        kind: (*kind).to_owned(),
                        is_binary: false,
                        doc,
                    };
                    known.insert((*name).to_owned(), field);
                }
                ["class", id, name] => classes.push(Class {
                    id: id
                        .parse()
                        .unwrap_or_else(|_| panic!("no class id in {line:?}")),
                    name: (*name).to_owned(),
                    doc,
                    methods: Vec::new(),
                }),
                _ => classes
                    .last_mut()
                    .expect("a class comes first")
                    .methods
                    .push(method(facts, doc, &known)),
            }
        }
        Self { classes }
    }

    fn methods(&self) -> impl Iterator<Item = (&Class, &Method)> {
        self.classes
            .iter()
            .flat_map(|class| class.methods.iter().map(move |method| (class, method)))
    }

    /// Returns the generated source code.
    fn module(&self) -> String {
        let mut out: String = self.classes.iter().map(Class::module).collect();
        out += &self.direction("ToServer", "A method that a client may send.", |method| {
            method.to_server
        });
        out += &self.direction("ToClient", "A method that a server may send.", |method| {
            method.to_client
        });
        out += "/// Returns the method's name, such as `basic.publish`, or `None` if the method does not exist.\n\
                pub const fn method_name(class_id: u16, method_id: u16) -> Option<&'static str> {\n\
                Some(match (class_id, method_id) {\n";
        for (class, method) in self.methods() {
            writeln!(
                out,
                "({}, {}) => \"{}.{}\",",
                class.id, method.id, class.name, method.name
            )
            .expect("writing to a String");
        }
        out + "_ => return None,\n})\n}\n"
    }

    fn direction(&self, name: &str, doc: &str, is_included: impl Fn(&Method) -> bool) -> String {
        let (mut variants, mut decode, mut encode, mut ids, mut names) = Default::default();
        for (class, method) in self.methods().filter(|(_, method)| is_included(method)) {
            let variant = camel(&class.name) + &method.ident();
            let path = format!("{}::{}", class.name, method.ident());
            add(
                &mut variants,
                format!(
                    "/// {}\n{variant}({path}{}),",
                    method.doc,
                    method.lifetime()
                ),
            );
            add(
                &mut decode,
                format!(
                    "({}, {}) => Self::{variant}({path}::decode(fields)?),",
                    class.id, method.id
                ),
            );
            add(
                &mut encode,
                format!("Self::{variant}(method) => method.encode(channel, out),"),
            );
            add(&mut ids, format!("Self::{variant}(_) => {path}::ID,"));
            add(&mut names, format!("Self::{variant}(_) => {path}::NAME,"));
        }
        format!(
            "\n/// {doc}\n#[derive(Debug, Clone, Copy, PartialEq, Eq)]\npub enum {name}<'a> {{\n{variants}}}\n\n\
             impl<'a> {name}<'a> {{\n\
             /// Decodes the payload of a method frame: class ID, method ID and fields.\n///\n\
             /// # Errors\n\
             /// The method does not exist, only the other peer may send it, or its fields are malformed.\n\
             #[inline]\npub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {{\n\
             let (class_id, method_id, fields) = split_ids(payload)?;\n\
             Ok(match (class_id, method_id) {{\n{decode}_ => return Err(unsupported(class_id, method_id)),\n}})\n}}\n\n\
             /// Appends the method frame.\npub fn encode(&self, channel: u16, out: &mut Vec<u8>) {{\n\
             match self {{\n{encode}}}\n}}\n\n\
             /// Returns the class ID and method ID.\npub const fn method_id(&self) -> (u16, u16) {{\nmatch self {{\n{ids}}}\n}}\n\n\
             /// Returns the method's name, such as `basic.publish`.\npub const fn name(&self) -> &'static str {{\n\
             match self {{\n{names}}}\n}}\n}}\n\n"
        )
    }
}

impl Class {
    fn module(&self) -> String {
        let has_tables = self
            .methods
            .iter()
            .flat_map(Method::named_fields)
            .any(|field| field.kind == "table");
        let mut out = format!(
            "/// Class {}, `{}`. {}\npub mod {} {{\n\
             use alloc::vec::Vec;\n\nuse crate::error::DecodeError;\n",
            self.id, self.name, self.doc, self.name
        );
        if has_tables {
            out += "use crate::table::Table;\n";
        }
        out += "use crate::wire::{self, Reader};\n\n";
        for method in &self.methods {
            out += &method.item(self);
        }
        out + "}\n\n"
    }
}

impl Method {
    fn item(&self, class: &Class) -> String {
        let ident = self.ident();
        let lifetime = self.lifetime();
        let name = format!("{}.{}", class.name, self.name);
        let mut fields = String::new();
        for field in self.named_fields() {
            add(
                &mut fields,
                format!(
                    "/// {}\npub {}: {},",
                    field.doc,
                    field.ident(),
                    field.rust_type()
                ),
            );
        }
        let body = if fields.is_empty() {
            ";".to_owned()
        } else {
            format!("{{\n{fields}}}")
        };
        let source = if lifetime.is_empty() {
            "&[u8]"
        } else {
            "&'a [u8]"
        };
        format!(
            "/// `{name}` ({}, {}): {}{}\n#[derive(Debug, Clone, Copy, PartialEq, Eq)]\n\
             pub struct {ident}{lifetime} {body}\n\n\
             impl{lifetime} {ident}{lifetime} {{\n\
             /// Class ID and method ID.\npub const ID: (u16, u16) = ({}, {});\n\
             /// Name of the method.\npub const NAME: &'static str = \"{name}\";\n\n\
             /// Decodes the fields, which follow the IDs in the payload of a method frame.\n///\n/// # Errors\n\
             /// A field is incomplete or not UTF-8, or bytes follow the last field. Tables are not validated.\n\
             #[inline]\npub fn decode(fields: {source}) -> Result<Self, DecodeError> {{\n{}}}\n\n\
             /// Appends the method frame.\npub fn encode(&self, channel: u16, out: &mut Vec<u8>) {{\n{}}}\n}}\n\n",
            class.id,
            self.id,
            self.doc,
            if self.content {
                " Header and body frames follow."
            } else {
                ""
            },
            class.id,
            self.id,
            self.decoder(),
            self.encoder(),
        )
    }

    fn decoder(&self) -> String {
        let mut out = if self.fields.is_empty() {
            String::from("let reader = Reader::new(Self::NAME, fields);\n")
        } else {
            String::from("let mut reader = Reader::new(Self::NAME, fields);\n")
        };
        for group in self.groups() {
            let [first, ..] = group else { continue };
            let named: Vec<_> = group
                .iter()
                .enumerate()
                .filter(|(_, field)| !field.reserved())
                .collect();
            match (first.kind.as_str(), named.is_empty()) {
                ("bit", true) => out += "reader.octet(\"reserved\")?;\n",
                ("bit", false) => {
                    let label = group
                        .iter()
                        .map(|field| field.name.as_str())
                        .collect::<Vec<_>>()
                        .join(", ");
                    add(&mut out, format!("let bits = reader.octet(\"{label}\")?;"));
                    for (position, field) in named {
                        add(
                            &mut out,
                            format!("let {} = wire::bit(bits, {position});", field.ident()),
                        );
                    }
                }
                ("shortstr", true) => out += "reader.shortstr_bytes(\"reserved\")?;\n",
                (kind, true) => add(&mut out, format!("reader.{kind}(\"reserved\")?;")),
                (_, false) => add(
                    &mut out,
                    format!(
                        "let {} = reader.{}(\"{}\")?;",
                        first.ident(),
                        first.reader_method(),
                        first.name
                    ),
                ),
            }
        }
        let idents: Vec<_> = self.named_fields().map(Field::ident).collect();
        let value = if idents.is_empty() {
            String::new()
        } else {
            format!("{{ {} }}", idents.join(", "))
        };
        out + &format!("reader.finish()?;\nOk(Self {value})\n")
    }

    fn encoder(&self) -> String {
        if self.fields.is_empty() {
            return "wire::put_method(out, channel, Self::ID, |_| {});\n".to_owned();
        }
        let mut out = String::from("wire::put_method(out, channel, Self::ID, |out| {\n");
        for group in self.groups() {
            let [first, ..] = group else { continue };
            let value = if first.reserved() {
                "0".to_owned()
            } else {
                format!("self.{}", first.ident())
            };
            add(
                &mut out,
                match first.kind.as_str() {
                    "bit" if group.iter().all(Field::reserved) => "out.push(0);".to_owned(),
                    "bit" => {
                        let values: Vec<_> = group
                            .iter()
                            .map(|field| format!("self.{}", field.ident()))
                            .collect();
                        format!("out.push(wire::bits([{}]));", values.join(", "))
                    }
                    "octet" => format!("out.push({value});"),
                    "shortstr" if first.reserved() => "out.push(0);".to_owned(),
                    "longstr" | "table" if first.reserved() => {
                        "out.extend_from_slice(&[0; 4]);".to_owned()
                    }
                    "shortstr" if first.is_binary => {
                        format!("wire::put_binary_shortstr(out, {value});")
                    }
                    "shortstr" => format!("wire::put_shortstr(out, {value});"),
                    "longstr" => format!("wire::put_longstr(out, {value});"),
                    "table" => format!("wire::put_longstr(out, {value}.as_bytes());"),
                    "short" if first.reserved() => "out.extend_from_slice(&[0; 2]);".to_owned(),
                    _ => format!("out.extend_from_slice(&{value}.to_be_bytes());"),
                },
            );
        }
        out + "});\n"
    }

    /// Groups the fields so that consecutive bits, which share a byte, stay together.
    fn groups(&self) -> impl Iterator<Item = &[Field]> {
        self.fields
            .chunk_by(|one, next| one.kind == "bit" && next.kind == "bit")
    }
}

fn method(facts: &str, doc: String, known: &BTreeMap<String, Field>) -> Method {
    let (head, fields) = facts
        .split_once('(')
        .unwrap_or_else(|| panic!("no fields in {facts:?}"));
    let words: Vec<&str> = head.split_whitespace().collect();
    let (id, direction, name, content) = match words.as_slice() {
        [id, direction, name] => (id, direction, name, false),
        [id, direction, name, "content"] => (id, direction, name, true),
        _ => panic!("not a method: {facts:?}"),
    };
    let fields = fields
        .trim_end_matches(')')
        .split_whitespace()
        .map(|name| field(name, content, known));
    Method {
        id: id
            .parse()
            .unwrap_or_else(|_| panic!("no method id in {facts:?}")),
        name: (*name).to_owned(),
        to_server: direction.contains('>'),
        to_client: direction.contains('<'),
        content,
        fields: fields.collect(),
        doc,
    }
}

/// Looks up a method's field by name. `has_content` is whether header and body frames follow the
/// method.
fn field(name: &str, has_content: bool, known: &BTreeMap<String, Field>) -> Field {
    if let Some(kind) = name.strip_prefix('_') {
        return Field {
            name: String::new(),
            kind: kind.to_owned(),
            is_binary: false,
            doc: String::new(),
        };
    }
    let Some(described) = known.get(name) else {
        panic!("field {name} is not described");
    };
    Field {
        is_binary: has_content && name == "routing-key",
        ..described.clone()
    }
}

fn add(out: &mut String, line: String) {
    *out += &line;
    out.push('\n');
}

fn camel(name: &str) -> String {
    name.split('-')
        .map(|word| word[..1].to_uppercase() + &word[1..])
        .collect()
}

fn main() {
    const DESCRIPTION: &str = "spec/amqp0-9-1.txt";
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={DESCRIPTION}");
    let text = std::fs::read_to_string(DESCRIPTION).expect("the description is readable");
    let directory = std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR for build scripts");
    let file = std::path::Path::new(&directory).join("spec.rs");
    std::fs::write(file, Spec::parse(&text).module()).expect("the directory is writable");
}
