//! Records which objects the operator has declared, so that it only ever deletes its own.
//!
//! A sync calls [`Inventory::extend`] before creating objects and [`Inventory::write`] after deleting them. The list lives in the
//! broker's global parameters:
//!
//! ```json
//! {"name": "warren_declared_0", "value": {"of": 2, "owner": "UID", "objects": [{"user": "app"}], "inherited": [{"queue": ["/",
//! "orders"]}]}}
//! ```
//!
//! Parameters are limited to 16 KiB, so the list is split into parts, counted by `of` in the first. Objects never move between
//! parts, so an interrupted write can't lose one.
//!
//! The list survives a restore, a standby promotion or reuse of a retained volume. The new MessageQueue's declarations may arrive
//! much later, so a missing one doesn't imply deletion. Each part therefore records its MessageQueue's UID in `owner`. Any other
//! MessageQueue *inherits* those objects, and owns one only after declaring it.

use std::collections::HashSet;

use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::object::BrokerObject;
use super::sync::key;
use warren_client::{Answer, BrokerApi, BrokerError};

/// Maximum JSON size of a part's objects, in bytes. Leaves space for the parameter's other fields.
const PART_LENGTH_MAX: usize = 12 << 10;

/// Limit for the number of parts. The largest MessageQueue needs far fewer.
const PARTS_MAX: usize = 64;

/// The objects in an inventory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Records {
    /// Objects that the operator has declared for this MessageQueue.
    pub own: Vec<BrokerObject>,
    /// Objects that were declared only for an earlier MessageQueue. A missing declaration never
    /// deletes them.
    pub inherited: Vec<BrokerObject>,
}

impl Records {
    /// All objects, the own ones first.
    pub fn all(&self) -> impl Iterator<Item = &BrokerObject> {
        self.own.iter().chain(&self.inherited)
    }

    /// Returns whether both lists have the same own and inherited objects, in any order.
    pub(crate) fn has_objects_of(&self, other: &Self) -> bool {
        let keys = |objects: &[BrokerObject]| objects.iter().map(key).collect::<HashSet<_>>();
        keys(&self.own) == keys(&other.own) && keys(&self.inherited) == keys(&other.inherited)
    }

    /// Takes ownership of the inherited objects that are among `declared`.
    pub(crate) fn adopt(&mut self, declared: &[BrokerObject]) {
        let declared: HashSet<String> = declared.iter().map(key).collect();
        for object in std::mem::take(&mut self.inherited) {
            if declared.contains(&key(&object)) {
                self.own.push(object);
            } else {
                self.inherited.push(object);
            }
        }
    }

    /// Adds the objects of a part, for the MessageQueue with the UID `owner`.
    fn add_part(&mut self, part: Part, owner: &str) {
        if part.owner == owner {
            self.own.extend(part.objects);
        } else {
            self.inherited.extend(part.objects);
        }
        self.inherited.extend(part.inherited);
    }

    /// The parts that store the objects for the MessageQueue with the UID `owner`, in place of `stored`.
    fn to_parts(&self, owner: &str, stored: &[Option<Part>]) -> Vec<Part> {
        let own: HashSet<String> = self.own.iter().map(key).collect();
        let groups = self.distribute(stored);
        let mut parts = Vec::new();
        for group in &groups {
            let (objects, inherited) = group
                .iter()
                .cloned()
                .partition(|object| own.contains(&key(object)));
            parts.push(Part {
                of: groups.len(),
                owner: owner.to_owned(),
                objects,
                inherited,
            });
        }
        parts
    }

