//! Field tables and arrays, which are decoded one entry at a time from the received bytes.
//!
//! A table is a `long` with its length in bytes, followed by its entries. Each entry has a name
//! (short string), a type byte and a value. An array is the same without names. The types are those
//! of RabbitMQ, which differ from the specification:
//!
//! | byte | value | RabbitMQ's name | | byte | value | RabbitMQ's name |
//! |---|---|---|---|---|---|---|
//! | `t` | octet, 0 is false | bool | | `D` | octet scale, unsigned long | decimal |
//! | `b` / `B` | 8 bits, signed / unsigned | byte / unsignedbyte | | `S` | long string | longstr |
//! | `s` / `u` | 16 bits, signed / unsigned | short / unsignedshort | | `x` | bytes with a long length | binary |
//! | `I` / `i` | 32 bits, signed / unsigned | signedint / unsignedint | | `A` | array | array |
//! | `l`, `L` | 64 bits, both signed | long | | `T` | 64 bits, seconds since 1970 | timestamp |
//! | `f` / `d` | IEEE 754, 32 / 64 bits | float / double | | `F` | table | table |
//! | | | | | `V` | no value | void |
//!
//! Decoding is not recursive, so deep nesting cannot overflow the stack, and it never allocates
//! based on a length sent by the client. If a name occurs more than once in a table, the first
//! entry wins, as in RabbitMQ.

use alloc::vec::Vec;
use core::str;

use crate::error::{DecodeError, TableError};
use crate::limits::TableLimits;
use crate::wire;

mod builder;

pub use builder::{ArrayBuilder, TableBuilder};

type Result<T> = core::result::Result<T, TableError>;

/// Name and value of a table entry.
type Entry<'a> = (&'a str, Value<'a>);

// Type bytes of values.
const BOOL: u8 = b't';
const I8: u8 = b'b';
const U8: u8 = b'B';
const I16: u8 = b's';
const U16: u8 = b'u';
const I32: u8 = b'I';
const U32: u8 = b'i';
const I64: u8 = b'l';
const I64_ALIAS: u8 = b'L';
const F32: u8 = b'f';
const F64: u8 = b'd';
const DECIMAL: u8 = b'D';
const LONG_STRING: u8 = b'S';
const BINARY: u8 = b'x';
const ARRAY: u8 = b'A';
const TIMESTAMP: u8 = b'T';
const TABLE: u8 = b'F';
const VOID: u8 = b'V';

/// A field table: its bytes without the length prefix. Not validated; see [`Table::validate`].
///
/// Tables are equal if their bytes are equal, so the order of the entries matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Table<'a>(&'a [u8]);

/// A field array: its bytes without the length prefix. Not validated; see [`Table::validate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Array<'a>(&'a [u8]);

