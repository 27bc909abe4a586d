//! Finds the passwords of a specification: by the names of variables, inside URLs, and behind flags.
//!
//! Only a [`Rotation`] has a password's value; all other results may be shown.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use crate::{HealthTest, ServiceSpec};

/// Separates the arguments of a command. None of them can contain it.
const NEXT_ARGUMENT: &str = "\0";

/// Words that make a name a setting about passwords, as in `ALLOW_EMPTY_PASSWORD` or `PASSWORD_MIN_LENGTH`.
const SETTINGS: &str = "age algorithm allow ask attempts change complexity days disable disabled enable enabled encryption \
     expiration expiry field force forgot hide history iterations length limit login max method min no policy random regex \
     required reset rounds show skip stdin strength subject template through timeout ttl type use";

static URL: LazyLock<Option<Regex>> = LazyLock::new(|| {
    Regex::new(r"://(?<user>[^:/@\s\x00]*):(?<password>[^/\s\x00]*)@(?<host>[A-Za-z0-9_.-]*)").ok()
});

/// `NAME=`, or a flag with the space before its value.
static LABEL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"[A-Za-z0-9_.-]+=|--[A-Za-z0-9_.-]+(?:[ \t]+|\x00|$)").ok());

/// Where a specification has a password.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Variable(String),
    Command,
    Entrypoint,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Variable(name) => name,
            Self::Command => "command",
            Self::Entrypoint => "entrypoint",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedPassword {
    pub place: Place,
    /// The server that it opens, if the URL names one, or a variable beside it, as `DB_HOST` does for `DB_PASSWORD`.
    pub host: Option<String>,
}

/// Whether a variable, flag or secret of this name holds a password.
pub fn is_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|c: char| !c.is_ascii_alphabetic());
    let is_password = |word: &str| {
        ["pass", "pw", "pwd", "masterauth"].contains(&word)
            || ["passphrase", "requirepass", "dbpass", "rootpass", "rootpw"]
                .iter()
                .any(|end| word.ends_with(end))
            || word.contains("passw") && !word.contains("passwordless")
    };
    let is_setting = |word: &str| SETTINGS.split_whitespace().any(|known| known == word);
    // The shell's working directory.
    name != "pwd" && words.clone().any(is_password) && !words.any(is_setting)
}

/// Like [`is_name`], for a variable or flag, which may also name the file that has the password.
pub fn is_variable(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    is_name(name) && !lower.ends_with("file") && !lower.ends_with("path")
}

/// The passwords of `old` that `new` replaces. One that a command loses counts too, since a server then runs without.
pub fn changed(old: &ServiceSpec, new: &ServiceSpec) -> Vec<ChangedPassword> {
    let mut all = Vec::new();
    for place in places(old) {
        let Some(after) = Text::at(new, &place) else {
            continue;
        };
        let Some(before) = Text::at(old, &place) else {
            continue;
        };
        let is_changed = |(key, password): &(&String, &Password)| match after.value(key) {
            Some(value) => Some(value) != before.value(key),
            None => !matches!(place, Place::Variable(_)) && password.host.is_none(),
        };
        if let Some((_, password)) = before.passwords.iter().find(is_changed) {
            let host = password.host.clone().or_else(|| host_beside(new, &place));
            all.push(ChangedPassword { place, host });
        }
    }
    all
}

/// A password and its successor. It has no `Debug`, so that neither reaches a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Rotation {
    pub place: Place,
    pub earlier: String,
    pub present: String,
}

/// The passwords that both specifications have, with different values.
pub fn rotations(earlier: &ServiceSpec, present: &ServiceSpec) -> Vec<Rotation> {
    let mut all = Vec::new();
    for place in places(earlier) {
        let Some(before) = Text::at(earlier, &place) else {
            continue;
        };
        let Some(after) = Text::at(present, &place) else {
            continue;
        };
        all.extend(before.passwords.keys().filter_map(|key| {
            Some(Rotation {
                place: place.clone(),
                earlier: before.value(key)?.to_owned(),
                present: after.value(key)?.to_owned(),
            })
        }));
    }
    all.retain(|one| one.earlier != one.present);
    all
}

/// The places at which a password is empty.
pub fn empty(spec: &ServiceSpec) -> Vec<Place> {
    let has_empty = |place: &Place| {
        Text::at(spec, place)
            .is_some_and(|text| text.passwords.values().any(|one| one.range.is_empty()))
    };
    places(spec).filter(has_empty).collect()
}

/// Gives an earlier specification the passwords of the present one. The rest of a URL or command stays as it is.
pub fn keep(spec: &mut ServiceSpec, present: &ServiceSpec) {
    for ChangedPassword { place, .. } in changed(present, spec) {
        let Some(own) = Text::at(spec, &place) else {
            continue;
        };
        let Some(kept) = Text::at(present, &place) else {
            continue;
        };
        let mut passwords: Vec<_> = own.passwords.iter().collect();
        // From the end, so that the other ranges stay valid.
        passwords.sort_by_key(|(_, one)| std::cmp::Reverse(one.range.start));
        let mut text = own.text.clone();
        for (key, password) in passwords {
            if let Some(value) = kept.value(key) {
                text.replace_range(password.range.clone(), value);
                keep_check(spec, present, own.value(key).unwrap_or_default(), value);
            }
        }
        let arguments = || text.split(NEXT_ARGUMENT).map(str::to_owned).collect();
        match place {
            Place::Variable(name) => drop(spec.environment.insert(name, text)),
            Place::Command if text != own.text => spec.command = arguments(),
            Place::Entrypoint if text != own.text => spec.entrypoint = arguments(),
            // The earlier command has no place for the password.
            Place::Command => spec.command.clone_from(&present.command),
            Place::Entrypoint => spec.entrypoint.clone_from(&present.entrypoint),
        }
    }
}

