//! Typed access to the tree: each reader checks the type of a value and reports a fault if it is wrong.

use std::str::FromStr;

use super::fault::Position;
use super::report::Report;
use super::scalar::canonical;
use super::suggest::closest;
use super::support::{EXTERNAL, SECTIONS, Section, Support};
use super::tree::{Node, Value, join};

/// Bind mount options that need no warning: they always hold, or matter only on the host where they apply.
const SILENT: &[&str] = &["create_host_path", "selinux"];

/// A value together with the key it was given for.
#[derive(Debug, Clone)]
pub(super) struct View<'n> {
    pub(super) node: &'n Node,
    pub(super) path: String,
    /// Position of the key, or of the value in a list.
    pub(super) key_at: Position,
}

impl<'n> View<'n> {
    pub(super) fn root(node: &'n Node) -> Self {
        Self {
            node,
            path: String::new(),
            key_at: node.at,
        }
    }

    /// The position at which a fault in the value is shown. For mappings and missing values, this is the key.
    pub(super) fn at(&self) -> Position {
        match self.node.value {
            Value::Null | Value::Map(_) => self.key_at,
            Value::Text(_) | Value::Faulty | Value::List(_) => self.node.at,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.node.value, Value::Null)
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.node.value, Value::List(_))
    }

    pub(super) fn is_map(&self) -> bool {
        matches!(self.node.value, Value::Map(_))
    }

    /// The pairs of a mapping; empty for any other value.
    pub(super) fn pairs(&self) -> Vec<(&'n str, Self)> {
        let Value::Map(pairs) = &self.node.value else {
            return Vec::new();
        };
        let child = |pair: &'n super::tree::Pair| {
            let view = Self {
                node: &pair.value,
                path: join(&self.path, &pair.key),
                key_at: pair.at,
            };
            (&*pair.key, view)
        };
        pairs.iter().map(child).collect()
    }

    /// The strings in a list. Other items are skipped without a fault.
    pub(super) fn texts_as_written(&self) -> Vec<&'n str> {
        let Value::List(items) = &self.node.value else {
            return Vec::new();
        };
        let texts = items.iter().filter_map(|item| match &item.value {
            Value::Text(text) => Some(text.as_str()),
            Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => None,
        });
        texts.collect()
    }

    /// Whether the value is equivalent to omitting the key.
    pub(super) fn is_empty(&self) -> bool {
        match &self.node.value {
            Value::Null => true,
            Value::Text(text) => matches!(text.as_str(), "" | "false" | "default"),
            Value::List(items) => items.is_empty(),
            Value::Map(pairs) => pairs.iter().all(|pair| SILENT.contains(&&*pair.key)),
            Value::Faulty => false,
        }
    }

    pub(super) fn as_text(&self) -> Option<&'n str> {
        match &self.node.value {
            Value::Text(text) => Some(text),
            Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => None,
        }
    }

    fn found(&self) -> &'static str {
        match self.node.value {
            Value::Null => "nothing",
            Value::Text(_) | Value::Faulty => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }
}

