//! User-defined alert rules, which add to the built-in alerts.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use dunlin_model::{ItemKey, ServiceKey};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::metrics::parse_metrics;

/// A user-defined rule. It is stored as a config in the namespace of the receivers that it notifies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AlertRule {
    #[serde(flatten)]
    pub trigger: Trigger,
    /// The service to watch. If absent, the rule covers all services, or the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceKey>,
    /// Milliseconds for which the condition must hold.
    #[serde(default)]
    pub for_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trigger {
    Figure(Comparison),
    /// A regular expression to search for in log lines.
    Log(String),
}

/// A threshold condition as the user wrote it: `cpu > 90%`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Comparison {
    text: String,
    pub figure: String,
    /// Labels that a metric must have.
    pub labels: BTreeMap<String, String>,
    /// Whether the rule fires above the limit rather than below it.
    pub above: bool,
    /// In bytes, in percent, or in the metric's own unit.
    pub limit: f64,
    pub unit: Unit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    None,
    Percent,
    Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadAlertRule {
    #[error("'{0}' is not a comparison: write for example 'cpu > 90%' or 'memory > 2GB'")]
    Comparison(String),
    #[error(
        "there is no figure '{0}': use cpu, memory, disk or requests, or a metric as in `dunlin metrics`"
    )]
    Figure(String),
    #[error("{0}")]
    Unit(&'static str),
}

impl AlertRule {
    /// Name prefix of the configs that hold rules.
    const PREFIX: &str = dunlin_model::ALERT_RULE_PREFIX;

    /// The rule's name, if this config is a rule.
    pub fn name(config: &ItemKey) -> Option<&str> {
        config.name().strip_prefix(Self::PREFIX)
    }

    /// The name of the config that holds the rule `name`.
    pub fn config(name: &str) -> String {
        format!("{}{name}", Self::PREFIX)
    }
}

impl Comparison {
    /// Whether the figure is the full name of a metric, and no short name such as `cpu`.
    pub fn is_metric(&self) -> bool {
        ["dunlin_", "process_"]
            .iter()
            .any(|p| self.figure.starts_with(p))
    }

    fn check(&self) -> Result<(), BadAlertRule> {
        let is_metric = self.is_metric();
        match (self.figure.as_str(), self.unit) {
            ("cpu", Unit::Percent)
            | ("memory" | "disk", Unit::Percent | Unit::Bytes)
            | ("requests", Unit::None) => Ok(()),
            ("cpu", _) => Err(BadAlertRule::Unit("cpu is compared in percent: cpu > 90%")),
            ("memory" | "disk", _) => Err(BadAlertRule::Unit(
                "memory and disk are compared in percent or bytes: memory > 90%, memory > 2GB",
            )),
            ("requests", _) => Err(BadAlertRule::Unit(
                "requests are compared per second: requests > 100",
            )),
            (_, Unit::None | Unit::Bytes) if is_metric => Ok(()),
            (_, Unit::Percent) if is_metric => Err(BadAlertRule::Unit(
                "a metric is compared as `dunlin metrics` shows it, and not in percent",
            )),
            _ => Err(BadAlertRule::Figure(self.figure.clone())),
        }
    }
}

impl FromStr for Comparison {
    type Err = BadAlertRule;

    fn from_str(text: &str) -> Result<Self, BadAlertRule> {
        let bad = || BadAlertRule::Comparison(text.chars().take(80).collect());
        // Label values may contain `<` and `>`.
        let labels = text.rfind('}').unwrap_or(0);
        let sign = text[labels..].find(['<', '>']).ok_or_else(bad)? + labels;
        let series = format!("{} 0", text[..sign].trim());
        let series = parse_metrics(&series).map_err(|_bad| bad())?.pop();
        let series = series.ok_or_else(bad)?;
        let (limit, unit) = amount(text[sign + 1..].trim()).ok_or_else(bad)?;
        let comparison = Self {
            text: text.trim().to_owned(),
            figure: series.name,
            labels: series.labels,
            above: text[sign..].starts_with('>'),
            limit,
            unit,
        };
        comparison.check()?;
        Ok(comparison)
    }
}

/// Reads `90%`, `2GB` or `0.5`.
fn amount(text: &str) -> Option<(f64, Unit)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let number: f64 = number.parse().ok()?;
    let bytes = |power| Some((number * f64::from(1 << power), Unit::Bytes));
    match unit.trim().to_ascii_lowercase().as_str() {
        "" => Some((number, Unit::None)),
        "%" => Some((number, Unit::Percent)),
        "k" | "kb" => bytes(10),
        "m" | "mb" => bytes(20),
        "g" | "gb" => bytes(30),
        "t" | "tb" => Some((
            number * f64::from(1 << 20) * f64::from(1 << 20),
            Unit::Bytes,
        )),
        _ => None,
    }
}

impl TryFrom<String> for Comparison {
    type Error = BadAlertRule;

    fn try_from(text: String) -> Result<Self, BadAlertRule> {
        text.parse()
    }
}

impl From<Comparison> for String {
    fn from(comparison: Comparison) -> Self {
        comparison.text
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_is_read_as_people_write_it() {
        let read = |text: &str| {
            let read = text.parse::<Comparison>().unwrap();
            (read.figure, read.above, read.limit, read.unit)
        };
        let cpu = ("cpu".to_owned(), true, 90.0, Unit::Percent);
        assert_eq!(read("cpu > 90%"), cpu);
        assert_eq!(read("cpu>90 %"), cpu);
        let memory = ("memory".to_owned(), true, 1_610_612_736.0, Unit::Bytes);
        assert_eq!(read("memory > 1.5gb"), memory);
        let metric = r#"dunlin_http_answers_total{host="a>b",status="5xx"} > 0.1"#;
        let metric: Comparison = metric.parse().unwrap();
        assert_eq!((metric.labels["host"].as_str(), metric.limit), ("a>b", 0.1));
        for bad in [
            "",
            "cpu",
            "cpu > ",
            "cpu > much",
            "cpu > 90",
            "memory > 5",
            "requests > 5%",
            "load > 5",
            "dunlin_nodes > 5%",
            "dunlin_nodes{ > 5",
        ] {
            assert!(bad.parse::<Comparison>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_rule_is_stored_as_it_was_written() {
        let rule = AlertRule {
            trigger: Trigger::Figure("cpu > 90%".parse().unwrap()),
            service: Some("shop/web".parse().unwrap()),
            for_ms: 60_000,
        };
        let text = serde_json::to_string(&rule).unwrap();
        assert_eq!(
            text,
            r#"{"figure":"cpu > 90%","service":"shop/web","for_ms":60000}"#
        );
        assert_eq!(serde_json::from_str::<AlertRule>(&text).unwrap(), rule);
    }
}
