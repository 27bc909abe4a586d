//! Compiled regular expressions of a route's conditions.

use regex::Regex;

use super::{HttpCondition, http_regex};

/// Patterns that a request's host name and path must match, or must not match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HttpPatterns {
    host: Vec<Pattern>,
    path: Vec<Pattern>,
}

#[derive(Debug, Clone)]
struct Pattern {
    regex: Regex,
    not: bool,
}

impl HttpPatterns {
    /// `None` if an expression does not compile, for example one that only a later release supports.
    pub fn of(when: &[HttpCondition]) -> Option<Self> {
        let mut patterns = Self::default();
        for condition in when {
            let (list, value, not) = match condition {
                HttpCondition::HostMatches { value, not } => (&mut patterns.host, value, *not),
                HttpCondition::PathMatches { value, not } => (&mut patterns.path, value, *not),
                _ => continue,
            };
            let regex = http_regex(value)?;
            list.push(Pattern { regex, not });
        }
        Some(patterns)
    }

    pub fn fit_host(&self, host: &str) -> bool {
        self.host.iter().all(|pattern| pattern.fits(host))
    }

    pub fn fit_path(&self, path: &str) -> bool {
        self.path.iter().all(|pattern| pattern.fits(path))
    }
}

impl Pattern {
    fn fits(&self, text: &str) -> bool {
        self.regex.is_match(text) != self.not
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        (self.regex.as_str(), self.not) == (other.regex.as_str(), other.not)
    }
}

impl Eq for Pattern {}