    /// Splits the objects into at least one group. Those in `stored` keep their place, and others join the first group with room.
    /// Each group has at most [`PART_LENGTH_MAX`] bytes if all objects fit.
    fn distribute(&self, stored: &[Option<Part>]) -> Vec<Vec<BrokerObject>> {
        let mut unplaced: HashSet<String> = self.all().map(key).collect();
        let mut groups = vec![Vec::new(); stored.len().max(1)];
        let mut lengths = vec![0; groups.len()];
        for (number, part) in stored.iter().enumerate() {
            for object in part.iter().flat_map(Part::all) {
                if unplaced.remove(&key(object)) {
                    groups[number].push(object.clone());
                    lengths[number] += length(object);
                }
            }
        }
        for object in self.all() {
            if !unplaced.remove(&key(object)) {
                continue;
            }
            let length = length(object);
            if let Some(number) = lengths.iter().position(|it| it + length <= PART_LENGTH_MAX) {
                groups[number].push(object.clone());
                lengths[number] += length;
            } else {
                groups.push(vec![object.clone()]);
                lengths.push(length);
            }
        }
        let last_used = groups.iter().rposition(|group| !group.is_empty());
        groups.truncate(last_used.unwrap_or(0) + 1);
        groups
    }
}

#[derive(Serialize, Deserialize, PartialEq)]
struct Part {
    of: usize,
    /// UID of the MessageQueue that owns `objects`.
    owner: String,
    objects: Vec<BrokerObject>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    inherited: Vec<BrokerObject>,
}

impl Part {
    fn all(&self) -> impl Iterator<Item = &BrokerObject> {
        self.objects.iter().chain(&self.inherited)
    }
}

/// A list of objects in the broker.
pub struct Inventory {
    /// Prefix of the parameter names.
    name: String,
    /// UID of the MessageQueue that has the broker now.
    owner: String,
    /// Whether to delete the parameters once the list is empty. The broker limits how many there can be.
    is_removed_if_empty: bool,
}

impl Inventory {
    /// The list for `spec.auth` and `spec.topology` of the MessageQueue with the UID `owner`.
    pub(crate) fn of_message_queue(owner: &str) -> Self {
        Self {
            name: "warren_declared".into(),
            owner: owner.to_owned(),
            is_removed_if_empty: false,
        }
    }

    /// Another list of the MessageQueue with the UID `owner`.
    pub fn named(name: String, owner: &str) -> Self {
        Self {
            name,
            owner: owner.to_owned(),
            is_removed_if_empty: true,
        }
    }

