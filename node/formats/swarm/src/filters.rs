//! The parameter `filters` of lists, events and prunes.

use std::collections::BTreeMap;

use regex::{RegexBuilder, RegexSet, RegexSetBuilder};
use serde_json::Value;

use crate::json::{Json, read_time};
use crate::{Outcome, invalid};

/// Limit for the compiled patterns of one request together, and for the cache of their searches.
const MAX_PATTERN_BYTES: usize = 1 << 20;

/// Limit for their text: some hundred names.
const MAX_TEXT_BYTES: usize = 8 << 10;

#[derive(Debug, Clone, Default)]
pub struct Filters {
    values: BTreeMap<String, Vec<String>>,
    names: RegexSet,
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
        // A name that is no pattern still matches itself.
        let is_pattern = |name: &&String| {
            !matches!(
                RegexBuilder::new(name).size_limit(0).build(),
                Err(regex::Error::Syntax(_))
            )
        };
        let names = filters.get("name");
        let too_large = || {
            invalid("the patterns of the filter 'name' are too large; use fewer or simpler ones")
        };
        if names.iter().map(|name| name.len() + 1).sum::<usize>() > MAX_TEXT_BYTES {
            return Err(too_large());
        }
        let mut patterns = RegexSetBuilder::new(names.iter().filter(is_pattern));
        filters.names = patterns
            .size_limit(MAX_PATTERN_BYTES)
            .dfa_size_limit(MAX_PATTERN_BYTES)
            .build()
            .map_err(|_large| too_large())?;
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
        self.is("name", name) || self.names.is_match(name)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_share_one_limit() {
        let read = |prefix: &str| {
            Filters::read(&serde_json::json!({"name": Vec::from_iter((0..256).map(|n| format!("{prefix}{n}")))}).to_string())
        };
        assert!(
            read("^/?project_service-").is_ok_and(
                |filters| filters.finds("project_service-255") && !filters.finds("other")
            )
        );
        assert!(read("(").is_ok_and(|filters| filters.finds("(7")));
        assert!(read("a{5000}").is_err());
    }
}
