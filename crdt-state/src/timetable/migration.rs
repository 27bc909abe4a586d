//! Keeps the grammar of cron patterns that all releases up to 0.5.0 have, which is that of croner 4.
//!
//! Stored patterns must keep their meaning, although croner 5 refuses some and reads others differently. Nodes also
//! validate each specification that they receive, so a pattern that only croner 5 accepts would split a cluster that
//! still has members with 0.5.0.

use thiserror::Error;

/// A pattern that croner 5 accepts and 0.5.0 does not.
#[derive(Debug, Error)]
pub(super) enum TooNew {
    #[error("use @daily for midnight")]
    Midnight,
    #[error("a list cannot contain * or ?")]
    WildcardInList,
    #[error("a range or step of weekdays needs #L, as in 5-6#L")]
    LastOfRange,
}

/// Names stand for these numbers in every field, and also beside other characters. They are replaced in this order.
#[rustfmt::skip]
const NAMES: [(&str, &str); 20] = [
    ("-SUN", "-7"), ("SUN", "0"), ("MON", "1"), ("TUE", "2"), ("WED", "3"), ("THU", "4"), ("FRI", "5"), ("SAT", "6"),
    ("JAN", "1"), ("FEB", "2"), ("MAR", "3"), ("APR", "4"), ("MAY", "5"), ("JUN", "6"),
    ("JUL", "7"), ("AUG", "8"), ("SEP", "9"), ("OCT", "10"), ("NOV", "11"), ("DEC", "12"),
];

/// Rewrites a pattern so that croner 5 reads it as croner 4 does. Other invalid patterns are left for croner to refuse.
pub(super) fn normalize(pattern: &str) -> Result<String, TooNew> {
    let mut pattern = pattern.trim().to_uppercase();
    if pattern == "@MIDNIGHT" {
        return Err(TooNew::Midnight);
    }
    if pattern.starts_with('@') {
        return Ok(pattern);
    }
    for (name, number) in NAMES {
        pattern = pattern.replace(name, number);
    }
    let fields: Vec<&str> = pattern.split_whitespace().collect();
    let [times @ .., days, months, weekdays] = fields.as_slice() else {
        return Ok(pattern);
    };
    let mut normal = Vec::new();
    for field in times {
        normal.push(join(&entries(field)?));
    }
    let both_must_match = weekdays.starts_with('+');
    let weekdays = weekdays.strip_prefix('+').unwrap_or(weekdays);
    // A later plus is invalid, and must not move to the front when entries before it are dropped.
    if weekdays.contains('+') {
        return Ok(pattern);
    }
    let mut days = day_entries(days)?;
    let mut weekdays = weekday_entries(weekdays)?;
    // If either field may match and one of them is empty, the other decides alone.
    if !both_must_match {
        if days.is_empty() && is_restricted(&weekdays) {
            days.push("*".to_owned());
        } else if weekdays.is_empty() && is_restricted(&days) {
            weekdays.push("*".to_owned());
        }
    }
    let plus = if both_must_match { "+" } else { "" };
    normal.push(join(&days));
    normal.push(join(&entries(months)?));
    normal.push(format!("{plus}{}", join(&weekdays)));
    Ok(normal.join(" "))
}

/// The entries of a field. Empty ones are ignored.
fn entries(field: &str) -> Result<Vec<String>, TooNew> {
    if field.contains(',') && field.split(',').any(is_wildcard) {
        return Err(TooNew::WildcardInList);
    }
    let entries = field.split(',').filter(|entry| !entry.is_empty());
    Ok(entries.map(str::to_owned).collect())
}

/// Text after `W` is ignored, and so is `L` beside `LW`.
fn day_entries(field: &str) -> Result<Vec<String>, TooNew> {
    let mut days = entries(field)?;
    for day in &mut days {
        if let Some((number, ignored)) = day.split_once('W')
            && consists_of(ignored, "*?LW")
        {
            *day = format!("{number}W");
        }
    }
    if days.iter().any(|day| day == "LW") {
        days.retain(|day| day != "L");
    }
    Ok(days)
}

