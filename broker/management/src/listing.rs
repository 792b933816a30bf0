//! Sorting, pagination and column selection, using RabbitMQ's query parameters.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde_json::{Map, Value as Json};
use warren_topology::Pattern;

use crate::limits::{COLUMNS, PAGE_ITEMS};
use crate::query::Query;
use crate::response::ApiError;

/// The default number of items on a page.
const PAGE_SIZE: usize = 100;

/// How a query wants a list sorted and paginated.
#[derive(Debug)]
pub(crate) struct Listing<'q> {
    /// The field to sort by. Dots separate the names of nested fields.
    sort: Option<&'q str>,
    reverse: bool,
    page: Option<Page>,
}

/// The requested page and name filter.
#[derive(Debug)]
pub(crate) struct Page {
    /// The page number, from 1.
    number: usize,
    size: usize,
    filter: Filter,
    /// The fields to match the filter against.
    filter_fields: Vec<String>,
}

/// Filters items by name.
#[derive(Debug)]
enum Filter {
    /// Case-insensitive substring match. The needle is stored in lower case.
    Contains(String),
    Matches(Pattern),
}

impl<'q> Listing<'q> {
    /// Reads `sort` and `sort_reverse`.
    pub(crate) fn whole(query: &'q Query) -> Self {
        Self {
            sort: query.get("sort").filter(|key| !key.is_empty()),
            reverse: query.flag("sort_reverse"),
            page: None,
        }
    }

    /// Reads `sort`, `sort_reverse`, `page`, `page_size`, `name` and `use_regex`.
    pub(crate) fn of(query: &'q Query) -> Result<Self, ApiError> {
        let page = query
            .get("page")
            .map(|number| Page::of(number, query))
            .transpose()?;
        Ok(Self {
            page,
            ..Self::whole(query)
        })
    }

    /// Returns the sort field, or `None` when sorting by name.
    pub(crate) fn sorts_by(&self) -> Option<&'q str> {
        self.sort.filter(|key| *key != "name")
    }

    /// Filters, sorts and paginates `items`, which must already be sorted by name.
    pub(crate) fn apply(&self, mut items: Vec<Json>) -> Result<Json, ApiError> {
        let total = items.len();
        if let Some(page) = &self.page {
            items.retain(|item| {
                page.filter_fields.iter().any(|key| {
                    page.takes(field(item, key).and_then(Json::as_str).unwrap_or_default())
                })
            });
        }
        if let Some(key) = self.sort {
            items.sort_by(|one, other| compare(field(one, key), field(other, key)));
        }
        if self.reverse {
            items.reverse();
        }
        match &self.page {
            None => Ok(Json::Array(items)),
            Some(page) => {
                let (items, mut answer) = page.cut(items, total)?;
                answer.insert("items".to_owned(), Json::Array(items));
                Ok(Json::Object(answer))
            }
        }
    }
}

impl Page {
    /// Reads `page_size`, `name`, `name_fields` and `use_regex`. `number`: the page number, from 1.
    pub(crate) fn of(number: &str, query: &Query) -> Result<Self, ApiError> {
        let size = query.get("page_size").unwrap_or_default();
        let integers = (
            number.parse(),
            if size.is_empty() {
                Ok(PAGE_SIZE)
            } else {
                size.parse()
            },
        );
        let (Ok(number), Ok(size)) = integers else {
            return Err(ApiError::bad_request(
                "Pagination parameters are invalid: page and page_size must be integers",
            ));
        };
        if number == 0 || !(1..=PAGE_ITEMS).contains(&size) {
            let text = format!(
                "Invalid pagination parameters: page number {number}, page size {size}; pages start at 1 and hold at \
                 most {PAGE_ITEMS} items"
            );
            return Err(ApiError::new(
                axum::http::StatusCode::BAD_REQUEST,
                "invalid_pagination_parameters",
                text,
            ));
        }
        let name = query.get("name").unwrap_or_default();
        let filter = if query.flag("use_regex") {
            let pattern = Pattern::of_policy(name);
            Filter::Matches(pattern.map_err(|error| {
                ApiError::bad_request(format!("name is not a valid pattern: {error}"))
            })?)
        } else {
            Filter::Contains(name.to_lowercase())
        };
        let fields = query.get("name_fields").unwrap_or("name");
        let Columns(fields) = Columns::parse(fields)?;
        Ok(Self {
            number,
            size,
            filter,
            filter_fields: fields.into_iter().map(|field| field.name).collect(),
        })
    }

    /// Returns whether `name` passes the filter.
    pub(crate) fn takes(&self, name: &str) -> bool {
        self.filter.takes(name)
    }

    /// Returns the number of items on this page and those before it.
    pub(crate) fn end(&self) -> usize {
        self.number.saturating_mul(self.size)
    }