/// A value in a table or array. See the [module documentation](self) for RabbitMQ's names of the
/// types.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// `t`
    Bool(bool),
    /// `b`
    I8(i8),
    /// `B`
    U8(u8),
    /// `s`
    I16(i16),
    /// `u`
    U16(u16),
    /// `I`
    I32(i32),
    /// `i`
    U32(u32),
    /// `l`, or `L` in received tables
    I64(i64),
    /// `f`; always finite
    F32(f32),
    /// `d`; always finite
    F64(f64),
    /// `D`: `unscaled` divided by ten to the power of `scale`
    Decimal {
        /// Number of digits after the decimal point.
        scale: u8,
        /// The number without its decimal point.
        unscaled: u32,
    },
    /// `S`: usually text, but may contain any bytes
    LongString(&'a [u8]),
    /// `x`
    Binary(&'a [u8]),
    /// `A`
    Array(Array<'a>),
    /// `T`: seconds since 1970-01-01 UTC
    Timestamp(u64),
    /// `F`
    Table(Table<'a>),
    /// `V`
    Void,
}

impl<'a> Table<'a> {
    /// The empty table.
    pub const EMPTY: Table<'static> = Table(&[]);

    /// Wraps the bytes of a table without its length prefix.
    #[inline]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes without the length prefix.
    #[inline]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether the table has no entries.
    #[inline]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in wire order. A nested table or array is yielded as a single
    /// value, and a non-UTF-8 name as U+FFFD.
    #[inline]
    pub const fn iter(self) -> TableIter<'a> {
        TableIter {
            reader: ValueReader { rest: self.0 },
        }
    }

    /// Returns the first value with this name.
    ///
    /// # Errors
    /// Fails if it reaches a malformed entry before finding the name.
    pub fn get(self, name: &str) -> Result<Option<Value<'a>>> {
        for entry in self {
            let (found, value) = entry?;
            if found == name {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Validates the table, including nested tables and arrays, against `limits`. If this succeeds,
    /// reading the table or anything nested in it cannot fail.
    ///
    /// # Errors
    /// Fails on the first malformed entry, exceeded limit or non-UTF-8 name.
    pub fn validate(self, limits: &TableLimits) -> Result<()> {
        self.validate_entries(limits, |reader| {
            let (name, value) = reader.binary_entry()?;
            str::from_utf8(name).map_err(|_| TableError::NameNotUtf8)?;
            Ok(value)
        })
    }

    /// Like [`Self::validate`], but for message headers, whose names may contain any bytes, as in
    /// RabbitMQ.
    ///
    /// # Errors
    /// Fails on the first malformed entry or exceeded limit.
    pub fn validate_headers(self, limits: &TableLimits) -> Result<()> {
        self.validate_entries(limits, |reader| Ok(reader.binary_entry()?.1))
    }

    fn validate_entries(self, limits: &TableLimits, read_entry: ReadValue<'a>) -> Result<()> {
        if self.0.len() > limits.bytes {
            return Err(TableError::TooLarge {
                size: self.0.len(),
                limit: limits.bytes,
            });
        }
        if limits.depth == 0 {
            return Err(TableError::TooDeep { limit: 0 });
        }
        let mut entries = 0_usize;
        let mut level = Level::Table(self.iter());
        // Explicit stack of the enclosing levels, bounded by `limits.depth`.
        let mut outer = Vec::new();
        loop {
            let Some(value) = level.next_value(read_entry) else {
                match outer.pop() {
                    Some(around) => level = around,
                    None => return Ok(()),
                }
                continue;
            };
            entries = entries.saturating_add(1);
            if entries > limits.entries {
                return Err(TableError::TooManyEntries {
                    limit: limits.entries,
                });
            }
            let inner = match value? {
                Value::Table(table) => Level::Table(table.iter()),
                Value::Array(array) => Level::Array(array.iter()),
                _ => continue,
            };
            outer.push(core::mem::replace(&mut level, inner));
            if outer.len() >= limits.depth {
                return Err(TableError::TooDeep {
                    limit: limits.depth,
                });
            }
        }
    }
}

impl<'a> IntoIterator for Table<'a> {
    type Item = Result<Entry<'a>>;
    type IntoIter = TableIter<'a>;

    fn into_iter(self) -> TableIter<'a> {
        self.iter()
    }
}

impl<'a> Array<'a> {
    /// Wraps the bytes of an array without its length prefix.
    #[inline]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes without the length prefix.
    #[inline]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether the array has no elements.
    #[inline]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns an iterator over the elements.
    #[inline]
    pub const fn iter(self) -> ArrayIter<'a> {
        ArrayIter {
            reader: ValueReader { rest: self.0 },
        }
    }
}

impl<'a> IntoIterator for Array<'a> {
    type Item = Result<Value<'a>>;
    type IntoIter = ArrayIter<'a>;

    fn into_iter(self) -> ArrayIter<'a> {
        self.iter()
    }
}

/// Iterator over the entries of a [`Table`]. It ends after the first error.
#[derive(Debug, Clone)]
pub struct TableIter<'a> {
    reader: ValueReader<'a>,
}

impl<'a> TableIter<'a> {
    /// Returns the bytes of the remaining entries.
    #[inline]
    pub const fn as_bytes(&self) -> &'a [u8] {
        self.reader.rest
    }
}

impl<'a> Iterator for TableIter<'a> {
    type Item = Result<Entry<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.reader.next(ValueReader::entry)
    }
}

/// Iterator over the elements of an [`Array`]. It ends after the first error.
#[derive(Debug, Clone)]
pub struct ArrayIter<'a> {
    reader: ValueReader<'a>,
}

impl<'a> Iterator for ArrayIter<'a> {
    type Item = Result<Value<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.reader.next(ValueReader::value)
    }
}

/// Reads an entry of a table and returns its value.
type ReadValue<'a> = fn(&mut ValueReader<'a>) -> Result<Value<'a>>;

