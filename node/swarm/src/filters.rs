//! The parameter `filters` of lists, events and prunes.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use serde_json::Value;

use crate::json::{Json, read_time};
use crate::{Outcome, invalid};

/// Limits for the patterns of one request, each of which is compiled.
const MAX_PATTERNS: usize = 256;
const MAX_PATTERN_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, Default)]
pub struct Filters {
    values: BTreeMap<String, Vec<String>>,
    names: Vec<Regex>,
}

impl Filters {
    pub fn read(text: &str) -> Outcome<Self> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let all: Option<BTreeMap<String, Value>> = serde_json::from_str(text)
            .map_err(|error| invalid(format!("invalid filter: {error}")))?;
        let mut filters = Self::default();
        for (name, values) in all.into_iter().flatten() {
            let values = match values {
                Value::Object(set) => set.into_iter().map(|(value, _)| value).collect(),
                Value::Array(_) => values.texts(),
                _ => return Err(invalid(format!("invalid filter '{name}'"))),
            };
            filters.values.insert(name, values);
        }
        let compile = |name: &String| {
            RegexBuilder::new(name)
                .size_limit(MAX_PATTERN_BYTES)
                .build()
                .ok()
        };
        filters.names = filters
            .get("name")
            .iter()
            .take(MAX_PATTERNS)
            .filter_map(compile)
            .collect();
        Ok(filters)
    }

    pub fn allow(&self, known: &[&str]) -> Outcome<()> {
        match self
            .values
            .keys()
            .find(|name| !known.contains(&name.as_str()))
        {
            Some(name) => Err(invalid(format!("invalid filter '{name}'"))),
            None => Ok(()),
        }
    }

    pub fn get(&self, name: &str) -> &[String] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether the filter is absent, or one of its values matches.
    pub fn any(&self, name: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.get(name).is_empty() || self.get(name).iter().any(|value| matches(value))
    }

    pub fn is(&self, name: &str, value: &str) -> bool {
        self.any(name, |wanted| wanted == value)
    }

    pub fn flag(&self, name: &str) -> Option<bool> {
        self.get(name)
            .first()
            .map(|value| value == "true" || value == "1")
    }

    pub(crate) fn begins(&self, name: &str, value: &str) -> bool {
        self.any(name, |wanted| value.starts_with(wanted))
    }

    /// An engine takes `name` for a pattern, and Swarm for a prefix.
    pub(crate) fn finds(&self, name: &str) -> bool {
        self.is("name", name) || self.names.iter().any(|pattern| pattern.is_match(name))
    }

    /// Whether all `KEY` and `KEY=VALUE` of the filter are among the labels.
    pub(crate) fn labels(&self, name: &str, labels: &Value) -> bool {
        self.get(name)
            .iter()
            .all(|wanted| match wanted.split_once('=') {
                Some((key, value)) => labels[key] == value,
                None => !labels[wanted].is_null(),
            })
    }

    /// Whether a prune may remove an entry of an engine's list.
    pub fn prunes(&self, entry: &Value, now: u64) -> Outcome<bool> {
        let (labels, created) = (&entry["Labels"], &entry["Created"]);
        let created = read_time(created.text()).unwrap_or(created.number().saturating_mul(1_000));
        for text in self.get("until") {
            let ago = || Some(now.saturating_sub(dunlin_compose::units::duration_ms(text).ok()?));
            let until = read_time(text)
                .or_else(ago)
                .ok_or_else(|| invalid(format!("invalid filter 'until={text}'")))?;
            if created > until {
                return Ok(false);
            }
        }
        Ok(self.labels("label", labels)
            && (self.get("label!").is_empty() || !self.labels("label!", labels)))
    }
}