    /// Returns this page's items and the pagination counts. `total` is the item count before filtering.
    pub(crate) fn cut<T>(
        &self,
        items: Vec<T>,
        total: usize,
    ) -> Result<(Vec<T>, Map<String, Json>), ApiError> {
        let filtered = items.len();
        let pages = items.len().div_ceil(self.size);
        if self.number > pages.max(1) {
            let reason = format!(
                "page out of range, page: {} page size: {}, len: {filtered}",
                self.number, self.size
            );
            return Err(ApiError::new(
                axum::http::StatusCode::BAD_REQUEST,
                "page_out_of_range",
                reason,
            ));
        }
        let items: Vec<_> = items
            .into_iter()
            .skip((self.number - 1) * self.size)
            .take(self.size)
            .collect();
        let counts = [
            ("filtered_count", filtered),
            ("item_count", items.len()),
            ("page", self.number),
            ("page_count", pages),
            ("page_size", self.size),
            ("total_count", total),
        ]
        .map(|(name, count)| (name.to_owned(), count.into()));
        Ok((items, Map::from_iter(counts)))
    }
}

impl Filter {
    fn takes(&self, name: &str) -> bool {
        match self {
            Self::Contains(part) => part.is_empty() || name.to_lowercase().contains(part.as_str()),
            Self::Matches(pattern) => pattern.matches(name),
        }
    }
}

/// Returns a field. Dots separate the names of nested fields.
pub(crate) fn field<'j>(item: &'j Json, key: &str) -> Option<&'j Json> {
    match item.get(key) {
        Some(value) => Some(value),
        None => key
            .split('.')
            .try_fold(item, |object, name| object.get(name)),
    }
}

/// Orders missing values first, then booleans, numbers and strings.
fn compare(one: Option<&Json>, other: Option<&Json>) -> Ordering {
    match (one, other) {
        (Some(Json::Number(one)), Some(Json::Number(other))) => one
            .as_f64()
            .unwrap_or_default()
            .total_cmp(&other.as_f64().unwrap_or_default()),
        (Some(Json::String(one)), Some(Json::String(other))) => one.cmp(other),
        (Some(Json::Bool(one)), Some(Json::Bool(other))) => one.cmp(other),
        _ => rank(one).cmp(&rank(other)),
    }
}

fn rank(value: Option<&Json>) -> u8 {
    match value {
        None | Some(Json::Null) => 0,
        Some(Json::Bool(_)) => 1,
        Some(Json::Number(_)) => 2,
        Some(Json::String(_)) => 3,
        Some(Json::Array(_) | Json::Object(_)) => 4,
    }
}

/// The fields selected by the `columns` parameter.
#[derive(Debug)]
pub(crate) struct Columns(Vec<Column>);

#[derive(Debug)]
struct Column {
    name: String,
    /// The names of the enclosing objects, then the name of the field.
    path: Vec<String>,
}

impl Columns {
    /// Parses a comma-separated list of fields, with dots for nesting.
    ///
    /// # Errors
    /// 400 if there are more than [`COLUMNS`].
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        let names: BTreeSet<_> = text.split(',').map(str::trim).collect();
        if names.len() > COLUMNS {
            return Err(ApiError::bad_request(format!(
                "too many columns: {} requested, but the limit is {COLUMNS}",
                names.len()
            )));
        }
        Ok(Self(names.into_iter().map(Column::new).collect()))
    }

    /// Returns the columns with these names.
    pub(crate) fn of_names(names: &[&str]) -> Self {
        Self(names.iter().map(|name| Column::new(name)).collect())
    }

    /// Keeps only these fields in a response, whether it is an object, a list or a page.
    pub(crate) fn of_answer(&self, answer: Json) -> Json {
        match answer {
            Json::Array(items) => items.iter().map(|item| self.of(item)).collect(),
            Json::Object(mut page)
                if page.contains_key("items") && page.contains_key("page_count") =>
            {
                if let Some(Json::Array(items)) = page.get_mut("items") {
                    items.iter_mut().for_each(|item| *item = self.of(item));
                }
                Json::Object(page)
            }
            item @ Json::Object(_) => self.of(&item),
            other => other,
        }
    }

    /// Keeps only these fields of an object.
    pub(crate) fn of(&self, item: &Json) -> Json {
        let mut out = Map::new();
        for Column { name, path } in &self.0 {
            if let Some(value) = item.get(name) {
                out.insert(name.clone(), value.clone());
            } else if let Some(value) = path.iter().try_fold(item, |object, name| object.get(name))
            {
                put(&mut out, path, value);
            }
        }
        Json::Object(out)
    }
}

/// Sets a nested field, creating parent objects as needed.
fn put(out: &mut Map<String, Json>, path: &[String], value: &Json) {
    match path {
        [] => {}
        [name] => {
            out.insert(name.clone(), value.clone());
        }
        [name, rest @ ..] => {
            let next = out
                .entry(name.clone())
                .or_insert_with(|| Json::Object(Map::new()));
            if let Json::Object(next) = next {
                put(next, rest, value);
            }
        }
    }
}

impl Column {
    fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            path: name.split('.').map(str::to_owned).collect(),
        }
    }
}