/// A table or array that validation is partway through.
enum Level<'a> {
    Table(TableIter<'a>),
    Array(ArrayIter<'a>),
}

impl<'a> Level<'a> {
    fn next_value(&mut self, read_entry: ReadValue<'a>) -> Option<Result<Value<'a>>> {
        match self {
            Self::Table(entries) => entries.reader.next(read_entry),
            Self::Array(elements) => elements.next(),
        }
    }
}

/// Reads the entries of a table or the elements of an array.
#[derive(Debug, Clone)]
struct ValueReader<'a> {
    rest: &'a [u8],
}

impl<'a> ValueReader<'a> {
    /// Returns the next item, or `None` at the end. After an error there are no more items.
    #[inline]
    fn next<T>(&mut self, read: fn(&mut Self) -> Result<T>) -> Option<Result<T>> {
        if self.rest.is_empty() {
            return None;
        }
        let item = read(self);
        if item.is_err() {
            self.rest = &[];
        }
        Some(item)
    }

    fn entry(&mut self) -> Result<Entry<'a>> {
        let (name, value) = self.binary_entry()?;
        Ok((str::from_utf8(name).unwrap_or("\u{FFFD}"), value))
    }

    fn binary_entry(&mut self) -> Result<(&'a [u8], Value<'a>)> {
        let [length] = self.array()?;
        let name = self.bytes(length.into())?;
        Ok((name, self.value()?))
    }

    fn value(&mut self) -> Result<Value<'a>> {
        let [kind] = self.array()?;
        Ok(match kind {
            BOOL => Value::Bool(self.array()? != [0]),
            I8 => Value::I8(i8::from_be_bytes(self.array()?)),
            U8 => Value::U8(u8::from_be_bytes(self.array()?)),
            I16 => Value::I16(i16::from_be_bytes(self.array()?)),
            U16 => Value::U16(u16::from_be_bytes(self.array()?)),
            I32 => Value::I32(i32::from_be_bytes(self.array()?)),
            U32 => Value::U32(u32::from_be_bytes(self.array()?)),
            I64 | I64_ALIAS => Value::I64(i64::from_be_bytes(self.array()?)),
            F32 => Value::F32(self.float()?),
            F64 => Value::F64(self.double()?),
            DECIMAL => self.decimal()?,
            TIMESTAMP => Value::Timestamp(u64::from_be_bytes(self.array()?)),
            LONG_STRING => Value::LongString(self.long_bytes()?),
            BINARY => Value::Binary(self.long_bytes()?),
            ARRAY => Value::Array(Array(self.long_bytes()?)),
            TABLE => Value::Table(Table(self.long_bytes()?)),
            VOID => Value::Void,
            other => return Err(TableError::UnknownType(other)),
        })
    }

    fn float(&mut self) -> Result<f32> {
        let value = f32::from_be_bytes(self.array()?);
        if !value.is_finite() {
            return Err(TableError::NotFinite);
        }
        Ok(value)
    }

    fn double(&mut self) -> Result<f64> {
        let value = f64::from_be_bytes(self.array()?);
        if !value.is_finite() {
            return Err(TableError::NotFinite);
        }
        Ok(value)
    }

    fn decimal(&mut self) -> Result<Value<'a>> {
        let [scale] = self.array()?;
        let unscaled = u32::from_be_bytes(self.array()?);
        Ok(Value::Decimal { scale, unscaled })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some((value, rest)) = self.rest.split_first_chunk() else {
            return Err(TableError::Truncated);
        };
        self.rest = rest;
        Ok(*value)
    }

    fn bytes(&mut self, length: usize) -> Result<&'a [u8]> {
        let Some((bytes, rest)) = self.rest.split_at_checked(length) else {
            return Err(TableError::Truncated);
        };
        self.rest = rest;
        Ok(bytes)
    }

    /// Reads bytes prefixed with a `long` length.
    fn long_bytes(&mut self) -> Result<&'a [u8]> {
        let length = u32::from_be_bytes(self.array()?);
        self.bytes(wire::to_usize(length))
    }
}