/// A bare `L` is ignored, and so is text between a weekday and a final `L`.
fn weekday_entries(field: &str) -> Result<Vec<String>, TooNew> {
    let mut weekdays = entries(field)?;
    weekdays.retain(|weekday| weekday != "L");
    for weekday in weekdays.iter_mut().filter(|entry| entry.ends_with('L')) {
        let (named, ignored) = match weekday.split_once('#') {
            Some(parts) => parts,
            None if weekday.contains(['-', '/']) => return Err(TooNew::LastOfRange),
            None => weekday.split_once('L').unwrap_or_default(),
        };
        // A further slash or dash would change the kind of the entry.
        let harmless = if named.contains('/') {
            "*?L#-/"
        } else if named.contains('-') {
            "*?L#-"
        } else {
            "*?L#"
        };
        if consists_of(ignored, harmless) {
            *weekday = format!("{named}#L");
        }
    }
    Ok(weekdays)
}

/// A field without entries stays a field, which croner refuses.
fn join(entries: &[String]) -> String {
    if entries.is_empty() {
        ",".to_owned()
    } else {
        entries.join(",")
    }
}

fn is_wildcard(entry: &str) -> bool {
    matches!(entry, "*" | "?")
}

fn is_restricted(entries: &[String]) -> bool {
    entries.iter().any(|entry| !is_wildcard(entry))
}

/// Whether the text has only digits and these signs.
fn consists_of(text: &str, signs: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_digit() || signs.contains(c))
}

#[cfg(test)]
mod tests {
    use crate::model::Schedule;
    use crate::timetable::{BadSchedule, EPOCH_OF_PROOF, Timetable};

    fn first_times(cron: &str) -> Result<Vec<u64>, BadSchedule> {
        let table = Timetable::of(&Schedule {
            cron: cron.to_owned(),
            timezone: "UTC".to_owned(),
            ..Schedule::default()
        })?;
        let times = std::iter::successors(Some(EPOCH_OF_PROOF), |at| table.next_after(*at));
        Ok(times.take(24).collect())
    }

    #[test]
    fn stored_patterns_keep_their_meaning() {
        for (stored, meaning) in [
            ("0 0 5, * *", "0 0 5 * *"),
            ("1,,2 * * * *", "1,2 * * * *"),
            ("0 0 * * jan", "0 0 * * 1"),
            ("0 0 * janfeb *", "0 0 * 12 *"),
            ("0 0 * * */fri", "0 0 * * */5"),
            ("0 0 * * sun-sun", "0 0 * * *"),
            ("0 0 * * 1,L", "0 0 * * 1"),
            ("0 0 * * 5#2L", "0 0 * * 5#L"),
            ("0 0 * * 5LL", "0 0 * * 5#L"),
            ("0 0 15W5 * *", "0 0 15W * *"),
            ("0 0 L,LW * *", "0 0 LW * *"),
            ("0 0 , * 1", "0 0 * * 1"),
            ("0 0 3 * L", "0 0 3 * *"),
            ("@monthly", "0 0 1 * *"),
        ] {
            assert_eq!(first_times(stored), Ok(first_times(meaning).unwrap()));
        }
    }

    #[test]
    fn what_the_previous_release_refuses_is_refused() {
        for refused in [
            "@midnight",
            "*,5 * * * *",
            "*, * * * *",
            "0 0 ?,1 * *",
            "0 0 * * 5-6L",
            "0 0 * * 5#1/2L",
            "0 0 15Wx * *",
            "0 0 , * *",
            "0 0 * * L",
            "0 0 1 * +",
            "0 0 1 * L,+1",
        ] {
            assert!(first_times(refused).is_err(), "{refused}");
        }
    }
}
