//! Which requested runs a node of release 0.1.0 sees.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, from_value, json};

use super::*;
use crate::desired::engine::Registers;
use crate::desired::register::newest;
use crate::model::{Job, RunId};

const RUN: RunId = RunId::Asked(1);

/// As release 0.1.0 declares it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EarlierAsk {
    cancelled: bool,
}

fn stored(document: &Document, key: &str) -> Value {
    let (_, register) = newest(Registers::values(&document.engine, key)).unwrap();
    register.unwrap().value
}

/// Whether release 0.1.0 derives the run from its request, and from its record.
fn starts_earlier(document: &Document) -> (bool, bool) {
    let ask = from_value::<EarlierAsk>(stored(document, "job/default/work/ask-1"));
    let record = stored(document, "svc/default/work/jobs");
    (
        ask.is_ok_and(|ask| !ask.cancelled),
        record["runs"]
            .get("ask-1")
            .is_some_and(|run| run["result"].is_null()),
    )
}

/// Another node's document, once the run is requested and its start recorded.
fn begun(ask: &Ask, gang: bool) -> Document {
    let job = Some(Box::new(Job {
        manual: true,
        gang,
        ..Job::default()
    }));
    let record = RunRecord {
        runs: BTreeMap::from([(RUN, RunState::default())]),
        ..RunRecord::default()
    };
    let commands = [
        deploy(
            "work",
            ServiceSpec {
                job,
                ..spec("work")
            },
        ),
        Command::AskRun {
            service: key("work"),
            run: RUN,
            ask: Box::new(ask.clone()),
        },
        Command::RecordRuns {
            service: key("work"),
            record,
        },
    ];
    let (mut here, mut there) = (Document::new(actor(1)), Document::new(actor(2)));
    feed(
        &mut there,
        &commands.map(|command| write(&mut here, command, 1)),
    );
    there.compact(LATE).unwrap();
    there
}

#[test]
fn an_earlier_release_sees_only_the_runs_that_it_understands() {
    for (fields, gang, is_seen) in [
        (json!({}), false, true),
        (json!({"call": "7", "retries": "ask-0"}), false, true),
        (json!({}), true, false),
        (
            json!({"parameters": {"DAY": "monday"}, "call": "7"}),
            false,
            false,
        ),
        (json!({"instant": 60}), false, false),
        (json!({"after": {"default/first": "ask-1"}}), false, false),
        (json!({"feeds": true}), false, false),
        (json!({"done": "0-2,5", "retries": "ask-0"}), false, false),
    ] {
        let ask: Ask = from_value(fields).unwrap();
        let document = begun(&ask, gang);
        assert_eq!(starts_earlier(&document), (is_seen, is_seen), "{ask:?}");
        let jobs = service(&document, "work").unwrap().jobs;
        assert_eq!(**jobs.asks.get(&RUN).unwrap(), ask);
        assert!(jobs.runs.contains_key(&RUN));
    }
}

#[test]
fn both_stored_forms_of_a_request_are_read() {
    let read = <Ask as value::Value>::read;
    let named = json!({
        "cancelled": true, "parameters": {"A": "1"}, "instant": 60, "after": {"a/b": "ask-1"},
        "retries": "ask-0", "done": "0-2", "call": "7",
    });
    let listed = json!([true, {"A": "1"}, 60, {"a/b": "ask-1"}, false, "ask-0", "0-2", "7"]);
    assert_eq!(read(named).unwrap(), read(listed).unwrap());
}
