//! Docker's JSON is edited as values, so that fields of newer engines survive.

use std::collections::BTreeMap;

use chrono::{DateTime, SecondsFormat};
use dunlin_state::model::human::utc;
use serde_json::{Map, Value};

pub(crate) const NANOS_PER_MS: u64 = 1_000_000;

/// Reads values as Go does: an absent one is zero.
pub trait Json {
    fn text(&self) -> &str;
    fn number(&self) -> u64;
    fn items(&self) -> &[Value];
    fn texts(&self) -> Vec<String>;
    fn pairs(&self) -> BTreeMap<String, String>;
    /// Whether the value is zero, or has only fields that are.
    fn is_blank(&self) -> bool;
    /// Sets a field. Unlike indexing, it does not panic if a client has sent another type on the way.
    fn set(&mut self, path: &[&str], value: impl Into<Value>);
}

impl Json for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn number(&self) -> u64 {
        self.as_u64().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    fn texts(&self) -> Vec<String> {
        self.items()
            .iter()
            .map(|item| item.text().to_owned())
            .collect()
    }

    fn pairs(&self) -> BTreeMap<String, String> {
        let fields = self.as_object().into_iter().flatten();
        fields
            .map(|(name, value)| (name.clone(), value.text().to_owned()))
            .collect()
    }

    fn is_blank(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(flag) => !flag,
            Self::Number(number) => number.as_f64() == Some(0.0),
            Self::String(text) => text.is_empty(),
            Self::Array(items) => items.is_empty(),
            Self::Object(fields) => fields.values().all(Self::is_blank),
        }
    }

    fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        let mut place = self;
        for name in path {
            if !place.is_object() {
                *place = Map::new().into();
            }
            place = &mut place[*name];
        }
        *place = value.into();
    }
}

/// Milliseconds since the Unix epoch, in Docker's form.
pub fn time(millis: u64) -> String {
    utc(millis).to_rfc3339_opts(SecondsFormat::Nanos, true)
}

/// Reads a time such as `1700000000.25` or `2026-01-31T12:00:00Z` as milliseconds since the Unix epoch.
pub fn read_time(text: &str) -> Option<u64> {
    if let Ok(seconds) = text.parse::<f64>() {
        return Some((seconds * 1e3) as u64);
    }
    let mut whole = ["", "Z", "T00:00:00Z"]
        .iter()
        .map(|rest| format!("{text}{rest}"));
    let at = whole.find_map(|whole| DateTime::parse_from_rfc3339(&whole).ok())?;
    at.timestamp_millis().try_into().ok()
}

/// An id in Swarm's form.
pub fn id_of(seed: impl AsRef<[u8]>) -> String {
    let hash = blake3::hash(seed.as_ref());
    data_encoding::BASE32_NOPAD.encode(&hash.as_bytes()[..16])[..25].to_ascii_lowercase()
}

/// A version for an object that has no counter. JavaScript reads it exactly.
pub(crate) fn index_of(seed: &str) -> u64 {
    let hash = blake3::hash(seed.as_bytes());
    hash.as_bytes()[..4]
        .iter()
        .fold(1, |index, byte| index << 8 | u64::from(*byte))
}

/// The merge patch (RFC 7386) that turns `from` into `to`.
pub(crate) fn difference(from: &Value, to: &Value) -> Value {
    let (Some(old), Some(new)) = (from.as_object(), to.as_object()) else {
        return to.clone();
    };
    let changed = old
        .keys()
        .chain(new.keys())
        .filter(|name| from[name] != to[name]);
    changed
        .map(|name| (name, difference(&from[name], &to[name])))
        .collect()
}

pub(crate) fn patch(value: &mut Value, changes: Value) {
    match (value, changes) {
        (Value::Object(fields), Value::Object(changes)) => {
            for (name, change) in changes {
                match change {
                    Value::Null => drop(fields.remove(&name)),
                    change => patch(fields.entry(name).or_insert(Value::Null), change),
                }
            }
        }
        (value, changes) => *value = changes,
    }
}

/// Adds the fields that a value lacks.
pub(crate) fn complete(value: &mut Value, mut defaults: Value) {
    if !value.is_null() {
        patch(&mut defaults, value.take());
    }
    *value = defaults;
}