    /// Reads the list. Parts that this release cannot decode are skipped.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn read(&self, api: &BrokerApi) -> Result<Records, BrokerError> {
        let mut records = Records::default();
        for part in self.read_parts(api).await?.into_iter().flatten() {
            records.add_part(part, &self.owner);
        }
        Ok(records)
    }

    /// Returns the parts by number. `None`: this part is missing or cannot be decoded.
    async fn read_parts(&self, api: &BrokerApi) -> Result<Vec<Option<Part>>, BrokerError> {
        let first = read_part(api, &self.path(0)).await?;
        let count = first.as_ref().map_or(1, |part| part.of.min(PARTS_MAX));
        let mut parts = vec![first];
        for number in 1..count {
            parts.push(read_part(api, &self.path(number)).await?);
        }
        Ok(parts)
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
    ) -> Result<Records, BrokerError> {
        let mut records = self.read(api).await?;
        let before = records.own.len();
        records.adopt(&objects);
        let mut known: HashSet<String> = records.own.iter().map(key).collect();
        records
            .own
            .extend(objects.into_iter().filter(|it| known.insert(key(it))));
        if records.own.len() > before {
            self.write(api, &records).await?;
        }
        Ok(records)
    }

    /// Replaces the list.
    ///
    /// # Errors
    /// The list is too long to be read again, or the broker does not respond or rejects a parameter.
    pub async fn write(&self, api: &BrokerApi, records: &Records) -> Result<(), BrokerError> {
        let stored = self.read_parts(api).await?;
        let mut parts = records.to_parts(&self.owner, &stored);
        if parts.len() > PARTS_MAX {
            return Err(BrokerError::Unavailable(format!(
                "cannot store the list of declared objects: it needs {} global parameters, but the limit is {PARTS_MAX}. Delete unused \
                 objects in the broker",
                parts.len()
            )));
        }
        if records.all().next().is_none() && self.is_removed_if_empty {
            parts.clear();
        }
        // The first part is written last, because it contains the number of parts.
        for (number, part) in parts.iter().enumerate().rev() {
            if stored.get(number).and_then(Option::as_ref) == Some(part) {
                continue;
            }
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
    // We never write a part this large. The broker image is user-supplied, so don't let it exhaust our memory.
    let length: usize = part.all().map(length).sum();
    if length > PART_LENGTH_MAX {
        return Ok(None);
    }
    Ok(Some(part))
}

/// Returns whether the object fits into a part. Only a binding with long arguments does not.
pub(crate) fn has_room_for(object: &BrokerObject) -> bool {
    length(object) <= PART_LENGTH_MAX
}

/// Size of the object and its separator, in bytes of JSON.
pub(crate) fn length(object: &BrokerObject) -> usize {
    serde_json::to_string(object).map_or(0, |text| text.len() + 1)
}

fn check_success(answer: &Answer) -> Result<(), BrokerError> {
    if answer.status.is_success() {
        return Ok(());
    }
    Err(BrokerError::Unavailable(answer.reason()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(numbers: std::ops::Range<usize>) -> Records {
        let queue = |number| BrokerObject::Queue("v".repeat(128), format!("{number:0200}"));
        Records {
            own: numbers.map(queue).collect(),
            inherited: Vec::new(),
        }
    }

    #[test]
    fn interrupted_write_loses_no_object() {
        let old = || queues(0..256).to_parts("first", &[]);
        let stored: Vec<_> = old().into_iter().map(Some).collect();
        // The new list fills the room of the deleted objects, so it has as many parts.
        let new = || queues(50..300).to_parts("first", &stored);
        assert_eq!(new().len(), stored.len());
        for unwritten in 0..=stored.len() {
            let mut mixed = old();
            mixed.truncate(unwritten);
            mixed.extend(new().into_iter().skip(unwritten));
            let found = read(mixed, "first").own;
            assert!(
                queues(50..256).all().all(|it| found.contains(it)),
                "{unwritten}"
            );
        }
    }

    #[test]
    fn parts_respect_the_limit_and_contain_all_objects() {
        let all = queues(0..256);
        let parts = all.distribute(&[]);
        assert!(parts.len() > 1 && parts.len() < 10, "{}", parts.len());
        assert!(
            parts
                .iter()
                .all(|part| serde_json::to_string(part).unwrap().len() <= PART_LENGTH_MAX + 2)
        );
        assert_eq!(parts.concat(), all.own);
    }

    fn user(name: &str) -> BrokerObject {
        BrokerObject::User(name.into())
    }

    fn read(parts: Vec<Part>, owner: &str) -> Records {
        let mut records = Records::default();
        for part in parts {
            records.add_part(part, owner);
        }
        records
    }

    #[test]
    fn another_message_queue_inherits_all_objects() {
        let records = Records {
            own: vec![user("a")],
            inherited: vec![user("b")],
        };
        assert_eq!(read(records.to_parts("first", &[]), "first"), records);
        let other = read(records.to_parts("first", &[]), "second");
        assert_eq!(other.own, []);
        assert_eq!(other.inherited, [user("a"), user("b")]);
    }

    #[test]
    fn objects_of_another_owner_are_inherited_until_they_are_declared() {
        let part = json!({"of": 1, "owner": "earlier", "objects": [{"user": "a"}, {"user": "b"}]});
        let mut records = read(vec![serde_json::from_value(part).unwrap()], "first");
        assert_eq!(records.own, []);
        records.adopt(&[user("b"), user("c")]);
        assert_eq!(records.own, [user("b")]);
        assert_eq!(records.inherited, [user("a")]);
    }

    #[test]
    fn an_empty_list_has_one_part() {
        assert_eq!(Records::default().to_parts("first", &[]).len(), 1);
    }
}
