//! Sender-selected distribution: extra routing keys in the `CC` and `BCC` headers, as in RabbitMQ.
//!
//! An exchange matches all of a message's keys at once ([`warren_topology::Envelope`]), so each
//! queue gets one copy. The broker strips `BCC` from the message.

use alloc::format;

use warren_amqp::{Array, ReplyCode, Table, Value};
use warren_model::Exception;

pub(super) const BCC: &str = "BCC";

/// A message's `CC` and `BCC` routing keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SenderSelected<'a> {
    cc: Array<'a>,
    bcc: Array<'a>,
    /// The message has the header `BCC`.
    pub(super) has_bcc: bool,
}

impl<'a> SenderSelected<'a> {
    /// Reads the keys from validated headers. Returns `None` if there is neither `CC` nor `BCC`.
    #[inline]
    pub(super) fn of(headers: Table<'a>) -> Result<Option<Self>, Exception> {
        let mut cc = None;
        let mut bcc = None;
        for (name, value) in headers.iter().flatten() {
            // If a header occurs more than once, the first one applies.
            match name {
                "CC" => cc = cc.or(Some(value)),
                BCC => bcc = bcc.or(Some(value)),
                _ => {}
            }
        }
        if cc.is_none() && bcc.is_none() {
            return Ok(None);
        }
        Ok(Some(Self {
            cc: keys("CC", cc)?,
            bcc: keys(BCC, bcc)?,
            has_bcc: bcc.is_some(),
        }))
    }

    /// Returns the keys. Non-string elements are ignored, as in RabbitMQ.
    pub(super) fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.cc
            .iter()
            .chain(self.bcc.iter())
            .filter_map(|element| match element {
                Ok(Value::LongString(key)) => Some(key),
                _ => None,
            })
    }
}

fn keys<'a>(name: &str, value: Option<Value<'a>>) -> Result<Array<'a>, Exception> {
    match value {
        None => Ok(Array::default()),
        Some(Value::Array(keys)) => Ok(keys),
        Some(other) => {
            let text = format!(
                "invalid message: {{unacceptable_type_in_header,\"{name}\",{}}}",
                other.type_name()
            );
            Err(Exception::channel(ReplyCode::PreconditionFailed, text))
        }
    }
}
