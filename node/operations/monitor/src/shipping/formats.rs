//! Formats log lines for each kind of target.

use std::collections::BTreeMap;

use dunlin_runtime::{LogLine, LogStream};
use dunlin_state::model::SlotId;
use dunlin_state::model::human::timestamp;
use serde_json::{Value, json};

const NANOS: u64 = 1_000_000;

/// Facility "daemon", with the severities "error" and "info".
const ERROR: u8 = 3 * 8 + 3;
const INFO: u8 = 3 * 8 + 6;

/// Maximum length of syslog's APP-NAME field.
const APP_NAME: usize = 48;

const fn stream(line: &LogLine) -> &'static str {
    match line.stream {
        LogStream::Out => "stdout",
        LogStream::Err => "stderr",
    }
}

fn text(line: &LogLine) -> String {
    String::from_utf8_lossy(&line.text).into_owned()
}

/// A body for Loki's push API. Loki deduplicates equal lines with the same timestamp, so each line gets its own
/// nanosecond.
pub(super) fn loki(node: &str, lines: &[(SlotId, LogLine)]) -> Value {
    let mut streams: BTreeMap<(&SlotId, &str), Vec<[String; 2]>> = BTreeMap::new();
    let mut last: BTreeMap<(&SlotId, &str), u64> = BTreeMap::new();
    for (slot, line) in lines {
        let key = (slot, stream(line));
        let before = last.entry(key).or_default();
        *before = (line.at * NANOS).max(*before + 1);
        let values = streams.entry(key).or_default();
        values.push([before.to_string(), text(line)]);
    }
    let streams = streams.into_iter().map(|((slot, stream), values)| {
        let labels = json!({
            "node": node,
            "namespace": slot.service.namespace(),
            "service": slot.service.name(),
            "slot": slot.slot.to_string(),
            "stream": stream,
        });
        json!({ "stream": labels, "values": values })
    });
    json!({ "streams": streams.collect::<Vec<_>>() })
}

/// `ExportLogsServiceRequest` in JSON, with attribute names from OpenTelemetry's semantic conventions.
pub(super) fn opentelemetry(node: &str, lines: &[(SlotId, LogLine)]) -> Value {
    let word = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
    let mut records: BTreeMap<&SlotId, Vec<Value>> = BTreeMap::new();
    for (slot, line) in lines {
        let at = (line.at * NANOS).to_string();
        let record = json!({
            "timeUnixNano": at,
            "observedTimeUnixNano": at,
            "body": { "stringValue": text(line) },
            "attributes": [word("log.iostream", stream(line))],
        });
        records.entry(slot).or_default().push(record);
    }
    let resources = records.into_iter().map(|(slot, records)| {
        let service = &slot.service;
        let attributes = [
            word("service.name", service.name()),
            word("service.namespace", service.namespace()),
            word("service.instance.id", &format!("{service}.{}", slot.slot)),
            word("host.name", node),
        ];
        json!({
            "resource": { "attributes": attributes },
            "scopeLogs": [{ "scope": { "name": "dunlin" }, "logRecords": records }],
        })
    });
    json!({ "resourceLogs": resources.collect::<Vec<_>>() })
}

/// Messages of RFC 5424, without framing.
pub(super) fn syslog(node: &str, lines: &[(SlotId, LogLine)]) -> Vec<String> {
    let message = |(slot, line): &(SlotId, LogLine)| {
        let at = timestamp(line.at);
        let priority = match line.stream {
            LogStream::Out => INFO,
            LogStream::Err => ERROR,
        };
        let name: String = slot.service.to_string().chars().take(APP_NAME).collect();
        let text = text(line).replace(['\r', '\n', '\0'], " ");
        format!("<{priority}>1 {at} {node} {name} {} - - {text}", slot.slot)
    };
    lines.iter().map(message).collect()
}
