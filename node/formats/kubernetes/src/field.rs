//! Typed access to a manifest. A value of the wrong type is reported, and then counts as absent.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dunlin_compose::Position;
use dunlin_compose::yaml::{Documents, Node, Value};

/// The faults of a project, and the fields that the readers have looked at.
pub(crate) struct Findings {
    pub(crate) documents: RefCell<Documents>,
    /// Whether a later deploy may bring the objects that these refer to.
    pub(crate) is_partial: bool,
    /// Whether all objects come from earlier deploys, as when one is deleted.
    pub(crate) is_stored_only: bool,
    /// See [`dunlin_compose::Files::has_command_line`].
    pub(crate) has_command_line: bool,
    read: RefCell<BTreeSet<Position>>,
    warned: RefCell<BTreeSet<String>>,
}

impl Findings {
    pub(crate) fn new(documents: Documents) -> Self {
        Self {
            documents: documents.into(),
            is_partial: false,
            is_stored_only: false,
            has_command_line: true,
            read: RefCell::default(),
            warned: RefCell::default(),
        }
    }

    /// Chooses between a hint that names a command or flag, and one for the panel and repositories.
    pub(crate) fn hint<T>(&self, with_command: T, without: T) -> T {
        if self.has_command_line {
            with_command
        } else {
            without
        }
    }

    /// Reports a fault of the project as a whole.
    pub(crate) fn refuse(&self, message: String, hint: &str) {
        self.documents
            .borrow_mut()
            .error(Position::default(), "", message, hint);
    }
}

/// A value, or the place of one that is absent.
#[derive(Clone)]
pub(crate) struct Field<'a> {
    pub(crate) findings: &'a Findings,
    pub(crate) node: Option<&'a Node>,
    /// That of the key, or of the nearest parent that exists.
    at: Position,
    pub(crate) path: String,
}

impl<'a> Field<'a> {
    pub(crate) fn root(findings: &'a Findings, node: &'a Node) -> Self {
        Self {
            findings,
            node: Some(node),
            at: node.at,
            path: String::new(),
        }
    }

    fn child(&self, node: Option<&'a Node>, at: Position, step: impl Display) -> Self {
        let node = node.filter(|node| !matches!(node.value, Value::Null));
        Self {
            findings: self.findings,
            node,
            at,
            path: format!("{}{step}", self.path),
        }
    }

