//! The stored forms of requested runs.

use std::collections::BTreeMap;

use serde_json::{Value, from_value, json};

use super::*;
use crate::desired::engine::Registers;
use crate::desired::register::newest;
use crate::model::{Job, RunId};

const RUN: RunId = RunId::Asked(1);

fn stored(document: &Document, key: &str) -> Value {
    let (_, register) = newest(Registers::values(&document.engine, key)).unwrap();
    register.unwrap().value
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
fn a_request_and_its_run_reach_another_node_in_the_plain_form() {
    for (fields, gang) in [
        (json!({}), false),
        (json!({}), true),
        (json!({"parameters": {"DAY": "monday"}, "call": "7"}), false),
        (json!({"instant": 60}), false),
        (json!({"after": {"default/first": "ask-1"}}), false),
        (json!({"feeds": true}), false),
        (json!({"done": "0-2,5", "retries": "ask-0"}), false),
    ] {
        let ask: Ask = from_value(fields).unwrap();
        let document = begun(&ask, gang);
        assert_eq!(stored(&document, "job/default/work/ask-1"), json!(ask));
        assert!(stored(&document, "svc/default/work/jobs")["runs"]["ask-1"].is_object());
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

#[test]
fn the_hidden_runs_of_a_stored_record_are_read() {
    let read = |record| <jobs::JobsValue as value::Value>::read(record).unwrap();
    let plain = read(json!({"runs": {"ask-1": {}, "ask-2": {}}}));
    assert_eq!(plain.runs.len(), 2);
    assert_eq!(
        read(json!({"runs": {"ask-1": {}}, "hidden": {"ask-2": {}}})),
        plain
    );
    assert_eq!(read(json!({"hidden": {"ask-1": {}, "ask-2": {}}})), plain);
}
