//! Metrics of the HTTP proxy.

use dunlin_lb::http::{ANSWER_BUCKETS, RouteTally};

use super::text::{Kind, Text};

const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// Responses per route: counts by status class, and latency.
pub(super) fn of_http_proxy(text: &mut Text, tallies: &[RouteTally]) {
    if tallies.is_empty() {
        return;
    }
    let labels = |tally: &RouteTally| {
        [
            ("service", tally.service.to_string()),
            ("host", tally.host.clone()),
            ("path", tally.path.clone()),
        ]
    };
    text.family(
        "dunlin_http_answers_total",
        Kind::Counter,
        "Answers of the HTTP proxy, by route and kind of status.",
    );
    for tally in tallies {
        for (class, count) in CLASSES.iter().zip(tally.statuses) {
            text.value_with(&labels(tally), ("status", class), count);
        }
    }
    text.family(
        "dunlin_http_answer_seconds",
        Kind::Histogram,
        "Time until the HTTP proxy had the head of an answer.",
    );
    for tally in tallies {
        text.histogram(
            &labels(tally),
            &ANSWER_BUCKETS,
            &tally.times,
            tally.time_sum,
        );
    }
}