    fn value(&self) -> &'a Value {
        self.node.map_or(&Value::Null, |node| &node.value)
    }

    fn key(&self) -> &str {
        self.path
            .rsplit('.')
            .next()
            .filter(|key| !key.is_empty())
            .unwrap_or("a manifest")
    }

    pub(crate) fn refuse(&self, message: impl Display, hint: &str) {
        self.findings
            .documents
            .borrow_mut()
            .error(self.at, &self.path, message.to_string(), hint);
    }

    pub(crate) fn documents(&self) -> RefMut<'a, Documents> {
        self.findings.documents.borrow_mut()
    }

    /// Reads a mapping, which may be written as a text in YAML. Faults in such a text are shown with its own lines.
    pub(crate) fn with_mapping<T>(&self, read: impl FnOnce(&Field<'_>) -> T) -> Option<T> {
        let documents = match self.value() {
            Value::Map(_) => return Some(read(self)),
            Value::Text(text) => self.documents().add(&self.path, text),
            _ => Vec::new(),
        };
        match &documents[..] {
            [node] if matches!(node.value, Value::Map(_)) => Some(read(&Field {
                path: self.path.clone(),
                ..Field::root(self.findings, node)
            })),
            _ => self.expected("a mapping of keys in YAML"),
        }
    }

    pub(crate) fn is_stored_only(&self) -> bool {
        self.findings.is_stored_only
    }

    /// Reports a reference to an object that does not exist.
    pub(crate) fn lacks(&self, message: impl Display, hint: &str) {
        match self.findings.is_partial {
            true => self.warn(format!("{message}, so this has no effect yet")),
            false => self.refuse(message, hint),
        }
    }

    /// Each text is shown once, at its first place.
    pub(crate) fn warn(&self, text: impl Display) {
        if self.findings.warned.borrow_mut().insert(text.to_string()) {
            self.findings
                .documents
                .borrow_mut()
                .warn(self.at, &self.path, text.to_string());
        }
    }

    fn expected<T: Default>(&self, what: &str) -> T {
        if self.exists() {
            self.refuse(format!("{} must be {what}", self.key()), "");
        }
        T::default()
    }

    pub(crate) fn exists(&self) -> bool {
        self.node.is_some()
    }

    pub(crate) fn given(self) -> Option<Self> {
        self.exists().then_some(self)
    }

    pub(crate) fn or(self, other: Self) -> Self {
        self.given().unwrap_or(other)
    }

    pub(crate) fn required(self) -> Self {
        if !self.exists() || matches!(self.value(), Value::Text(text) if text.is_empty()) {
            self.refuse(
                format!("{} is missing", self.path.trim_start_matches('.')),
                "",
            );
        }
        self
    }

    pub(crate) fn was_read(&self) -> bool {
        self.findings.read.borrow().contains(&self.at)
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self.value(), Value::List(_))
    }

    /// Whether the value says the same as its absence.
    pub(crate) fn is_empty(&self) -> bool {
        match self.value() {
            Value::Null | Value::Faulty => true,
            Value::Text(text) => matches!(text.as_str(), "" | "false" | "0"),
            Value::List(items) => items.is_empty(),
            Value::Map(_) => self.pairs().iter().all(|(_, field)| field.is_empty()),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Self {
        let pair = match self.value() {
            Value::Map(pairs) => pairs.iter().find(|pair| *pair.key == *key),
            _ => self.expected("a mapping"),
        };
        self.findings
            .read
            .borrow_mut()
            .extend(pair.map(|pair| pair.at));
        self.child(
            pair.map(|pair| &*pair.value),
            pair.map_or(self.at, |pair| pair.at),
            format_args!(".{key}"),
        )
    }

    /// Follows keys that are separated by dots.
    pub(crate) fn at(&self, path: &str) -> Self {
        path.split('.')
            .fold(self.clone(), |field, key| field.get(key))
    }

    pub(crate) fn pairs(&self) -> Vec<(&'a str, Self)> {
        let Value::Map(pairs) = self.value() else {
            return self.expected("a mapping");
        };
        pairs
            .iter()
            .map(|pair| {
                (
                    &*pair.key,
                    self.child(
                        Some(&pair.value),
                        pair.at,
                        format_args!(".{:.64}", pair.key),
                    ),
                )
            })
            .collect()
    }

    pub(crate) fn list(&self) -> Vec<Self> {
        let Value::List(items) = self.value() else {
            return self.expected("a list");
        };
        items
            .iter()
            .enumerate()
            .map(|(index, item)| self.child(Some(item), item.at, format_args!("[{index}]")))
            .collect()
    }

    /// Empty when absent.
    pub(crate) fn str(&self) -> &'a str {
        match self.value() {
            Value::Text(text) => text,
            _ => self.expected("a single value"),
        }
    }

    pub(crate) fn text(&self) -> Option<String> {
        Some(self.str().to_owned()).filter(|text| !text.is_empty())
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.list()
            .iter()
            .map(|item| item.str().to_owned())
            .collect()
    }

    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        self.pairs()
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.str().to_owned()))
            .collect()
    }

    pub(crate) fn parsed<T>(&self, what: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        parse(&self.text()?).or_else(|| self.expected(what))
    }

    pub(crate) fn flag(&self) -> Option<bool> {
        self.parsed("true or false", |text| {
            match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "y" | "on" => Some(true),
                "false" | "no" | "n" | "off" => Some(false),
                _ => None,
            }
        })
    }

    pub(crate) fn is_true(&self) -> bool {
        self.flag() == Some(true)
    }

    /// As in YAML 1.1, a leading zero means octal.
    pub(crate) fn number(&self) -> Option<u32> {
        self.parsed("a whole number, 0 or more", |text| {
            match text.strip_prefix("0o").or(text.strip_prefix('0')) {
                Some(digits) if !digits.is_empty() => u32::from_str_radix(digits, 8).ok(),
                _ => text.parse().ok(),
            }
        })
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.parsed("a port from 1 to 65535", |text| {
            text.parse().ok().filter(|port| *port > 0)
        })
    }

    /// Seconds, as milliseconds.
    pub(crate) fn millis(&self) -> Option<u64> {
        self.number().map(|seconds| u64::from(seconds) * 1_000)
    }

    /// A quantity in thousandths, rounded up.
    pub(crate) fn thousandths(&self) -> Option<u64> {
        self.parsed("a quantity such as 250m, 2 or 512Mi", quantity)
    }

    pub(crate) fn bytes(&self) -> Option<u64> {
        self.thousandths().map(|amount| amount.div_ceil(1_000))
    }

    /// One of these words; the first when absent.
    pub(crate) fn choice<const N: usize>(&self, words: [&'static str; N]) -> &'static str {
        self.parsed(&words.join(" or "), |text| {
            words.into_iter().find(|word| *word == text)
        })
        .unwrap_or(words[0])
    }
}

fn quantity(text: &str) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, suffix) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(text.len()),
    );
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let position = |units: &[&str]| {
        (0..)
            .zip(units)
            .find_map(|(index, unit)| (*unit == suffix).then_some(index))
    };
    let (twos, tens): (i64, i64) = match (
        position(&["", "Ki", "Mi", "Gi", "Ti", "Pi"]),
        position(&["n", "u", "m", "", "k", "M", "G", "T", "P"]),
    ) {
        (Some(index), _) => (10 * index, 0),
        (_, Some(index)) => (0, 3 * index - 9),
        _ => (
            0,
            suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?.into(),
        ),
    };
    let amount = format!("{whole}{fraction}")
        .parse::<u128>()
        .ok()?
        .checked_mul(1 << twos)?;
    let tens = tens + 3 - i64::try_from(fraction.len()).ok()?;
    let scale = 10_u128.checked_pow(tens.unsigned_abs().try_into().ok()?)?;
    if tens < 0 {
        amount.div_ceil(scale)
    } else {
        amount.checked_mul(scale)?
    }
    .try_into()
    .ok()
}

#[cfg(test)]
mod tests {
    use super::quantity;

    #[test]
    fn quantities_have_three_kinds_of_suffix() {
        let read = ["100m", "100M", "100Mi", ".5", "1.5Gi", "12e2", "1u"]
            .map(|text| quantity(text).unwrap());
        assert_eq!(
            read,
            [
                100,
                100_000_000_000,
                104_857_600_000,
                500,
                1_610_612_736_000,
                1_200_000,
                1
            ]
        );
        assert_eq!(
            ["", "1MB", "-1", "1.2.3", "1e99", "Mi"].map(quantity),
            [None; 6]
        );
    }
}
