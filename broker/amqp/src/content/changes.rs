//! Edits encoded message properties, leaving the untouched ones byte for byte as they were.

use alloc::vec::Vec;

use super::{EXPIRATION, HEADERS, Properties, REPLY_TO, skip, take_first};
use crate::error::Result;
use crate::table::Table;
use crate::wire::{self, between};

/// Edits to apply to a message's properties. The default changes nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct PropertyChanges<'a> {
    /// Names of entries to remove from the headers table.
    pub without: &'a [&'a str],
    /// Entries to append to the headers table. They replace existing entries with the same names.
    pub with: Table<'a>,
    /// Whether to remove the `expiration` property.
    pub without_expiration: bool,
    /// New value for `reply-to`. Only applied if the message already has that property.
    pub reply_to: Option<&'a str>,
}

impl PropertyChanges<'_> {
    /// Returns whether an existing header with this name should be kept.
    fn keep(&self, name: &str) -> Result<bool> {
        if self.without.contains(&name) {
            return Ok(false);
        }
        let replacement = self.with.get(name)?;
        Ok(replacement.is_none())
    }
}

impl Properties<'_> {
    /// Appends the flags and properties to `out` with `changes` applied. A headers table is created
    /// if needed, and is kept even if it ends up empty.
    ///
    /// # Errors
    /// Fails if the properties or the headers table are malformed, in which case `out` may contain
    /// partial output.
    pub fn change(self, changes: &PropertyChanges<'_>, out: &mut Vec<u8>) -> Result<()> {
        let (flags, mut reader) = self.split()?;
        let mut rest = flags;
        if !changes.with.is_empty() {
            rest |= HEADERS;
        }
        let mut new_flags = rest;
        if changes.without_expiration {
            new_flags &= !EXPIRATION;
        }
        out.extend_from_slice(&new_flags.to_be_bytes());
        while let Some(property) = take_first(&mut rest) {
            if property == HEADERS {
                let headers = if flags & HEADERS == 0 {
                    Table::EMPTY
                } else {
                    reader.table("headers")?
                };
                change_headers(headers, changes, out)?;
                continue;
            }
            let bytes = read(&mut reader, property)?;
            match (property, changes.reply_to) {
                (REPLY_TO, Some(reply_to)) => wire::put_shortstr(out, reply_to),
                (EXPIRATION, _) if changes.without_expiration => {}
                _ => out.extend_from_slice(bytes),
            }
        }
        reader.finish()
    }

    /// Appends the properties of `changed` to `out`, filling in missing ones from `self` unless
    /// their flag is in `dropped`.
    pub(super) fn merge(self, changed: Self, dropped: u16, out: &mut Vec<u8>) -> Result<()> {
        let (own_flags, mut own) = self.split()?;
        let (changed_flags, mut changed) = changed.split()?;
        let flags = changed_flags | own_flags & !dropped;
        out.extend_from_slice(&flags.to_be_bytes());
        let mut rest = own_flags | changed_flags;
        while let Some(property) = take_first(&mut rest) {
            let own = read(&mut own, property & own_flags)?;
            if property & changed_flags != 0 {
                out.extend_from_slice(read(&mut changed, property)?);
            } else if property & flags != 0 {
                out.extend_from_slice(own);
            }
        }
        own.finish()
    }
}

/// Consumes the properties selected by `flags` and returns their encoded bytes.
pub(super) fn read<'a>(reader: &mut wire::Reader<'a>, flags: u16) -> Result<&'a [u8]> {
    let before = reader.rest();
    skip(reader, flags)?;
    Ok(between(before, reader.rest()))
}

fn change_headers(
    headers: Table<'_>,
    changes: &PropertyChanges<'_>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut result = Ok(());
    wire::put_with_length(out, |out| {
        result = keep_entries(headers, changes, out);
        out.extend_from_slice(changes.with.as_bytes());
    });
    result
}

fn keep_entries(
    headers: Table<'_>,
    changes: &PropertyChanges<'_>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut entries = headers.iter();
    let mut before = entries.as_bytes();
    while let Some(entry) = entries.next() {
        let (name, _) = entry?;
        if changes.keep(name)? {
            out.extend_from_slice(between(before, entries.as_bytes()));
        }
        before = entries.as_bytes();
    }
    Ok(())
}
