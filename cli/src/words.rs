//! Parsers for argument values: durations, instants, `KEY=VALUE`.

use std::time::Duration;

use dunlin_compose::units;
use dunlin_state::windows;

/// Reads a duration such as `1m30s`; a bare number is seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_with_a_unit) => units::milliseconds(text).map(Duration::from_millis),
    }
}

/// A time given as an age (`10m`), a timestamp (`2026-12-22T15:00:00Z`), or seconds since the Unix epoch
/// (`1700000000`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// This many milliseconds ago.
    Ago(u64),
    /// Milliseconds since the Unix epoch.
    At(u64),
}

impl Since {
    /// The instant in milliseconds since the Unix epoch.
    pub fn instant(self, now: u64) -> u64 {
        match self {
            Self::Ago(ms) => now.saturating_sub(ms),
            Self::At(ms) => ms,
        }
    }
}

pub(crate) fn since(text: &str) -> Result<Since, String> {
    /// Bare numbers from here on are instants (September 2001), smaller ones are seconds ago.
    const FIRST_INSTANT_S: u64 = 1_000_000_000;
    match text.parse::<u64>() {
        Ok(seconds) if seconds >= FIRST_INSTANT_S => Ok(Since::At(seconds.saturating_mul(1000))),
        Ok(_) | Err(_) => match time(text) {
            Some(at) => Ok(Since::At(at)),
            None => {
                let ago = duration(text)
                    .map_err(|error| format!("{error}, or a time such as '2026-12-22T15:00'"))?;
                Ok(Since::Ago(
                    u64::try_from(ago.as_millis()).unwrap_or(u64::MAX),
                ))
            }
        },
    }
}

/// Parses a date, or a date and time as in RFC 3339; UTC unless it names another offset.
fn time(text: &str) -> Option<u64> {
    let (day, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let end = time.find(['Z', 'z', '+', '-']).unwrap_or(time.len());
    let (time, offset) = time.split_at(end);
    let (time, fraction) = time.split_once('.').unwrap_or((time, ""));
    let at = windows::instant(&format!("{day} {time}"), "UTC").ok()?;
    let at = at + format!("{fraction}000").get(..3)?.parse::<u64>().ok()?;
    let ahead = |offset: &str| {
        let (hours, minutes) = offset.split_once(':')?;
        let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
        Some((u64::from(hours) * 60 + u64::from(minutes)) * 60_000)
    };
    match offset.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => Some(at),
        Some(("+", offset)) => at.checked_sub(ahead(offset)?),
        Some(("-", offset)) => at.checked_add(ahead(offset)?),
        Some((_, _)) => None,
    }
}

/// Reads `SERVICE` or `SERVICE.SLOT`. Names are DNS labels, so that the first dot ends the name.
pub(crate) fn service_and_slot(text: &str) -> (&str, Option<&str>) {
    match text.split_once('.') {
        Some((name, slot)) => (name, Some(slot)),
        None => (text, None),
    }
}

/// Reads `KEY=VALUE`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        Some(_) | None => Err(format!("'{text}' is not KEY=VALUE")),
    }
}

/// Parses a rate in bits a second, such as `100mbit`, into bytes a second.
#[cfg(feature = "daemon")]
pub(crate) fn bit_rate(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let units = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    let bits = units.iter().find_map(|(unit, bits)| {
        let number = lower.trim_end_matches("/s").strip_suffix(unit)?;
        Some(number.trim().parse::<f64>().ok()? * bits)
    });
    match bits {
        _ if text == "0" => Ok(0),
        Some(bits) if bits == 0.0 || (1e5..=1e12).contains(&bits) => Ok((bits / 8.0) as u64),
        _ => Err("write 0, or a rate from 100kbit to 1000gbit, such as 50mbit".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_bits_with_a_unit() {
        assert_eq!(bit_rate("0"), Ok(0));
        assert_eq!(bit_rate("100mbit"), Ok(12_500_000));
        assert_eq!(bit_rate("1.5 Gbit/s"), Ok(187_500_000));
        for bad in ["", "100", "10mb", "1kbit", "-1mbit", "NaNmbit", "infgbit"] {
            assert!(bit_rate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations() {
        for (text, ms) in [
            ("0", 0),
            ("90", 90_000),
            ("90s", 90_000),
            ("1m30s", 90_000),
            ("500ms", 500),
            ("2h", 7_200_000),
            ("1d1ms", 86_400_001),
            ("1.5s", 1_500),
            ("1", 1_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["", "s", "1x", "1m30", "-1s", "99999999999999999999s", "1 s"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn instants() {
        assert_eq!(since("10m").unwrap().instant(1_000_000), 400_000);
        assert_eq!(since("10m").unwrap().instant(5), 0);
        assert_eq!(since("1700000000").unwrap().instant(5), 1_700_000_000_000);
        assert_eq!(since("60").unwrap().instant(100_000), 40_000);
        let noon = Ok(Since::At(1_700_049_600_000));
        for text in [
            "2023-11-15T12:00:00Z",
            "2023-11-15T12:00:00.000456789Z",
            "2023-11-15T12:00",
            "2023-11-15 12:00:00",
            "2023-11-15T14:30:00+02:30",
            "2023-11-15T07:00:00-05:00",
        ] {
            assert_eq!(since(text), noon, "{text}");
        }
        assert_eq!(
            since("2023-11-15T12:00:00.12Z"),
            Ok(Since::At(1_700_049_600_120))
        );
        assert_eq!(since("2023-11-15"), Ok(Since::At(1_700_006_400_000)));
        for bad in [
            "yesterday",
            "2023-11",
            "2023-02-30",
            "2023-11-15T12:00+2",
            "2023-11-15Z",
        ] {
            assert!(since(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn pairs() {
        let both = |k: &str, v: &str| Ok((k.to_owned(), v.to_owned()));
        assert_eq!(pair("a=b=c"), both("a", "b=c"));
        assert_eq!(pair("a="), both("a", ""));
        assert!(pair("=b").is_err() && pair("a").is_err());
    }
}
