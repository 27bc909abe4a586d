//! Normalizes request paths, which backends interpret in different ways.
//!
//! Most programs resolve dot segments, many merge slashes, and some decode `%2f`, read `\` as `/` or cut off everything
//! after a `;`. A rule must hold for all of them, so a path is compared in its normal form and in its loosest form. In
//! the normal form, equivalent paths have the same spelling. The loosest form applies all of these interpretations, so
//! a path that any program takes for `/admin` starts with `/admin` in that form.

use std::borrow::Cow;

/// Whether all programs read this path alike.
pub(super) fn is_plain(path: &str) -> bool {
    let mut before = b'x';
    path.starts_with('/')
        && path.bytes().all(|byte| {
            let parts = before == b'/' && matches!(byte, b'/' | b'.');
            before = byte;
            !parts && byte != b';' && is_path_byte(byte)
        })
}

/// A request path in normal form, and whether dot segments were removed.
pub(super) fn normal(path: &str) -> (Cow<'_, str>, bool) {
    if is_plain(path) || !path.is_empty() && !path.starts_with('/') {
        return (Cow::Borrowed(path), false);
    }
    let spelled = spelled(path);
    let has_dots = spelled.split('/').any(|part| matches!(part, "." | ".."));
    let mut kept = Vec::new();
    for part in spelled.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(kept.pop()),
            part => kept.push(part),
        }
    }
    let last = spelled.rsplit('/').next().unwrap_or_default();
    let is_folder = !kept.is_empty() && matches!(last, "" | "." | "..");
    let end = if is_folder { "/" } else { "" };
    (Cow::Owned(format!("/{}{end}", kept.join("/"))), has_dots)
}

/// A rule's path as a prefix for paths in normal form. Dots are kept, since `/.` may be meant to match `/.git`.
pub(super) fn of_rule(path: &str) -> String {
    merged(spelled(path).into_owned())
}

/// A rule's path as a prefix for paths in loosest form.
pub(super) fn of_rule_loosely(path: &str) -> String {
    merged(path.split('/').map(decoded).collect::<Vec<_>>().join("/"))
}

/// A path in loosest form. `None` if it is too ambiguous for any rule: some programs would resolve it to a parent
/// folder, truncate it, or lose a segment after a `;`.
pub(super) fn loosest(path: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        let decoded = decoded(part);
        let (named, parameters) = decoded.split_once(';').unwrap_or((decoded.as_str(), ""));
        if decoded.contains('\0') || parameters.contains('/') {
            return None;
        }
        for part in named.split('/') {
            match part {
                ".." => return None,
                "." => parts.push(String::new()),
                part => parts.push(part.to_owned()),
            }
        }
    }
    Some(merged(parts.join("/")))
}

fn merged(path: String) -> String {
    if !path.contains("//") {
        return path;
    }
    let mut merged = String::with_capacity(path.len());
    for letter in path.chars() {
        if letter != '/' || !merged.ends_with('/') {
            merged.push(letter);
        }
    }
    merged
}

/// Bytes that stand for themselves in a path (RFC 3986, 3.3).
fn is_path_byte(byte: u8) -> bool {
    is_unreserved(byte) || b"/!$&'()*+,;=:@".contains(&byte)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// The byte that `%XX` at the start of this text stands for.
fn encoded(text: &[u8]) -> Option<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    match text {
        [b'%', high, low, ..] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
        _ => None,
    }
}

/// Percent-encodes exactly the bytes that need it, with upper-case digits (RFC 3986, 6.2.2).
fn spelled(path: &str) -> Cow<'_, str> {
    if path.bytes().all(is_path_byte) {
        return Cow::Borrowed(path);
    }
    let (mut rest, mut spelled) = (path.as_bytes(), String::with_capacity(path.len()));
    while let Some(first) = rest.first() {
        let (byte, stays, length) = match encoded(rest) {
            Some(byte) => (byte, is_unreserved(byte), 3),
            None => (*first, is_path_byte(*first), 1),
        };
        match stays {
            true => spelled.push(char::from(byte)),
            false => spelled.push_str(&format!("%{byte:02X}")),
        }
        rest = rest.get(length..).unwrap_or_default();
    }
    Cow::Owned(spelled)
}

/// Percent-decodes a path segment repeatedly until nothing is left to decode.
fn decoded(part: &str) -> String {
    let mut decoded = Vec::with_capacity(part.len());
    for byte in part.bytes() {
        decoded.push(byte);
        while let Some(at) = decoded.len().checked_sub(3)
            && let Some(byte) = encoded(&decoded[at..])
        {
            decoded.truncate(at);
            decoded.push(byte);
        }
    }
    String::from_utf8_lossy(&decoded).replace('\\', "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    // docs/operate/security.md: another spelling of a path
    #[test]
    fn equal_paths_are_spelled_equally() {
        for (path, expected) in [
            ("", "/"),
            ("/", "/"),
            ("*", "*"),
            ("//", "/"),
            ("/a/b/", "/a/b/"),
            ("//a", "/a"),
            ("/./a/.", "/a/"),
            ("/a/../b", "/b"),
            ("/../../a", "/a"),
            ("/a/%2E%2e/b", "/b"),
            ("/%61%7e", "/a~"),
            ("/a%2fb%2Fc", "/a%2Fb%2Fc"),
            ("/100%", "/100%25"),
            ("/%%36%31", "/%2561"),
            ("/bücher", "/b%C3%BCcher"),
            ("/.git", "/.git"),
        ] {
            let (normal, _) = normal(path);
            assert_eq!(normal, expected, "{path}");
            assert_eq!(super::normal(&normal).0, expected, "{path} again");
        }
        assert_eq!(of_rule("/."), "/.");
    }

    // docs/operate/security.md: another spelling of a path
    #[test]
    fn the_loosest_form_is_what_any_program_may_see() {
        for (path, expected) in [
            ("/a%2Fb", Some("/a/b")),
            ("/a%252Fb", Some("/a/b")),
            ("/a%5cb\\c", Some("/a/b/c")),
            ("/a;v=1/b;", Some("/a/b")),
            ("/%2F/.%2F./a", Some("/a")),
            ("/a/..%2fb", None),
            ("/a/..;/b", None),
            ("/;a%5Cb/c", None),
            ("/a%00.png", None),
        ] {
            assert_eq!(loosest(path).as_deref(), expected, "{path}");
        }
    }
}
