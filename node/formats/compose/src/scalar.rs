//! Converts unquoted values where a string is expected.
//!
//! YAML parses `1.10` as a number and `0022` as an octal number, and Docker Compose formats them again as `1.1` and
//! `18`. A program must see the same values under Dunlin. The rules are those of Docker Compose's YAML library.

use std::borrow::Cow;

use super::tree::{Node, Value};

/// The text of a scalar as Docker Compose passes it on. Empty for any other value.
pub(super) fn canonical(node: &Node) -> Cow<'_, str> {
    match &node.value {
        Value::Text(text) if node.plain => match rewritten(text) {
            Some(new) => Cow::Owned(new),
            None => Cow::Borrowed(text),
        },
        Value::Text(text) => Cow::Borrowed(text),
        Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => Cow::Borrowed(""),
    }
}

/// Normalises a boolean, number or date. Returns `None` for any other text.
fn rewritten(text: &str) -> Option<String> {
    match text {
        "True" | "TRUE" => return Some("true".to_owned()),
        "False" | "FALSE" => return Some("false".to_owned()),
        // The only integer that keeps a redundant sign.
        "-0" => return None,
        _ => {}
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) {
        return None;
    }
    if let Some(time) = time(text) {
        return Some(time);
    }
    let digits = text.replace('_', "");
    whole(&digits).or_else(|| decimal(&digits))
}

/// Normalises an integer in base 2, 8, 10 or 16.
fn whole(text: &str) -> Option<String> {
    let (sign, digits) = match text.as_bytes().first()? {
        b'-' => ("-", &text[1..]),
        b'+' => ("", &text[1..]),
        _ => ("", text),
    };
    let lower = digits.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(base)) {
        return None;
    }
    let value = u64::from_str_radix(digits, base).ok()?;
    let sign = if value == 0 { "" } else { sign };
    Some(format!("{sign}{value}"))
}

/// Normalises a number that has a decimal point or an exponent, or is too large for an integer.
fn decimal(text: &str) -> Option<String> {
    let known = |c: char| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-');
    let ends = text.ends_with(|c: char| c.is_ascii_digit() || c == '.');
    if !text.chars().all(known) || !ends || !text.contains(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let value: f64 = text.parse().ok().filter(|value: &f64| value.is_finite())?;
    // Rust writes the shortest digits that give the same number, as Go does.
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    // Outside this range Go uses an exponent.
    if (-4..6).contains(&exponent) {
        return Some(format!("{value}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    Some(format!("{mantissa}e{sign}{:02}", exponent.abs()))
}

/// A date, or a date and a time of day, as Go writes it.
fn time(text: &str) -> Option<String> {
    let (date, rest) = match text.find(['T', 't', ' ']) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let number = |part: &str, least: u32, most: u32| {
        let digits = (1..=2).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
        let value: u32 = part.parse().ok().filter(|_| digits)?;
        (least..=most).contains(&value).then_some(value)
    };
    let mut parts = date.split('-');
    let year = parts.next().filter(|y| y.len() == 4)?.parse::<u32>().ok()?;
    let month = number(parts.next()?, 1, 12)?;
    let day = number(parts.next()?, 1, days(year, month))?;
    if parts.next().is_some() {
        return None;
    }
    let date = format!("{year:04}-{month:02}-{day:02}");
    let Some(rest) = rest else {
        return Some(format!("{date} 00:00:00 +0000 UTC"));
    };
    let (clock, zone) = match rest.find(['Z', '+', '-']) {
        Some(at) => rest.split_at(at),
        None => (rest, "Z"),
    };
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    let mut parts = clock.split(':');
    let (hour, minute, second) = (
        number(parts.next()?, 0, 23)?,
        number(parts.next()?, 0, 59)?,
        number(parts.next()?, 0, 59)?,
    );
    if parts.next().is_some() || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let fraction = match fraction.trim_end_matches('0') {
        "" => String::new(),
        digits => format!(".{digits}"),
    };
    let zone = match zone {
        "Z" => "+0000 UTC".to_owned(),
        offset => {
            let digits: String = offset.chars().filter(|c| *c != ':').collect();
            let fine = offset.len() == 6 && digits.len() == 5;
            let own = fine && digits[1..].bytes().all(|b| b.is_ascii_digit());
            own.then(|| format!("{digits} {digits}"))?
        }
    };
    Some(format!(
        "{date} {hour:02}:{minute:02}:{second:02}{fraction} {zone}"
    ))
}

fn days(year: u32, month: u32) -> u32 {
    let leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values that Docker Compose 5.6.1 passes to a program for `NAME: value`.
    const OFFICIAL: &[(&str, &str)] = &[
        ("True", "true"),
        ("FALSE", "false"),
        ("0022", "18"),
        ("-010", "-8"),
        ("0o17", "15"),
        ("0X1F", "31"),
        ("0b101", "5"),
        ("08", "8"),
        ("+5", "5"),
        ("1_000", "1000"),
        ("00", "0"),
        ("1.10", "1.1"),
        ("3.20", "3.2"),
        (".5", "0.5"),
        ("5.", "5"),
        ("010.5", "10.5"),
        ("1.5e3", "1500"),
        ("0.000012", "1.2e-05"),
        ("1234567.8", "1.2345678e+06"),
        ("1000000.0", "1e+06"),
        ("21e20", "2.1e+21"),
        ("18446744073709551616", "1.8446744073709552e+19"),
        ("2001-1-1", "2001-01-01 00:00:00 +0000 UTC"),
        ("2001-12-14 21:59:43.50", "2001-12-14 21:59:43.5 +0000 UTC"),
        (
            "2001-12-14t21:59:43.10-05:00",
            "2001-12-14 21:59:43.1 -0500 -0500",
        ),
    ];

    /// Values that Docker Compose leaves unchanged.
    const KEPT: &[&str] = &[
        "true",
        "yes",
        "off",
        "tRue",
        "5432",
        "-1",
        "-0",
        "0",
        "1.0.0",
        "1:20",
        "1e",
        "0x",
        "0xg",
        "0o8",
        "0b12",
        "_1",
        "1e400",
        "100000",
        "123456.7",
        "0.00012",
        "2024-02-30",
        "2024-13-01",
        "9223372036854775808",
        "",
        ".",
        "-",
        "192.168.0.1",
        "10m",
        "1.2.3-4",
    ];

    #[test]
    fn values_without_quotes_are_written_as_docker_compose_does() {
        for (text, expected) in OFFICIAL {
            assert_eq!(rewritten(text).as_deref(), Some(*expected), "{text}");
        }
        for text in KEPT {
            let new = rewritten(text);
            assert!(
                new.is_none() || new.as_deref() == Some(*text),
                "{text}: {new:?}"
            );
        }
    }
}
