//! Builders for tables and arrays.

use alloc::vec::Vec;

use super::{ARRAY, TABLE, Value};
use crate::wire;

/// Appends the entries of a table to a `Vec<u8>`.
///
/// ```
/// use warren_amqp::{Table, TableBuilder, Value};
///
/// let octets = TableBuilder::build(|table| {
///     table.put("product", "RabbitMQ");
///     table.table("capabilities", |table| {
///         table.put("publisher_confirms", true);
///     });
/// });
/// let table = Table::new(&octets);
/// assert_eq!(table.get("product").unwrap(), Some(Value::LongString(b"RabbitMQ")));
/// ```
#[derive(Debug)]
pub struct TableBuilder<'v> {
    out: &'v mut Vec<u8>,
}

impl<'v> TableBuilder<'v> {
    /// Appends the entries to `out`, without the table's length prefix, as [`super::Table::new`]
    /// expects.
    pub fn new(out: &'v mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Returns the bytes of the table that `write` fills, without its length prefix.
    pub fn build(write: impl FnOnce(&mut TableBuilder<'_>)) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut TableBuilder::new(&mut bytes));
        bytes
    }

    /// Appends an entry. Names longer than 255 bytes are truncated. Floating-point values must be
    /// finite, or the table won't decode.
    pub fn put<'b>(&mut self, name: &str, value: impl Into<Value<'b>>) -> &mut Self {
        wire::put_shortstr(self.out, name);
        value.into().write(self.out);
        self
    }

    /// Copies the entries of `table` whose names pass the `keep` filter, preserving non-UTF-8 names
    /// byte for byte. Stops at the first malformed entry.
    pub fn copy(&mut self, table: super::Table<'_>, keep: impl Fn(&str) -> bool) -> &mut Self {
        let mut entries = table.iter();
        let mut before = entries.as_bytes();
        while let Some(Ok((name, _))) = entries.next() {
            if keep(name) {
                let entry = wire::between(before, entries.as_bytes());
                self.out.extend_from_slice(entry);
            }
            before = entries.as_bytes();
        }
        self
    }

    /// Appends a nested table that `write` fills.
    pub fn table(&mut self, name: &str, write: impl FnOnce(&mut TableBuilder<'_>)) -> &mut Self {
        wire::put_shortstr(self.out, name);
        put_table(self.out, write);
        self
    }

    /// Appends a nested array that `write` fills.
    pub fn array(&mut self, name: &str, write: impl FnOnce(&mut ArrayBuilder<'_>)) -> &mut Self {
        wire::put_shortstr(self.out, name);
        put_array(self.out, write);
        self
    }
}

/// Appends the elements of an array to a `Vec<u8>`.
#[derive(Debug)]
pub struct ArrayBuilder<'v> {
    out: &'v mut Vec<u8>,
}

impl<'v> ArrayBuilder<'v> {
    /// Appends the elements to `out`, without the array's length prefix, as [`super::Array::new`]
    /// expects.
    pub fn new(out: &'v mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Appends an element.
    pub fn push<'b>(&mut self, value: impl Into<Value<'b>>) -> &mut Self {
        value.into().write(self.out);
        self
    }

    /// Appends a table that `write` fills.
    pub fn table(&mut self, write: impl FnOnce(&mut TableBuilder<'_>)) -> &mut Self {
        put_table(self.out, write);
        self
    }

    /// Appends an array that `write` fills.
    pub fn array(&mut self, write: impl FnOnce(&mut ArrayBuilder<'_>)) -> &mut Self {
        put_array(self.out, write);
        self
    }
}

fn put_table(out: &mut Vec<u8>, write: impl FnOnce(&mut TableBuilder<'_>)) {
    out.push(TABLE);
    wire::put_with_length(out, |out| write(&mut TableBuilder { out }));
}

fn put_array(out: &mut Vec<u8>, write: impl FnOnce(&mut ArrayBuilder<'_>)) {
    out.push(ARRAY);
    wire::put_with_length(out, |out| write(&mut ArrayBuilder { out }));
}