impl Report<'_> {
    pub(super) fn fault(&mut self, view: &View<'_>, message: impl Into<String>) {
        self.error(view.at(), &view.path, message);
    }

    /// Records a fault of a value together with what to do about it.
    pub(super) fn fault_hint(
        &mut self,
        view: &View<'_>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.error_hint(view.at(), &view.path, message, hint);
    }

    pub(super) fn warn_key(&mut self, view: &View<'_>, text: impl Into<String>) {
        self.warn(view.key_at, &view.path, text);
    }

    pub(super) fn wrong_kind(&mut self, view: &View<'_>, expected: &str) {
        if matches!(view.node.value, Value::Faulty) {
            return;
        }
        let name = last_key(&view.path);
        let text = if view.is_null() {
            format!("{name} has no value: expected {expected}")
        } else {
            format!("{name} must be {expected}, not {}", view.found())
        };
        self.fault(view, text);
    }

    /// The honoured keys of a mapping with a fixed set of keys. All others are reported.
    pub(super) fn section<'n>(
        &mut self,
        view: &View<'n>,
        section: &Section,
    ) -> Vec<(&'static str, View<'n>)> {
        let mut honoured = Vec::new();
        for (key, child) in self.mapping(view) {
            let Some(entry) = section.entry(key) else {
                if !key.starts_with("x-") || key == "x-dunlin" {
                    self.unknown_key(&child, key, section);
                } else if is_near_own_key(key) {
                    let text = format!("{key} was ignored; did you mean 'x-dunlin'?");
                    self.warn_key(&child, text);
                }
                continue;
            };
            match entry.support {
                Support::Honoured(_) => honoured.push((entry.key, child)),
                // An empty value has no effect anywhere, so it is not reported.
                Support::Ignored(_) | Support::Refused(_) if child.is_empty() => {}
                Support::Passed(_) => {}
                Support::Ignored(instead) => {
                    let text = format!("{key} is not honoured yet and was ignored");
                    self.warn_key(&child, with_reason(text, instead));
                }
                Support::Refused(instead) => {
                    let text = format!("{key} is not supported");
                    self.error_hint(child.key_at, &child.path, text, instead);
                }
            }
        }
        honoured
    }

    fn unknown_key(&mut self, view: &View<'_>, key: &str, section: &Section) {
        let shown: String = key.chars().take(64).collect();
        let text = if section.path.starts_with('(') {
            format!("unknown key '{shown}' at the top level")
        } else {
            let parent = view.path.rsplit_once('.').map_or("", |(parent, _)| parent);
            format!("unknown key '{shown}' in {parent}")
        };
        let hint = match closest(key, section.keys.iter().map(|e| e.key)) {
            Some(near) => format!("did you mean '{near}'?"),
            None => match SECTIONS.iter().find(|s| s.entry(key).is_some()) {
                Some(other) if other.path.starts_with('(') => {
                    format!("'{key}' belongs to the top level of the file")
                }
                Some(other) => format!("'{key}' belongs under {}", other.path),
                None => "remove it, or start its name with 'x-' if other tools need it".to_owned(),
            },
        };
        self.error_hint(view.key_at, &view.path, text, hint);
    }

    /// The pairs of a mapping. Reports a fault if the value is not a mapping.
    pub(super) fn mapping<'n>(&mut self, view: &View<'n>) -> Vec<(&'n str, View<'n>)> {
        if !view.is_map() {
            self.wrong_kind(view, "a mapping");
        }
        view.pairs()
    }

    /// The items of a list. Reports a fault if the value is not a list.
    pub(super) fn list<'n>(&mut self, view: &View<'n>) -> Vec<View<'n>> {
        let Value::List(items) = &view.node.value else {
            self.wrong_kind(view, "a list");
            return Vec::new();
        };
        let item = |(index, node): (usize, &'n std::rc::Rc<Node>)| View {
            node,
            path: format!("{}[{index}]", view.path),
            key_at: node.at,
        };
        items.iter().enumerate().map(item).collect()
    }

    /// Reads a string, which may be empty. A NUL byte is a fault, because it cannot be passed to a process.
    pub(super) fn text<'n>(&mut self, view: &View<'n>) -> Option<&'n str> {
        let Some(text) = view.as_text() else {
            self.wrong_kind(view, "a single value");
            return None;
        };
        if text.contains('\0') {
            self.fault(
                view,
                format!("{} has a NUL character", last_key(&view.path)),
            );
            return None;
        }
        Some(text)
    }

    /// Reads a text that must not be empty.
    pub(super) fn filled<'n>(&mut self, view: &View<'n>) -> Option<&'n str> {
        let text = self.text(view)?;
        if text.trim().is_empty() {
            self.fault(view, format!("{} is empty", last_key(&view.path)));
            return None;
        }
        Some(text)
    }

    /// Reads a non-empty, single-line string, such as a name or a path.
    pub(super) fn line<'n>(&mut self, view: &View<'n>) -> Option<&'n str> {
        let text = self.filled(view)?;
        if text.chars().any(char::is_control) {
            let name = last_key(&view.path);
            self.fault(view, format!("{name} has a control character"));
            return None;
        }
        Some(text)
    }

    /// Reads a single-line string. An empty string, for example from a variable, counts as absent.
    pub(super) fn given<'n>(&mut self, view: &View<'n>) -> Option<&'n str> {
        match view.as_text() {
            Some("") => None,
            Some(_) | None => self.line(view),
        }
    }

    /// Parses a value with `read`, unless the value is empty.
    pub(super) fn parsed_given<T>(
        &mut self,
        view: &View<'_>,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        match view.as_text() {
            Some("") => None,
            Some(_) | None => self.parsed(view, read),
        }
    }

    /// Reads one string or a list of strings. Empty strings are skipped.
    pub(super) fn texts(&mut self, view: &View<'_>) -> Vec<String> {
        let items = match view.is_list() {
            true => self.list(view),
            false => vec![view.clone()],
        };
        let texts = items.iter().filter_map(|item| self.given(item));
        texts.map(str::to_owned).collect()
    }

    pub(super) fn flag(&mut self, view: &View<'_>) -> Option<bool> {
        self.parsed(view, |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => Err(format!("'{text}' is neither 'true' nor 'false'")),
        })
    }

    /// Reads `external`: whether a resource already exists outside the project. Old files put its name under this key.
    pub(super) fn external(&mut self, view: &View<'_>) -> bool {
        view.is_map() || self.flag(view).unwrap_or(false)
    }

    /// The name in `external: {name: …}`.
    pub(super) fn external_name(&mut self, view: &View<'_>) -> Option<String> {
        if !view.is_map() {
            return None;
        }
        let (_, name) = self.section(view, &EXTERNAL).pop()?;
        self.line(&name).map(str::to_owned)
    }

    pub(super) fn number<T>(&mut self, view: &View<'_>, least: T, most: T) -> Option<T>
    where
        T: FromStr + PartialOrd + std::fmt::Display + Copy,
    {
        self.parsed(view, |text| match text.parse() {
            Ok(value) if least <= value && value <= most => Ok(value),
            Ok(_) | Err(_) => Err(format!(
                "'{text}' is not a whole number from {least} to {most}"
            )),
        })
    }

    pub(super) fn parsed<T>(
        &mut self,
        view: &View<'_>,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let text = self.line(view)?;
        match read(text) {
            Ok(value) => Some(value),
            Err(message) => {
                self.fault(view, message);
                None
            }
        }
    }

    pub(super) fn choice<T: Copy>(&mut self, view: &View<'_>, choices: &[(&str, T)]) -> Option<T> {
        let text = self.filled(view)?;
        if let Some((_, value)) = choices.iter().find(|(word, _)| *word == text) {
            return Some(*value);
        }
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        let name = last_key(&view.path);
        let message = format!("unknown {name} '{text}'");
        let hint = match closest(text, words.iter().copied()) {
            Some(near) => format!("did you mean '{near}'?"),
            None => format!("use one of {}", words.join(", ")),
        };
        self.fault_hint(view, message, hint);
        None
    }

    /// Reads pairs written as a mapping or as a list of `KEY=VALUE`. A key without a value gets `None`. If a key
    /// appears twice, the later value wins.
    pub(super) fn assignments<'n>(
        &mut self,
        view: &View<'n>,
    ) -> Vec<(String, Option<String>, View<'n>)> {
        let mut pairs: Vec<(String, Option<String>, View<'n>)> = Vec::new();
        let mut push = |report: &mut Self, key: &str, value: Option<&str>, item: View<'n>| {
            if key.is_empty() || key.contains(['\0', '=']) {
                report.fault(&item, format!("'{key}' is not a name"));
                return;
            }
            pairs.push((key.to_owned(), value.map(str::to_owned), item));
        };
        if view.is_list() {
            for item in self.list(view) {
                // A variable may expand to a whole assignment, or to nothing.
                let Some(text) = self.text(&item).filter(|text| !text.is_empty()) else {
                    continue;
                };
                match text.split_once('=') {
                    Some((key, value)) => push(self, key, Some(value), item),
                    None => push(self, text, None, item),
                }
            }
        } else {
            for (key, item) in self.mapping(view) {
                if item.is_null() {
                    push(self, key, None, item);
                } else if self.text(&item).is_some() {
                    let text = canonical(item.node);
                    push(self, key, Some(&text), item);
                }
            }
        }
        pairs
    }

    /// Reports a key that the table lists as honoured but no reader handles. This is a bug in Dunlin, and a test checks
    /// for it.
    pub(super) fn unhandled(&mut self, view: &View<'_>) {
        self.fault(view, UNHANDLED);
    }
}

pub(super) const UNHANDLED: &str = "this key is listed as honoured, but nothing reads it";

fn with_reason(text: String, reason: &str) -> String {
    if reason.is_empty() {
        text
    } else {
        format!("{text}: {reason}")
    }
}

pub(super) fn last_key(path: &str) -> &str {
    if path.is_empty() {
        "the file"
    } else {
        path.rsplit('.').next().unwrap_or(path)
    }
}

/// Whether the key of an extension is a misspelt `x-dunlin`. Other extensions are for other tools, or hold anchors.
fn is_near_own_key(key: &str) -> bool {
    closest(key, ["x-dunlin"].into_iter()).is_some()
}
