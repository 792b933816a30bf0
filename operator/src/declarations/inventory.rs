//! The list of all objects that the operator declared in a broker, stored there as global
//! parameters.
//!
//! ```json
//! {"name": "warren_declared_0", "value": {"of": 2, "objects": [{"queue": ["/", "orders"]}, {"user": "app"}]}}
//! ```
//!
//! A broker limits a parameter to 16 KiB, so the list can have several parts. `of` in the first
//! part is their number.

use std::collections::HashSet;

use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::object::BrokerObject;
use super::sync::key;
use crate::broker_api::{Answer, BrokerApi, BrokerError};

/// Limit for the objects of a part, in bytes of JSON. The rest of the parameter has space beside
/// them.
const PART_LENGTH_MAX: usize = 12 << 10;

/// Limit for the number of parts. The largest MessageQueue needs far fewer.
const PARTS_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
struct Part {
    of: usize,
    objects: Vec<BrokerObject>,
}

/// A list of objects in the broker.
pub struct Inventory {
    /// Start of the names of its parameters.
    name: String,
    /// True if an empty list has no parameter. The broker limits their number.
    is_removed_if_empty: bool,
}

impl Inventory {
    /// The list for `spec.auth` and `spec.topology`.
    pub fn of_message_queue() -> Self {
        Self {
            name: "warren_declared".into(),
            is_removed_if_empty: false,
        }
    }

    /// Another list.
    pub fn named(name: String) -> Self {
        Self {
            name,
            is_removed_if_empty: true,
        }
    }

    /// Reads the list. Parts that this release cannot decode are skipped.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn read(&self, api: &BrokerApi) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut objects = Vec::new();
        let mut parts = 1;
        let mut number = 0;
        while number < parts {
            if let Some(part) = read_part(api, &self.path(number)).await? {
                objects.extend(part.objects);
                if number == 0 {
                    parts = part.of.min(PARTS_MAX);
                }
            }
            number += 1;
        }
        Ok(objects)
    }

    /// Adds `objects` before they are created. After an interruption the operator then still knows
    /// that it owns them. Returns the whole list.
    ///
    /// # Errors
    /// The broker does not respond, or rejects a parameter.
    pub async fn extend(
        &self,
        api: &BrokerApi,
        objects: Vec<BrokerObject>,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut owned = self.read(api).await?;
        let mut known: HashSet<String> = owned.iter().map(key).collect();
        let before = owned.len();
        owned.extend(objects.into_iter().filter(|it| known.insert(key(it))));
        if owned.len() > before {
            self.write(api, &owned).await?;
        }
        Ok(owned)
    }

    /// Replaces the list.
    ///
    /// # Errors
    /// The list is too long to be read again, or the broker does not respond or rejects a parameter.
    pub async fn write(
        &self,
        api: &BrokerApi,
        objects: &[BrokerObject],
    ) -> Result<(), BrokerError> {
        let mut parts = parts(objects);
        if parts.len() > PARTS_MAX {
            return Err(BrokerError::Unavailable(format!(
                "the list of declared objects needs {} global parameters, and the limit is {PARTS_MAX}: delete unused objects in the broker",
                parts.len()
            )));
        }
        if objects.is_empty() && self.is_removed_if_empty {
            parts.clear();
        }
        // The first part is written last, because it contains the number of parts.
        for (number, part) in parts.iter().enumerate().rev() {
            let part = Part {
                of: parts.len(),
                objects: part.to_vec(),
            };
            let body = json!({"value": part});
            let answer = api
                .call(Method::PUT, &self.path(number), Some(&body))
                .await?;
            check_success(&answer)?;
        }
        for number in parts.len().. {
            let answer = api.call(Method::DELETE, &self.path(number), None).await?;
            if !answer.status.is_success() {
                break;
            }
        }
        Ok(())
    }

    fn path(&self, number: usize) -> String {
        format!("/api/global-parameters/{}_{number}", self.name)
    }
}

async fn read_part(api: &BrokerApi, path: &str) -> Result<Option<Part>, BrokerError> {
    let answer = api.call(Method::GET, path, None).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    check_success(&answer)?;
    let value = answer.body["value"].clone();
    let Ok(part) = serde_json::from_value::<Part>(value) else {
        return Ok(None);
    };
    // The operator writes no longer parts. The user chooses the broker's image, and it must not
    // fill the operator's memory.
    let length: usize = part.objects.iter().map(length).sum();
    if length > PART_LENGTH_MAX {
        return Ok(None);
    }
    Ok(Some(part))
}

/// Returns whether the object fits into a part. Only a binding with long arguments does not.
pub fn has_room_for(object: &BrokerObject) -> bool {
    length(object) <= PART_LENGTH_MAX
}

/// Size of the object and its separator, in bytes of JSON.
pub fn length(object: &BrokerObject) -> usize {
    serde_json::to_string(object).map_or(0, |text| text.len() + 1)
}

fn check_success(answer: &Answer) -> Result<(), BrokerError> {
    if answer.status.is_success() {
        return Ok(());
    }
    Err(BrokerError::Unavailable(answer.reason()))
}

/// Splits the objects into at least one part. Each part has at most [`PART_LENGTH_MAX`] bytes if
/// all objects fit.
fn parts(objects: &[BrokerObject]) -> Vec<&[BrokerObject]> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut part_length = 0;
    for (index, object) in objects.iter().enumerate() {
        let length = length(object);
        if part_length + length > PART_LENGTH_MAX && index > start {
            parts.push(&objects[start..index]);
            start = index;
            part_length = 0;
        }
        part_length += length;
    }
    parts.push(&objects[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_respect_the_limit_and_contain_all_objects() {
        let queue = |number: usize| BrokerObject::Queue("v".repeat(128), format!("{number:0200}"));
        let all: Vec<BrokerObject> = (0..256).map(queue).collect();
        let parts = parts(&all);
        assert!(parts.len() > 1 && parts.len() < 10, "{}", parts.len());
        assert!(
            parts
                .iter()
                .all(|part| serde_json::to_string(part).unwrap().len() <= PART_LENGTH_MAX + 2)
        );
        assert_eq!(parts.concat(), all);
    }

    #[test]
    fn an_empty_list_has_one_part() {
        assert_eq!(parts(&[]), [&[] as &[BrokerObject]]);
    }
}
