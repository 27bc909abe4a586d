//! Log search patterns and log forwarding targets.

use std::collections::BTreeMap;

use regex::bytes::{Regex, RegexBuilder};

use super::ItemKey;

/// Names and labels of log forwarding targets in desired state. Targets are stored as secrets, so that credentials in
/// an address are encrypted and the operators of a namespace can have their own targets.
#[derive(Debug, Clone, Copy)]
pub struct LogTarget;

impl LogTarget {
    /// Prefix of a target's secret name.
    pub const PREFIX: &str = "logs.";

    /// The namespace of targets that get the logs of all services. Operators of single namespaces cannot write to it.
    pub const EVERYTHING: &str = "dunlin-logs";

    /// The label with the target's address, without credentials.
    pub const SHOWN: &str = "address";

    /// The target's name as the user gave it; `None` if the secret's name lacks the prefix.
    pub fn name(secret: &ItemKey) -> Option<&str> {
        secret.name().strip_prefix(Self::PREFIX)
    }

    /// Whether the secret is a target, which every member may open. Among an application's secrets, a name does not
    /// make one: its writer has to declare it with the label [`Self::SHOWN`], as `dunlin ship add` does.
    pub fn is(secret: &ItemKey, labels: &BTreeMap<String, String>) -> bool {
        let is_declared =
            secret.namespace() == Self::EVERYTHING || labels.contains_key(Self::SHOWN);
        is_declared && Self::name(secret).is_some()
    }

    /// Whether the target gets the logs of services in `namespace`.
    pub fn takes(secret: &ItemKey, namespace: &str) -> bool {
        [
            Self::EVERYTHING,
            namespace,
            crate::template_namespace(namespace),
        ]
        .contains(&secret.namespace())
    }
}

/// A regular expression for searching log lines.
#[derive(Debug, Clone)]
pub struct LogPattern {
    pattern: Regex,
    /// Whether searching a block of many lines finds every match that searching line by line would.
    spans: bool,
    /// Whether every match is unchanged by JSON escaping.
    is_plain: bool,
}

impl LogPattern {
    /// `None` if the expression is invalid or would take too much memory on every node.
    pub fn new(text: &str) -> Option<Self> {
        /// Size limits in bytes for the text and for the compiled expression.
        const MAX_TEXT: usize = 1_024;
        const MAX_COMPILED: usize = 1024 * 1024;
        if text.len() > MAX_TEXT {
            return None;
        }
        let pattern = RegexBuilder::new(text).size_limit(MAX_COMPILED).build();
        // Anchors and word boundaries match differently in a block of several lines.
        let looks_around = ["^", "$", r"\b", r"\B", r"\A", r"\z", r"\<", r"\>"];
        let words = text.strip_prefix("(?i)").unwrap_or(text);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || " _-/:,=@".contains(c);
        Some(Self {
            pattern: pattern.ok()?,
            spans: !looks_around.iter().any(|sign| text.contains(sign)),
            is_plain: words.chars().all(is_plain),
        })
    }

    pub fn is_match(&self, line: &[u8]) -> bool {
        self.pattern.is_match(line)
    }

    /// An offset in `lines` before which no line matches; `None` if no line matches.
    pub fn first(&self, lines: &[u8]) -> Option<usize> {
        match self.spans {
            true => self.pattern.find(lines).map(|found| found.start()),
            false => Some(0),
        }
    }

    /// Whether the pattern may match one of these lines, which are encoded as strings in JSON objects.
    pub fn may_match_json(&self, lines: &[u8]) -> bool {
        !self.is_plain || self.pattern.is_match(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_be_in_one_line_is_looked_for_in_many() {
        let first = |text: &str| LogPattern::new(text).unwrap().first(b"one\ntwo\nthree");
        assert_eq!(first("t"), Some(4));
        assert_eq!(first("four"), None);
        assert_eq!(first("^three"), Some(0));
        assert_eq!(first(r"three\b"), Some(0));
        let json = br#"{"log":"\"two\"\n"}"#;
        let may_match = |text: &str| LogPattern::new(text).unwrap().may_match_json(json);
        assert!(may_match("(?i)TWO") && may_match("\"two\"") && may_match("^.two"));
        assert!(!may_match("three"));
        assert!(LogPattern::new("(").is_none());
        assert!(LogPattern::new(&"x".repeat(2_000)).is_none());
        assert!(LogPattern::new(r"(?i)\w+ ERROR \d{3}").is_some());
    }
}
