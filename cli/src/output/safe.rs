//! Sanitises untrusted text for a terminal: it may have colours, but cannot move the cursor or rename the window.

use std::borrow::Cow;

/// Resets all colours, so that they do not leak into the next line.
const PLAIN: &str = "\x1b[0m";

/// Replaces a character that is not shown.
const HIDDEN: char = char::REPLACEMENT_CHARACTER;

/// Replaces all control characters but line ends, tabs and colours.
pub(super) fn safe(text: &str) -> Cow<'_, str> {
    let is_fine = |c: char| !c.is_control() || matches!(c, '\n' | '\t');
    if text.chars().all(is_fine) {
        return Cow::Borrowed(text);
    }
    let (mut shown, mut rest, mut has_colours) = (String::with_capacity(text.len()), text, false);
    while let Some(c) = rest.chars().next() {
        let colour = colour(rest);
        let (taken, is_kept) = match colour {
            Some(length) => (length, true),
            None => (c.len_utf8(), is_fine(c)),
        };
        let (now, after) = rest.split_at(taken);
        has_colours |= colour.is_some();
        if is_kept {
            shown.push_str(now);
        } else if c != '\r' || !(after.is_empty() || after.starts_with('\n')) {
            shown.push(HIDDEN);
        }
        rest = after;
    }
    if has_colours && !shown.ends_with(PLAIN) {
        shown.push_str(PLAIN);
    }
    Cow::Owned(shown)
}

/// The length of the colour or style sequence at the start of a text, if there is one.
fn colour(text: &str) -> Option<usize> {
    let inner = text.strip_prefix("\x1b[")?;
    let end = inner.find(|c: char| !c.is_ascii_digit() && !matches!(c, ';' | ':'))?;
    inner[end..].starts_with('m').then_some(end + 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    // docs/operate/security.md: control characters
    #[test]
    fn a_terminal_gets_colours_and_no_commands() {
        for (text, expected) in [
            ("plain\ttext\nüö", "plain\ttext\nüö"),
            ("\x1b[1;31mred\x1b[0m", "\x1b[1;31mred\x1b[0m"),
            ("\x1b[31mred", "\x1b[31mred\x1b[0m"),
            ("windows\r\nlines\r", "windows\nlines"),
            ("10%\r20%", "10%\u{fffd}20%"),
            ("\x1b[2Jgone", "\u{fffd}[2Jgone"),
            ("\x1b]0;title\x07", "\u{fffd}]0;title\u{fffd}"),
            ("\u{9b}2J\x08\x7f", "\u{fffd}2J\u{fffd}\u{fffd}"),
            ("\x1b[", "\u{fffd}["),
            ("\x1b[31", "\u{fffd}[31"),
        ] {
            assert_eq!(safe(text), expected, "{text:?}");
        }
    }
}
