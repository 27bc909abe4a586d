//! Formats times, sizes and sentences for display.

use std::borrow::Cow;
use std::fmt;

pub(crate) use dunlin_model::human::size as bytes;
use dunlin_model::human::{Span, timestamp, utc};
use maud::{Html, html};

/// A span of milliseconds in its largest unit: `3 min`.
pub fn span(millis: u64) -> String {
    Span::of(millis).to_string()
}

pub(crate) fn ago(now: u64, at: u64) -> String {
    format!("{} ago", span(now.saturating_sub(at)))
}

pub(crate) fn is_same_day(one: u64, other: u64) -> bool {
    utc(one).date_naive() == utc(other).date_naive()
}

/// `12 Oct`
pub(crate) fn day(at: u64) -> String {
    utc(at).format("%-d %b").to_string()
}

/// A time of day in UTC. The page's script converts it to the user's time zone.
pub(crate) fn clock(at: u64) -> Html {
    html! {
        time datetime=(timestamp(at)) data-as="clock" title="UTC" {
            (utc(at).format("%H:%M:%S").to_string())
        }
    }
}

/// A date and a time, converted like [`clock`].
pub(crate) fn date(at: u64) -> Html {
    html! {
        time datetime=(timestamp(at)) data-as="date" title="UTC" {
            (utc(at).format("%-d %b, %H:%M").to_string())
        }
    }
}

/// Formats millicores as cores: `0.58`.
pub(crate) fn cores(millis: u64) -> String {
    format!("{}.{:02}", millis / 1_000, millis % 1_000 / 10)
}

/// A part of a whole in per cent, from 0 to 100.
pub(crate) fn percent(part: u64, whole: u64) -> u64 {
    let part = u128::from(part) * 100 + u128::from(whole) / 2;
    let share = part / u128::from(whole.max(1));
    u64::try_from(share.min(100)).unwrap_or(100)
}

/// `1 replica`, `3 replicas`
pub(crate) fn count(n: impl TryInto<u64>, noun: &str) -> String {
    match n.try_into().unwrap_or(u64::MAX) {
        1 => format!("1 {noun}"),
        n => format!("{n} {noun}s"),
    }
}

/// Capitalises `text`, unless it begins with a name such as `blog/db` or `n1`, and adds a full stop if it needs one.
pub(crate) fn sentence(text: &str) -> String {
    let text = plain(text.trim());
    let mut rest = text.chars();
    let word = text.split(' ').next().unwrap_or_default();
    let is_name = word
        .trim_end_matches([',', '.', ':', ';'])
        .contains(|c: char| !c.is_alphabetic() && c != '\'');
    let first = rest.next().map(|first| {
        if is_name {
            first.to_string()
        } else {
            first.to_uppercase().to_string()
        }
    });
    let end = match text.ends_with(['.', '!', '?', '”']) {
        true => "",
        false => ".",
    };
    format!("{}{}{end}", first.unwrap_or_default(), rest.as_str())
}

/// `a`, `a and b`, `a, b and 3 more`
pub(crate) fn list<T: fmt::Display>(items: &[T], most: usize) -> String {
    let shown = if items.len() > most {
        most.saturating_sub(1).max(1)
    } else {
        items.len()
    };
    let mut words: Vec<String> = items.iter().take(shown).map(T::to_string).collect();
    if items.len() > shown {
        words.push(format!("{} more", items.len() - shown));
    }
    match words.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, before)) => format!("{} and {last}", before.join(", ")),
        None => String::new(),
    }
}

/// Removes terminal escape sequences and control characters from program output.
pub fn plain(text: &str) -> Cow<'_, str> {
    if !text.contains(|c: char| c.is_control() && c != '\t') {
        return Cow::Borrowed(text);
    }
    let mut clean = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            '\u{1b}' => skip_sequence(&mut rest),
            '\u{9b}' => skip_until(&mut rest, is_final),
            '\t' => clean.push(c),
            '\n' => clean.push(' '),
            c if c.is_control() => {}
            c => clean.push(c),
        }
    }
    Cow::Owned(clean)
}

type Rest<'a> = std::iter::Peekable<std::str::Chars<'a>>;

/// Skips the sequence after an escape character: colours and cursor movements (`[`), titles and links (`]`), or one
/// character.
fn skip_sequence(rest: &mut Rest<'_>) {
    match rest.next() {
        Some('[') => skip_until(rest, is_final),
        Some(']' | 'P' | '_' | '^' | 'X') => {
            skip_until(rest, |c| matches!(c, '\u{7}' | '\u{9c}' | '\u{1b}'));
            rest.next_if_eq(&'\\');
        }
        Some('(' | ')' | '#' | '%' | ' ') => {
            rest.next();
        }
        Some(_) | None => {}
    }
}

fn is_final(c: char) -> bool {
    ('\u{40}'..='\u{7e}').contains(&c)
}

fn skip_until(rest: &mut Rest<'_>, ends: impl Fn(char) -> bool) {
    for c in rest.by_ref() {
        if ends(c) {
            return;
        }
    }
}

/// Quotes a command-line argument if it contains characters that are special to a shell.
pub(crate) fn shell_word(word: &str) -> Cow<'_, str> {
    let is_safe = |c: char| c.is_alphanumeric() || "-_./:@=,+%".contains(c);
    match !word.is_empty() && word.chars().all(is_safe) {
        true => Cow::Borrowed(word),
        false => Cow::Owned(format!("'{}'", word.replace('\'', r"'\''"))),
    }
}
