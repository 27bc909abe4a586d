//! Formats sizes, spans of time and instants for people. Instants are milliseconds since the Unix epoch.

use std::fmt;

use bytesize::ByteSize;
use chrono::{DateTime, SecondsFormat, Utc};

/// Bytes in binary units, with one decimal unless it is zero: `512 MiB`, `1.5 GiB`.
///
/// It rounds down, so that a host with 1.99 GiB free does not seem to have room for 2 GiB.
pub fn size(bytes: u64) -> String {
    let exact = format!("{:.15}", ByteSize(bytes).display().iec());
    let (number, unit) = exact.split_once(' ').unwrap_or_default();
    let end = number.find('.').map_or(number.len(), |point| point + 2);
    format!("{} {unit}", number[..end].trim_end_matches(".0"))
}

/// A span of time in one unit, rounded down. It displays as `12 s`, `3 min`, `5 h` or `9 days`.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    count: u64,
    unit: Unit,
}

#[derive(Debug, Clone, Copy)]
enum Unit {
    Second = 1_000,
    Minute = 60_000,
    Hour = 3_600_000,
    Day = 86_400_000,
}

impl Span {
    /// Milliseconds in their largest unit.
    pub fn of(ms: u64) -> Self {
        Self::with_at_least(1, ms)
    }

    /// Like [`Self::of`], but `90 min` rather than `1 h`, for spans on which people base a decision.
    pub fn precise(ms: u64) -> Self {
        Self::with_at_least(2, ms)
    }

    fn with_at_least(count: u64, ms: u64) -> Self {
        let unit = [Unit::Day, Unit::Hour, Unit::Minute]
            .into_iter()
            .find(|unit| ms / *unit as u64 >= count)
            .unwrap_or(Unit::Second);
        Self {
            count: ms / unit as u64,
            unit,
        }
    }

    /// One word, for a column of a table: `12s`, `3m`, `5h`, `9d`.
    pub fn short(self) -> String {
        let letter = match self.unit {
            Unit::Second => 's',
            Unit::Minute => 'm',
            Unit::Hour => 'h',
            Unit::Day => 'd',
        };
        format!("{}{letter}", self.count)
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self.unit {
            Unit::Second => "s",
            Unit::Minute => "min",
            Unit::Hour => "h",
            Unit::Day if self.count == 1 => "day",
            Unit::Day => "days",
        };
        write!(f, "{} {unit}", self.count)
    }
}

/// An instant in the calendar. RFC 3339 has no year after 9999, so later instants count as that year's last second.
pub fn utc(ms: u64) -> DateTime<Utc> {
    const LAST_SECOND: u64 = 253_402_300_799_000;
    DateTime::from_timestamp_millis(ms.min(LAST_SECOND).cast_signed()).unwrap_or_default()
}

/// An instant as RFC 3339: `2026-01-31T23:59:59.120Z`.
pub fn timestamp(ms: u64) -> String {
    utc(ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Like [`timestamp`], without the fraction of a second.
pub fn to_the_second(ms: u64) -> String {
    utc(ms).to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// An instant for a sentence: `2026-01-31 23:59 UTC`.
pub fn in_words(ms: u64) -> String {
    utc(ms).format("%Y-%m-%d %H:%M UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_down() {
        for (bytes, text) in [
            (0, "0 B"),
            (1_000, "1000 B"),
            (1_024, "1 KiB"),
            (10 << 10, "10 KiB"),
            ((1 << 20) - 1, "1023.9 KiB"),
            (100 << 20, "100 MiB"),
            ((1 << 30) + 1, "1 GiB"),
            (3 << 29, "1.5 GiB"),
            ((2 << 30) - 1, "1.9 GiB"),
            ((2 << 40) - 1, "1.9 TiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn a_precise_span_changes_its_unit_later() {
        for (seconds, short, usual, precise) in [
            (0, "0s", "0 s", "0 s"),
            (60, "1m", "1 min", "60 s"),
            (120, "2m", "2 min", "2 min"),
            (7_199, "1h", "1 h", "119 min"),
            (172_799, "1d", "1 day", "47 h"),
            (172_800, "2d", "2 days", "2 days"),
        ] {
            let ms = seconds * 1_000 + 999;
            assert_eq!(Span::of(ms).short(), short);
            assert_eq!(Span::of(ms).to_string(), usual);
            assert_eq!(Span::precise(ms).to_string(), precise);
        }
    }

    #[test]
    fn instants_are_in_utc_and_end_with_the_year_9999() {
        let leap_day = 951_825_600_120;
        assert_eq!(timestamp(leap_day), "2000-02-29T12:00:00.120Z");
        assert_eq!(to_the_second(leap_day), "2000-02-29T12:00:00Z");
        assert_eq!(in_words(leap_day), "2000-02-29 12:00 UTC");
        assert_eq!(to_the_second(u64::MAX), "9999-12-31T23:59:59Z");
    }
}