/// A health check that logs in with the earlier password would fail.
fn keep_check(spec: &mut ServiceSpec, present: &ServiceSpec, earlier: &str, kept: &str) {
    let mentions = |test: &HealthTest, password: &str| match test {
        HealthTest::Exec(words) => words.iter().any(|word| word.contains(password)),
        HealthTest::Shell(line) => line.contains(password),
        HealthTest::None | HealthTest::Http(_) | HealthTest::Tcp(_) => false,
    };
    if let Some(own) = &mut spec.health
        && let Some(now) = &present.health
        && earlier != kept
        && mentions(&own.test, earlier)
        && mentions(&now.test, kept)
    {
        own.test = now.test.clone();
    }
}

fn places(spec: &ServiceSpec) -> impl Iterator<Item = Place> {
    let variables = spec.environment.keys().cloned().map(Place::Variable);
    variables.chain([Place::Command, Place::Entrypoint])
}

fn host_beside(spec: &ServiceSpec, place: &Place) -> Option<String> {
    let Place::Variable(password) = place else {
        return None;
    };
    let upper = password.to_ascii_uppercase();
    let prefix = &upper[..upper.rfind("PASS").or(upper.rfind("PW"))?];
    let (_, value) = spec.environment.iter().find(|(name, _)| {
        matches!(
            name.to_ascii_uppercase().strip_prefix(prefix),
            Some("HOST" | "HOSTNAME" | "SERVER")
        )
    })?;
    value.split(':').next().map(str::to_owned)
}

struct Password {
    range: Range<usize>,
    host: Option<String>,
}

/// A variable's value or a command, with its passwords by what they belong to: a flag, or a user and a host.
struct Text {
    text: String,
    passwords: BTreeMap<String, Password>,
}

impl Text {
    fn at(spec: &ServiceSpec, place: &Place) -> Option<Self> {
        let text = match place {
            Place::Variable(name) => spec.environment.get(name)?.clone(),
            Place::Command => spec.command.join(NEXT_ARGUMENT),
            Place::Entrypoint => spec.entrypoint.join(NEXT_ARGUMENT),
        };
        let passwords = match place {
            Place::Variable(name) if is_variable(name) && may_be_password(&text) => {
                let range = 0..text.len();
                [(String::new(), Password { range, host: None })].into()
            }
            _ => inside(&text),
        };
        Some(Self { text, passwords })
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.text.get(self.passwords.get(key)?.range.clone())
    }
}

fn may_be_password(value: &str) -> bool {
    let is_switch = ["true", "false", "yes", "no", "on", "off"]
        .iter()
        .any(|word| value.eq_ignore_ascii_case(word));
    !is_switch && !value.contains("://")
}

fn inside(text: &str) -> BTreeMap<String, Password> {
    let mut found = BTreeMap::new();
    for url in URL.iter().flat_map(|url| url.captures_iter(text)) {
        let range = url.name("password").map_or(0..0, |one| one.range());
        let host = Some(url["host"].to_owned());
        let key = format!("{}@{}", &url["user"], &url["host"]);
        found.insert(key, Password { range, host });
    }
    for label in LABEL.iter().flat_map(|label| label.find_iter(text)) {
        let name = label.as_str().trim_matches(['-', '=', ' ', '\t', '\0']);
        if !is_variable(name) {
            continue;
        }
        let range = value_after(text, label.range());
        let overlaps =
            |other: &Password| other.range.start < range.end && range.start < other.range.end;
        if may_be_password(&text[range.clone()]) && !found.values().any(overlaps) {
            found.insert(name.to_owned(), Password { range, host: None });
        }
    }
    found
}

/// The value behind a flag or `NAME=`, without its quotes.
fn value_after(text: &str, label: Range<usize>) -> Range<usize> {
    let rest = &text[label.end..];
    let until = |start: usize, ends: &[char]| {
        let length = text[start..].find(ends).unwrap_or(text.len() - start);
        start..start + length
    };
    let is_argument = text[label.clone()].ends_with(NEXT_ARGUMENT)
        || text[label.clone()].starts_with('-') && text[..label.start].ends_with(NEXT_ARGUMENT);
    match rest.chars().next() {
        // The flag has lost its value, and the next one follows.
        _ if rest.starts_with("--") => label.end..label.end,
        _ if is_argument => until(label.end, &['\0']),
        Some(quote @ ('"' | '\'')) => until(label.end + 1, &[quote, '\0']),
        _ => until(label.end, &[' ', '\t', '\n', ';', '&', '"', '\'', '\0']),
    }
}

#[cfg(test)]
mod tests;
