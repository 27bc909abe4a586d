//! Conditions on nodes, such as `node.labels.zone in (north, south)` or `node.kernel >= 6.1`.
//!
//! A [`Constraint`] is a key, an operator and a value. It is stored as the text that the user wrote, and
//! [evaluated](Constraint::holds) for each node. [`contradiction`] finds constraints that no node can meet together.

mod compare;
mod contradict;
mod parse;
#[cfg(test)]
mod tests;
mod values;

use std::cmp::Ordering;
use std::fmt;
use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

pub use contradict::contradiction;
pub use parse::BadConstraint;

/// Size limit in bytes for a compiled pattern, and again for its cache. Patterns come from other members, and a few
/// characters can compile to an automaton of many megabytes.
const MAX_PATTERN_BYTES: usize = 256 * 1024;

/// Most levels of nested parentheses in a pattern.
const MAX_PATTERN_DEPTH: u32 = 32;

/// A condition on a node's facts and labels.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Constraint {
    /// One of [`Constraint::FACT_KEYS`], `node.labels.<key>` or `node.devices.<name>`.
    key: String,
    /// The comparison.
    op: ConstraintOp,
    /// The value to compare with; a comma-separated list for `in` and `not in`.
    value: String,
    /// The pattern of `=~` and `!~`, compiled on first use; `None` if it does not compile.
    #[serde(skip)]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pattern: OnceLock<Option<Regex>>,
}

/// Comparison of a [`Constraint`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ConstraintOp {
    /// `==`: equal; an absent label equals nothing.
    Equal,
    /// `!=`: different or absent.
    NotEqual,
    /// `in (a, b)`: equal to one of the values.
    In,
    /// `not in (a, b)`: equal to none of the values, or absent.
    NotIn,
    /// `=~`: contains a match of the pattern.
    Matches,
    /// `!~`: contains no match of the pattern, or is absent.
    MatchesNot,
    /// `<`: a smaller number or an earlier version. The four ordering operators never match an absent or non-numeric
    /// value.
    Less,
    /// `<=`: an equal or smaller number or version.
    AtMost,
    /// `>`: a greater number or a later version.
    Greater,
    /// `>=`: an equal or greater number or version.
    AtLeast,
}

impl Constraint {
    pub const LABEL_PREFIX: &'static str = "node.labels.";

    /// Prefix of the keys that name kinds of devices; the value is the number of such devices.
    pub const DEVICE_PREFIX: &'static str = "node.devices.";

    pub const FACT_KEYS: [&'static str; 10] = [
        "node.id",
        "node.hostname",
        "node.platform.os",
        "node.platform.arch",
        "node.distribution",
        "node.kernel",
        "node.engine",
        "node.cpus",
        "node.memory",
        "node.disk",
    ];

    /// Does not validate the condition; [`Self::fault`] does.
    pub fn new(key: impl Into<String>, op: ConstraintOp, value: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            op,
            value: value.into(),
            pattern: OnceLock::new(),
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn op(&self) -> ConstraintOp {
        self.op
    }

    pub fn value(&self) -> &str {
        &self.value
    }

    /// Whether the constraint selects specific nodes by name or id.
    pub fn names_nodes(&self) -> bool {
        self.is_about_names() && matches!(self.op, ConstraintOp::Equal | ConstraintOp::In)
    }

    /// Whether the key is a node's name or id.
    pub fn is_about_names(&self) -> bool {
        let keys = ["node.id", "node.hostname"];
        keys.iter().any(|key| self.key.eq_ignore_ascii_case(key))
    }

    /// The listed values for `in` and `not in`; the single value for other operators.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        let several = self.op.takes_list();
        let several = several.then(|| self.value.split(',').map(str::trim));
        let one = several.is_none().then_some(self.value.as_str());
        several.into_iter().flatten().chain(one)
    }

    pub fn is_known_key(key: &str) -> bool {
        let named = |prefix| {
            key.strip_prefix(prefix)
                .is_some_and(|name| !name.is_empty())
        };
        Self::FACT_KEYS.contains(&key) || named(Self::LABEL_PREFIX) || named(Self::DEVICE_PREFIX)
    }

    /// `None` if the value is not a valid regular expression.
    fn pattern(&self) -> Option<&Regex> {
        let compiled = self.pattern.get_or_init(|| compile(&self.value).ok());
        compiled.as_ref()
    }

    /// The fields that decide equality and order.
    fn parts(&self) -> (&str, ConstraintOp, &str) {
        (&self.key, self.op, &self.value)
    }
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern)
        .size_limit(MAX_PATTERN_BYTES)
        .dfa_size_limit(MAX_PATTERN_BYTES)
        .nest_limit(MAX_PATTERN_DEPTH)
        .build()
}

impl PartialEq for Constraint {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for Constraint {}

impl PartialOrd for Constraint {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Constraint {
    fn cmp(&self, other: &Self) -> Ordering {
        self.parts().cmp(&other.parts())
    }
}

impl fmt::Debug for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Constraint({self})")
    }
}

impl ConstraintOp {
    fn takes_list(self) -> bool {
        match self {
            Self::In | Self::NotIn => true,
            Self::Equal
            | Self::NotEqual
            | Self::Matches
            | Self::MatchesNot
            | Self::Less
            | Self::AtMost
            | Self::Greater
            | Self::AtLeast => false,
        }
    }
}

impl fmt::Display for ConstraintOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Equal => "==",
            Self::NotEqual => "!=",
            Self::In => "in",
            Self::NotIn => "not in",
            Self::Matches => "=~",
            Self::MatchesNot => "!~",
            Self::Less => "<",
            Self::AtMost => "<=",
            Self::Greater => ">",
            Self::AtLeast => ">=",
        })
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, op, value, .. } = self;
        match op {
            ConstraintOp::In | ConstraintOp::NotIn => write!(f, "{key} {op} ({value})"),
            ConstraintOp::Equal
            | ConstraintOp::NotEqual
            | ConstraintOp::Matches
            | ConstraintOp::MatchesNot
            | ConstraintOp::Less
            | ConstraintOp::AtMost
            | ConstraintOp::Greater
            | ConstraintOp::AtLeast => write!(f, "{key} {op} {value}"),
        }
    }
}
