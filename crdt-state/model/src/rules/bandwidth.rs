//! Limits of a replica's bandwidth.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const UNITS: [(&str, u64); 3] = [
    ("gbit", 1_000_000_000),
    ("mbit", 1_000_000),
    ("kbit", 1_000),
];

/// Limits in bits a second; none when absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Bandwidth {
    /// Towards the replica.
    #[serde(rename = "in", skip_serializing_if = "Option::is_none")]
    pub inbound: Option<u64>,
    /// From the replica.
    #[serde(rename = "out", skip_serializing_if = "Option::is_none")]
    pub outbound: Option<u64>,
}

impl Bandwidth {
    /// Below the lowest rate, one packet takes longer than most programs wait.
    pub const RATES: std::ops::RangeInclusive<u64> = 16_000..=400_000_000_000;

    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_valid(&self) -> bool {
        let mut rates = self.inbound.iter().chain(&self.outbound);
        rates.all(|rate| Self::RATES.contains(rate))
    }

    /// These limits, or else the default ones, and at most the ceiling.
    #[must_use]
    pub fn within(self, default: Self, ceiling: Self) -> Self {
        let of = |side: fn(Self) -> Option<u64>| {
            let asked = side(self).or(side(default));
            asked.into_iter().chain(side(ceiling)).min()
        };
        Self {
            inbound: of(|limits| limits.inbound),
            outbound: of(|limits| limits.outbound),
        }
    }

    /// Reads a rate such as `50mbit` or `1.5gbit`. It refuses `mb` and `mbps`, which mean bits to some and bytes to `tc`.
    pub fn rate(text: &str) -> Result<u64, String> {
        let lower = text.trim().to_ascii_lowercase();
        let lower = lower.strip_suffix("/s").unwrap_or(&lower);
        let rate = UNITS.iter().find_map(|(unit, bits)| {
            let number: f64 = lower.strip_suffix(unit)?.trim().parse().ok()?;
            Some((number * *bits as f64).round() as u64)
        });
        rate.filter(|rate| Self::RATES.contains(rate)).ok_or_else(|| {
            format!(
                "'{text:.40}' is not a rate; write kbit, mbit or gbit, from 16kbit to 400gbit, such as 50mbit"
            )
        })
    }

    pub fn show_rate(rate: Option<u64>) -> String {
        let Some(rate) = rate else {
            return "any".to_owned();
        };
        let unit = UNITS.iter().find(|(_, bits)| rate >= *bits);
        let (unit, bits) = unit.unwrap_or(&UNITS[2]);
        format!("{}{unit}", rate as f64 / *bits as f64)
    }
}

impl fmt::Display for Bandwidth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [inbound, outbound] = [self.inbound, self.outbound].map(Self::show_rate);
        match inbound == outbound {
            true => f.write_str(&inbound),
            false => write!(f, "in={inbound},out={outbound}"),
        }
    }
}

impl FromStr for Bandwidth {
    type Err = String;

    /// Reads `any`, one rate for both directions, or `in=50mbit,out=20mbit`.
    fn from_str(text: &str) -> Result<Self, String> {
        let rate = |text: &str| (text != "any").then(|| Self::rate(text)).transpose();
        let mut limits = Self::default();
        for part in text.split(',').map(str::trim) {
            match part.split_once('=') {
                Some(("in", text)) => limits.inbound = rate(text)?,
                Some(("out", text)) => limits.outbound = rate(text)?,
                None if !text.contains(',') => {
                    (limits.inbound, limits.outbound) = (rate(part)?, rate(part)?);
                }
                _ => return Err("write one rate, or both as in=50mbit,out=20mbit".to_owned()),
            }
        }
        Ok(limits)
    }
}
