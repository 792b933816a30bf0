//! The conditions of a message search.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use regex::bytes::{Regex, RegexBuilder};
use warren_amqp::{BasicProperties, Header, Table, Value};
use warren_contract::messages::{Death, DeathReason};
use warren_model::Message;

use super::death::DEATH_HEADERS;
use crate::limits::SEARCH_TEXT_BYTES;
use crate::query::Query;
use crate::response::ApiError;

/// The query parameters of a search.
const PARAMETERS: [&str; 8] = [
    "text", "header", "reason", "source", "since", "until", "cursor", "limit",
];

/// Conditions that a message must all meet.
#[derive(Debug)]
pub(super) struct MessageFilter {
    text: Option<Regex>,
    /// Names and exact values.
    headers: Vec<(String, String)>,
    reason: Option<DeathReason>,
    source: Option<String>,
    /// The time of death in Unix seconds.
    period: Option<RangeInclusive<u64>>,
}

impl MessageFilter {
    /// Reads the conditions from a request's query.
    ///
    /// # Errors
    /// 400 for an unknown parameter or an invalid value.
    pub(super) fn parse(query: &Query) -> Result<Self, ApiError> {
        check_parameters(query)?;
        let period = match (query.number("since")?, query.number("until")?) {
            (None, None) => None,
            (since, until) => Some(since.unwrap_or(0)..=until.unwrap_or(u64::MAX)),
        };
        if period.as_ref().is_some_and(RangeInclusive::is_empty) {
            return Err(ApiError::bad_request(
                "'since' is later than 'until', so no message can match",
            ));
        }
        Ok(Self {
            text: query.get("text").map(substring).transpose()?,
            headers: query.all("header").map(header).collect::<Result<_, _>>()?,
            reason: query.get("reason").map(reason).transpose()?,
            source: query.get("source").map(str::to_owned),
            period,
        })
    }

    /// Returns whether a message matches. `death` is what its `x-death` header says.
    pub(super) fn matches(&self, message: &Message, death: Option<&Death>) -> bool {
        if !self.matches_death(death) {
            return false;
        }
        let properties = Header::decode(message.header())
            .and_then(|header| header.properties.to_utf8_lossy())
            .unwrap_or_default();
        let properties = warren_amqp::Properties::new(&properties);
        let properties = BasicProperties::decode(properties).unwrap_or_default();
        let headers = properties.headers.unwrap_or_default();
        let has_header = |(name, expected): &(String, String)| {
            let value = headers.get(name).ok().flatten().and_then(scalar_text);
            value.is_some_and(|value| *value == *expected.as_bytes())
        };
        self.headers.iter().all(has_header)
            && self.text.as_ref().is_none_or(|text| {
                text.is_match(message.body())
                    || text.is_match(message.routing_key())
                    || is_in_properties(text, &properties)
                    || is_in_headers(text, headers)
            })
    }

    fn matches_death(&self, death: Option<&Death>) -> bool {
        let Some(death) = death else {
            return self.reason.is_none() && self.source.is_none() && self.period.is_none();
        };
        self.reason.is_none_or(|reason| reason == death.reason)
            && self.source.as_ref().is_none_or(|it| *it == death.source)
            && self
                .period
                .as_ref()
                .is_none_or(|it| it.contains(&death.time))
    }
}

/// Refuses parameters that would be ignored or match everything. The user may be about to discard all matches.
fn check_parameters(query: &Query) -> Result<(), ApiError> {
    for name in query.names() {
        let problem = if !PARAMETERS.contains(&name) {
            format!(
                "unknown search parameter '{name}'; use {}",
                PARAMETERS.join(", ")
            )
        } else if query.get(name) == Some("") {
            format!("the search parameter '{name}' is empty; give it a value or leave it out")
        } else if name != "header" && query.all(name).count() > 1 {
            format!("the search parameter '{name}' may appear only once")
        } else {
            continue;
        };
        return Err(ApiError::bad_request(problem));
    }
    Ok(())
}

/// Builds a matcher for `text` that ignores ASCII case, and takes linear time whatever the payload contains.
fn substring(text: &str) -> Result<Regex, ApiError> {
    if text.len() > SEARCH_TEXT_BYTES {
        return Err(ApiError::bad_request(format!(
            "the search text is longer than {SEARCH_TEXT_BYTES} bytes; search for a part of it"
        )));
    }
    let escaped: String = text.bytes().map(|byte| format!(r"\x{byte:02x}")).collect();
    RegexBuilder::new(&escaped)
        .unicode(false)
        .case_insensitive(true)
        .build()
        .map_err(|_| ApiError::defect())
}

fn header(text: &str) -> Result<(String, String), ApiError> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(ApiError::bad_request(format!(
            "the header filter '{text}' must have the form NAME=VALUE"
        ))),
    }
}

fn reason(text: &str) -> Result<DeathReason, ApiError> {
    DeathReason::from_name(text).ok_or_else(|| {
        let known = DeathReason::ALL.map(DeathReason::name).join(", ");
        ApiError::bad_request(format!("unknown reason '{text}'; use one of {known}"))
    })
}

fn is_in_properties(text: &Regex, properties: &BasicProperties<'_>) -> bool {
    [
        properties.message_id,
        properties.correlation_id,
        properties.kind,
        properties.reply_to,
        properties.app_id,
        properties.user_id,
    ]
    .into_iter()
    .flatten()
    .any(|value| text.is_match(value.as_bytes()))
}

/// Searches the header values. The broker's own headers are left out, or an order number could match a time of death.
fn is_in_headers(text: &Regex, headers: Table<'_>) -> bool {
    headers
        .iter()
        .flatten()
        .any(|(name, value)| !DEATH_HEADERS.contains(&name) && is_in_value(text, value))
}

/// Recursion is safe, because the broker refuses publishes with deeply nested headers.
fn is_in_value(text: &Regex, value: Value<'_>) -> bool {
    match value {
        Value::Table(table) => table.iter().flatten().any(|(_, it)| is_in_value(text, it)),
        Value::Array(array) => array.iter().flatten().any(|it| is_in_value(text, it)),
        scalar => scalar_text(scalar).is_some_and(|it| text.is_match(&it)),
    }
}

/// Returns a string, number or boolean as somebody would type it.
fn scalar_text(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    let text = match value {
        Value::LongString(bytes) | Value::Binary(bytes) => return Some(bytes.into()),
        Value::Bool(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::Timestamp(seconds) => seconds.to_string(),
        other => other.as_integer()?.to_string(),
    };
    Some(text.into_bytes().into())
}
