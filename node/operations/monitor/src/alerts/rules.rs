//! User-defined alert rules: metric thresholds and log patterns.
//!
//! Each node evaluates the rules against its own metrics and logs. The metrics are the ones that Prometheus scrapes;
//! counters are compared as rates per second.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_api::{AlertRule, Comparison, Sample, Trigger, Unit, parse_metrics};
use dunlin_base::Caller;
use dunlin_runtime::LogLine;
use dunlin_state::desired::Items;
use dunlin_state::desired::{ProgramText, TrustRecords};
use dunlin_state::model::human::size;
use dunlin_state::model::{LogPattern, Problem, Receiver, ServiceKey, SlotId, alert_text};
use tokio::time::Instant;

use super::problems::{as_before, problem};
use crate::Monitor;
use crate::follower::Follower;
use crate::metrics::metrics_text;

/// How long a matching log line keeps its alert firing, so that repeated lines cause only one message.
const LASTS: Duration = Duration::from_secs(600);

/// The file that stores the search position in each log.
const PLACES: &str = "alerts.json";

/// A figure's name, then the metric to compare and the metric of its total: first for nodes, then for replicas.
type Figure = (
    &'static str,
    Option<[&'static str; 2]>,
    Option<[&'static str; 2]>,
);

/// The short names that users can give for metrics. For a replica, 100% CPU is one core.
const FIGURES: [Figure; 4] = [
    (
        "cpu",
        Some(["dunlin_host_cpu_seconds_total", "dunlin_host_cpus"]),
        Some(["dunlin_replica_cpu_seconds_total", ""]),
    ),
    (
        "memory",
        Some(["dunlin_host_memory_used_bytes", "dunlin_host_memory_bytes"]),
        Some([
            "dunlin_replica_memory_bytes",
            "dunlin_replica_memory_limit_bytes",
        ]),
    ),
    (
        "disk",
        Some(["dunlin_disk_used_bytes", "dunlin_disk_size_bytes"]),
        None,
    ),
    ("requests", None, Some(["dunlin_proxy_requests_total", ""])),
];

#[derive(Debug, Clone)]
pub(super) struct Rule {
    name: String,
    /// The rule's namespace. The receivers of this namespace get its alerts.
    namespace: String,
    rule: AlertRule,
    pattern: Option<LogPattern>,
}

impl Rule {
    fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && self.namespace == other.namespace && self.rule == other.rule
    }

    fn of_nodes(&self) -> bool {
        self.rule.service.is_none() && self.namespace == Receiver::EVERYTHING
    }

    fn is_about(&self, service: &ServiceKey) -> bool {
        let template = service.template();
        let near = [
            Receiver::EVERYTHING,
            service.namespace(),
            template.namespace(),
        ];
        let is_near = near.contains(&self.namespace.as_str());
        is_near
            && self
                .rule
                .service
                .as_ref()
                .is_none_or(|only| only == service || *only == template)
    }
}

#[derive(Debug, Default)]
pub(super) struct Rules {
    all: Vec<Rule>,
    /// The items from which the rules were read.
    source: Weak<Items>,
    node: String,
    before: Option<(Instant, Vec<Sample>)>,
    /// The time at which each figure crossed its threshold.
    beyond: BTreeMap<String, Instant>,
    figures: Vec<Problem>,
    /// Matching log lines, with the time at which each alert expires and the rule that has raised it.
    lines: BTreeMap<String, (Instant, Problem, Rule)>,
    follower: Option<Follower>,
}

/// Reads all rules. Their number is limited when they are written. Unchanged ones keep their compiled expression.
fn rules(items: &Items, known: &[Rule]) -> Vec<Rule> {
    let rules = items.configs.iter().filter_map(|(key, item)| {
        let name = AlertRule::name(key)?.to_owned();
        let rule: AlertRule = serde_json::from_slice(&item.stored).ok()?;
        let same = known.iter().find(|known| known.rule == rule);
        let compiled = same.and_then(|known| known.pattern.clone());
        let pattern = match &rule.trigger {
            Trigger::Log(pattern) => Some(compiled.or_else(|| LogPattern::new(pattern))?),
            Trigger::Figure(_) => None,
        };
        Some(Rule {
            name,
            namespace: key.namespace().to_owned(),
            rule,
            pattern,
        })
    });
    rules.collect()
}

impl Rules {
    /// Reads the rules again if secrets or configs have changed.
    async fn update(&mut self, context: &Monitor) {
        let source = self.source.clone();
        let asked = context.engine.ask(move |engine| {
            let items = &engine.desired().items;
            if source.ptr_eq(&Arc::downgrade(items)) {
                return None;
            }
            let mut secrets = items.secrets.iter();
            // A leaf does not know the receivers.
            let heard =
                engine.is_leaf() || secrets.any(|(key, item)| Receiver::is(key, &item.labels));
            Some((engine.report().name, items.clone(), heard))
        });
        let Ok(Some((node, items, heard))) = asked.await else {
            return;
        };
        self.source = Arc::downgrade(&items);
        if !heard {
            return self.set(node, Vec::new());
        }
        // On a thread of its own, because many large expressions take seconds to compile.
        let known = std::mem::take(&mut self.all);
        let all = tokio::task::spawn_blocking(move || rules(&items, &known)).await;
        self.set(node, all.unwrap_or_default());
    }

    fn set(&mut self, node: String, rules: Vec<Rule>) {
        self.lines
            .retain(|_, (.., by)| rules.iter().any(|rule| rule.is_same(by)));
        (self.node, self.all) = (node, rules);
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        let lines = self.lines.values().map(|(_, problem, _)| problem);
        self.figures.iter().chain(lines)
    }

    /// Compares all metrics with their thresholds.
    pub(super) async fn look_at_figures(&mut self, context: &Monitor) {
        // After a start, this may run before the first search.
        self.update(context).await;
        let figures = self.all.iter().any(|rule| rule.pattern.is_none());
        if !figures {
            (self.before, self.figures) = (None, Vec::new());
            return;
        }
        let text = metrics_text(context, &Caller::viewer("alerts")).await;
        let samples = text.ok().and_then(|text| parse_metrics(&text).ok());
        if let Some(samples) = samples {
            self.compare(samples, Instant::now());
        }
    }

    fn compare(&mut self, samples: Vec<Sample>, now: Instant) {
        let before = self.before.take();
        let look = Look {
            samples: &samples,
            before: before.as_ref().map(|(at, old)| (now - *at, old.as_slice())),
        };
        let (mut beyond, mut found) = (BTreeMap::new(), Vec::new());
        for rule in &self.all {
            let Trigger::Figure(wanted) = &rule.rule.trigger else {
                continue;
            };
            for (sample, value) in look.values(rule, wanted) {
                let is_beyond = match wanted.above {
                    true => value > wanted.limit,
                    false => value < wanted.limit,
                };
                if !is_beyond {
                    continue;
                }
                let (subject, namespace) = subject(sample);
                let alert = format!("rule.{}/{}{subject}", rule.name, self.node);
                let since = *self.beyond.get(&alert).unwrap_or(&now);
                beyond.insert(alert.clone(), since);
                if now - since >= Duration::from_millis(rule.rule.for_ms) {
                    let text = self.sentence(rule, wanted, &subject, value);
                    found.push(problem(alert, namespace, &text));
                }
            }
        }
        (self.beyond, self.figures) = (beyond, as_before(found, &self.figures));
        self.before = Some((now, samples));
    }

    fn sentence(&self, rule: &Rule, wanted: &Comparison, subject: &str, value: f64) -> String {
        let value = match wanted.unit {
            Unit::Percent => format!("{value:.0} %"),
            Unit::Bytes => size(value as u64),
            Unit::None if value.fract() == 0.0 => value.to_string(),
            Unit::None => format!("{value:.2}"),
        };
        let of = match subject.strip_prefix('/') {
            Some(subject) => format!("{subject} on node {}", self.node),
            None => format!("node {}", self.node),
        };
        let time = match rule.rule.for_ms / 1_000 {
            0 => String::new(),
            seconds @ 1..120 => format!(" for {seconds} s"),
            seconds => format!(" for {} min", seconds / 60),
        };
        let figure = &wanted.figure;
        format!(
            "{}: {figure} of {of} is {value} (rule: {wanted}{time})",
            rule.name
        )
    }

    /// Takes up changed rules, and searches the lines that replicas have logged since the last search.
    pub(super) async fn search(&mut self, context: &Monitor) {
        self.update(context).await;
        let now = Instant::now();
        self.lines.retain(|_, (until, ..)| *until > now);
        if self.all.iter().all(|rule| rule.pattern.is_none()) {
            if let Some(follower) = self.follower.take() {
                follower.end();
            }
            return;
        }
        let data_dir = &context.info.data_dir;
        let follower = self.follower.take();
        let mut follower = follower.unwrap_or_else(|| Follower::open(data_dir, PLACES));
        let is_wanted = |service: &ServiceKey| {
            let mut rules = self.all.iter();
            rules.any(|rule| rule.pattern.is_some() && rule.is_about(service))
        };
        let batch = follower.read(context, is_wanted).await;
        // The batch may have lines that were logged after a rule had arrived.
        self.update(context).await;
        let trust = context.authority.directory.view().trust;
        for (slot, line) in &batch.lines {
            self.match_line(slot, line, &trust, now);
        }
        follower.accept(batch).await;
        self.follower = Some(follower);
    }

    /// Saves the search positions.
    pub(super) async fn close(&mut self) {
        if let Some(follower) = &mut self.follower {
            follower.save().await;
        }
    }

    fn match_line(&mut self, slot: &SlotId, line: &LogLine, trust: &TrustRecords, now: Instant) {
        for rule in self.all.iter().filter(|rule| rule.is_about(&slot.service)) {
            let found = rule
                .pattern
                .as_ref()
                .is_some_and(|p| p.is_match(&line.text));
            if !found {
                continue;
            }
            let name = format!("{}.{}", slot.service, slot.slot);
            let alert = format!("rule.{}/{name}", rule.name);
            let summary = format!(
                "{}: {name} on node {} writes a matching line",
                rule.name, self.node
            );
            let text = ProgramText::new(summary, String::from_utf8_lossy(&line.text));
            let text = text.for_all_nodes(trust, slot.service.namespace());
            let namespace = Some(slot.service.namespace().to_owned());
            let new = problem(alert.clone(), namespace, &alert_text(&text));
            let known = self.lines.entry(alert);
            let known = known.or_insert_with(|| (now, new, rule.clone()));
            known.0 = now + LASTS;
        }
    }
}

/// The current and the previous metric samples.
struct Look<'a> {
    samples: &'a [Sample],
    before: Option<(Duration, &'a [Sample])>,
}

impl<'a> Look<'a> {
    /// The values that a rule compares, in the rule's unit.
    fn values(&self, rule: &Rule, wanted: &Comparison) -> Vec<(&'a Sample, f64)> {
        let figure = FIGURES.iter().find(|(name, ..)| *name == wanted.figure);
        let metrics = match figure {
            Some((_, nodes, _)) if rule.of_nodes() => *nodes,
            Some((_, _, replicas)) => *replicas,
            None => Some([wanted.figure.as_str(), ""]),
        };
        let Some([metric, whole]) = metrics else {
            return Vec::new();
        };
        let samples = self.samples.iter().filter(|sample| {
            let mut labels = wanted.labels.iter();
            sample.name == metric
                && labels.all(|(name, value)| sample.labels.get(name) == Some(value))
                && (rule.of_nodes() || service(sample).is_some_and(|s| rule.is_about(&s)))
        });
        let values = samples.filter_map(|sample| {
            let value = self.value(sample)?;
            let value = match wanted.unit {
                Unit::Percent => 100.0 * value / self.whole(sample, whole)?,
                Unit::Bytes | Unit::None => value,
            };
            Some((sample, value))
        });
        values.collect()
    }

    /// A counter's rate per second, or any other metric's current value.
    fn value(&self, sample: &Sample) -> Option<f64> {
        if !sample.name.ends_with("_total") {
            return Some(sample.value);
        }
        let (time, before) = self.before?;
        let before = find(before, &sample.name, sample)?;
        // The difference is negative after a counter reset.
        Some((sample.value - before).max(0.0) / time.as_secs_f64().max(1.0))
    }

    fn whole(&self, sample: &Sample, metric: &str) -> Option<f64> {
        match metric {
            "" => Some(1.0),
            metric => find(self.samples, metric, sample).filter(|whole| *whole > 0.0),
        }
    }
}

/// The value of `metric` with the same labels as `of`.
fn find(samples: &[Sample], metric: &str, of: &Sample) -> Option<f64> {
    let mut samples = samples.iter();
    let found = samples.find(|sample| sample.name == metric && sample.labels == of.labels);
    found.map(|sample| sample.value)
}

fn service(sample: &Sample) -> Option<ServiceKey> {
    let label = |name: &str| sample.labels.get(name);
    let text = format!("{}/{}", label("namespace")?, label("service")?);
    text.parse().ok()
}

/// Returns the suffix of the alert's name (a slash and the sample's subject) and the namespace. The suffix is empty if
/// the sample is about the node itself.
fn subject(sample: &Sample) -> (String, Option<String>) {
    let Some(service) = service(sample) else {
        let labels: Vec<&str> = sample.labels.values().map(String::as_str).collect();
        let labels = labels.join(",");
        let subject = if labels.is_empty() {
            labels
        } else {
            format!("/{labels}")
        };
        return (subject, None);
    };
    let slot = sample.labels.get("slot");
    let slot = slot.map_or_else(String::new, |slot| format!(".{slot}"));
    (
        format!("/{service}{slot}"),
        Some(service.namespace().to_owned()),
    )
}

#[cfg(test)]
mod tests {
    use dunlin_runtime::LogStream;
    use dunlin_state::model::Slot;

    use super::*;

    fn rule(name: &str, text: &str, service: Option<&str>, for_ms: u64) -> Rule {
        let rule = AlertRule {
            trigger: match text.split_once("log ") {
                Some((_, pattern)) => Trigger::Log(pattern.to_owned()),
                None => Trigger::Figure(text.parse().unwrap()),
            },
            service: service.map(|service| service.parse().unwrap()),
            for_ms,
        };
        Rule {
            name: name.to_owned(),
            namespace: Receiver::EVERYTHING.to_owned(),
            pattern: match &rule.trigger {
                Trigger::Log(pattern) => LogPattern::new(pattern),
                Trigger::Figure(_) => None,
            },
            rule,
        }
    }

    fn texts(rules: &Rules) -> Vec<&str> {
        rules
            .problems()
            .map(|problem| problem.text.as_str())
            .collect()
    }

    #[test]
    fn a_figure_is_reported_when_it_lasts_and_until_it_is_fine() {
        let mut rules = Rules::default();
        let all = vec![
            rule("hot", "cpu > 90%", None, 60_000),
            rule("leak", "memory > 1GB", Some("shop/web"), 0),
        ];
        rules.set("n1".to_owned(), all);
        let start = Instant::now();
        let mut look = |minute: u64, busy: u64, memory: u64| {
            let text = format!(
                "dunlin_host_cpus 2\ndunlin_host_cpu_seconds_total {busy}\n\
                 dunlin_replica_memory_bytes{{namespace=\"shop\",service=\"web\",slot=\"1\"}} {memory}\n\
                 dunlin_replica_memory_bytes{{namespace=\"shop\",service=\"db\",slot=\"0\"}} {memory}\n"
            );
            let samples = parse_metrics(&text).unwrap();
            rules.compare(samples, start + Duration::from_secs(60 * minute));
            texts(&rules).join("; ")
        };
        assert_eq!(look(0, 0, 0), "", "counters alone make no rate");
        assert_eq!(look(1, 119, 0), "", "it has to last");
        let hot = "hot: cpu of node n1 is 98 % (rule: cpu > 90% for 60 s)";
        assert_eq!(look(2, 237, 0), hot);
        assert_eq!(look(3, 357, 0), hot, "the text stays");
        let leak = "leak: memory of shop/web.1 on node n1 is 2 GiB (rule: memory > 1GB)";
        assert_eq!(look(4, 358, 2 << 30), leak);
        assert_eq!(look(5, 359, 0), "");
    }

    #[test]
    fn a_line_that_repeats_itself_is_one_problem() {
        let mut rules = Rules::default();
        rules.set("n1".to_owned(), vec![rule("panics", "log panic", None, 0)]);
        let slot = SlotId {
            service: "shop/web".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        for text in ["fine", "panic: a", "panic: b"] {
            let line = LogLine {
                at: 1,
                stream: LogStream::Err,
                text: text.as_bytes().to_vec(),
                partial: false,
            };
            rules.match_line(&slot, &line, &TrustRecords::default(), Instant::now());
        }
        assert_eq!(
            texts(&rules),
            ["panics: shop/web.0 on node n1 writes a matching line: panic: a"]
        );
        rules.set("n1".to_owned(), vec![rule("panics", "log panic", None, 0)]);
        assert_eq!(texts(&rules).len(), 1, "the rule is unchanged");
        let mut namesake = rule("panics", "log panic", None, 0);
        namesake.namespace = "blog".to_owned();
        rules.set("n1".to_owned(), vec![namesake]);
        assert!(
            texts(&rules).is_empty(),
            "only another project's rule is left"
        );
    }
}