impl<'a> Value<'a> {
    /// Returns the type's name as it appears in RabbitMQ's error texts, such as `longstr` or
    /// `bool`.
    pub const fn type_name(&self) -> &'static str {
        match self {
            Self::Bool(_) => "bool",
            Self::I8(_) => "byte",
            Self::U8(_) => "unsignedbyte",
            Self::I16(_) => "short",
            Self::U16(_) => "unsignedshort",
            Self::I32(_) => "signedint",
            Self::U32(_) => "unsignedint",
            Self::I64(_) => "long",
            Self::F32(_) => "float",
            Self::F64(_) => "double",
            Self::Decimal { .. } => "decimal",
            Self::LongString(_) => "longstr",
            Self::Binary(_) => "binary",
            Self::Array(_) => "array",
            Self::Timestamp(_) => "timestamp",
            Self::Table(_) => "table",
            Self::Void => "void",
        }
    }

    /// Returns the value of any integer type. RabbitMQ accepts all of them for integer arguments.
    pub fn as_integer(&self) -> Option<i64> {
        Some(match *self {
            Self::I8(value) => value.into(),
            Self::U8(value) => value.into(),
            Self::I16(value) => value.into(),
            Self::U16(value) => value.into(),
            Self::I32(value) => value.into(),
            Self::U32(value) => value.into(),
            Self::I64(value) => value,
            _ => return None,
        })
    }

    /// Returns the text of a long string, if it is UTF-8.
    pub fn as_str(&self) -> Option<&'a str> {
        match *self {
            Self::LongString(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// Returns the value of a boolean.
    pub const fn as_bool(&self) -> Option<bool> {
        match *self {
            Self::Bool(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the nested table.
    pub const fn as_table(&self) -> Option<Table<'a>> {
        match *self {
            Self::Table(table) => Some(table),
            _ => None,
        }
    }

    /// Returns the nested array.
    pub const fn as_array(&self) -> Option<Array<'a>> {
        match *self {
            Self::Array(array) => Some(array),
            _ => None,
        }
    }

    const fn type_byte(&self) -> u8 {
        match self {
            Self::Bool(_) => BOOL,
            Self::I8(_) => I8,
            Self::U8(_) => U8,
            Self::I16(_) => I16,
            Self::U16(_) => U16,
            Self::I32(_) => I32,
            Self::U32(_) => U32,
            Self::I64(_) => I64,
            Self::F32(_) => F32,
            Self::F64(_) => F64,
            Self::Decimal { .. } => DECIMAL,
            Self::LongString(_) => LONG_STRING,
            Self::Binary(_) => BINARY,
            Self::Array(_) => ARRAY,
            Self::Timestamp(_) => TIMESTAMP,
            Self::Table(_) => TABLE,
            Self::Void => VOID,
        }
    }

    /// Appends the type byte and the value.
    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.type_byte());
        match *self {
            Self::Bool(value) => out.push(value.into()),
            Self::I8(value) => out.extend(value.to_be_bytes()),
            Self::U8(value) => out.push(value),
            Self::I16(value) => out.extend(value.to_be_bytes()),
            Self::U16(value) => out.extend(value.to_be_bytes()),
            Self::I32(value) => out.extend(value.to_be_bytes()),
            Self::U32(value) => out.extend(value.to_be_bytes()),
            Self::I64(value) => out.extend(value.to_be_bytes()),
            Self::F32(value) => out.extend(value.to_be_bytes()),
            Self::F64(value) => out.extend(value.to_be_bytes()),
            Self::Decimal { scale, unscaled } => {
                out.push(scale);
                out.extend(unscaled.to_be_bytes());
            }
            Self::Timestamp(seconds) => out.extend(seconds.to_be_bytes()),
            Self::LongString(bytes)
            | Self::Binary(bytes)
            | Self::Array(Array(bytes))
            | Self::Table(Table(bytes)) => wire::put_longstr(out, bytes),
            Self::Void => {}
        }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::LongString(text.as_bytes())
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<i32> for Value<'_> {
    fn from(value: i32) -> Self {
        Self::I32(value)
    }
}

impl From<i64> for Value<'_> {
    fn from(value: i64) -> Self {
        Self::I64(value)
    }
}

impl<'a> wire::Reader<'a> {
    /// Reads a field table without validating its entries.
    #[inline]
    pub(crate) fn table(
        &mut self,
        field: &'static str,
    ) -> core::result::Result<Table<'a>, DecodeError> {
        self.longstr(field).map(Table::new)
    }
}
