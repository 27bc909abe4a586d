//! Requested runs, queues, gangs and resizing, with real daemons and processes.

use std::fs;

use serde_json::{Value, json};

use crate::daemon::{Daemon, Said, address, base, program, said, until};

fn ask(node: &Daemon, line: &str) -> Said {
    node.ask(&Vec::from_iter(line.split(' ')))
}

fn read(node: &Daemon, line: &str) -> Value {
    serde_json::from_str(&ask(node, &format!("{line} --json")).expect(0, &[]).text).expect("JSON")
}

fn process(script: &str, mut own: Value) -> Value {
    own["runtime"] = "process".into();
    json!({"command": ["sh", "-c", script.replace('$', "$$")], "x-dunlin": own})
}

fn deploy(node: &Daemon, services: &Value) -> Said {
    node.deploy(&json!({"services": services}).to_string(), &[])
}

fn pair() -> [Daemon; 2] {
    let one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("two nodes", || one.sees(2) && two.sees(2));
    [one, two]
}

/// Ghodsi et al., NSDI 2011, section 4.1. A ninth of this host's CPU stands for a core, and an eighteenth of its memory
/// for a GB.
#[test]
fn three_and_two_tasks_run_as_in_the_paper_on_dominant_resource_fairness() {
    let [one, two] = pair();
    let capacity = &read(&one, "nodes")[0]["capacity"];
    let [cpu, memory] =
        ["cpu_millis", "memory"].map(|name| capacity[name].as_u64().expect("a capacity"));
    let task = |queue: &str, cores: u64, gb: u64| {
        let mut task = process(
            "exec sleep 600",
            json!({"queue": queue, "job": {"manual": true}}),
        );
        let cpus = (cpu / 9 * cores) as f64 / 1e3;
        task["deploy"]["resources"]["reservations"] =
            json!({"cpus": cpus, "memory": memory / 18 * gb});
        task
    };
    let jobs = json!({"a": task("a", 1, 4), "b": task("b", 3, 1)});
    deploy(&one, &jobs).expect(6, &["dunlin queue set"]);
    for line in ["queue set a", "queue set b", "cordon n1", "cordon n2"] {
        ask(&one, line).expect(0, &[]);
    }
    deploy(&one, &jobs).expect(0, &[]);
    for line in [
        "job run a -d --matrix N=1..20",
        "job run b -d --matrix N=1..20",
        "uncordon n2",
    ] {
        ask(&one, line).expect(0, &[]);
    }
    for node in [&one, &two] {
        until("3 and 2 tasks", || {
            let queues = read(node, "queue ls");
            queues[0]["running"] == 3 && queues[1]["running"] == 2 && queues[1]["waiting"] == 18
        });
        ask(node, "job ls b").expect(0, &["place 1 in queue b", "N=20"]);
        assert!(ask(node, "explain a").text.contains("place 1 in queue a"));
    }
    ask(&one, "queue rm a").expect(6, &["still names it"]);
}

#[test]
fn each_combination_and_instant_runs_once_with_its_values_as_text() {
    let (node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a directory"),
    );
    let out = home.path().join("out");
    let print = |text: &str, own| process(&format!("echo \"{text}\" >> {}", out.display()), own);
    let matrix = print(
        "$A$B$C",
        json!({"job": {"manual": true, "parameters": ["A"]}}),
    );
    let yearly = print("$DUNLIN_SCHEDULED_AT", json!({"schedule": "@yearly"}));
    deploy(&node, &json!({"matrix": matrix, "yearly": yearly})).expect(0, &[]);
    ask(&node, "job run matrix").expect(6, &["parameter A has no value"]);
    ask(&node, "job run matrix --matrix A=1..200 --matrix B=1..200").expect(6, &["20000"]);
    ask(
        &node,
        "job run matrix --matrix A=01..40 --matrix B=x,y -e C={{.Node.ID}}$HOME",
    )
    .expect(0, &[]);
    ask(&node, "job run yearly --from 2020-01-01 --to 2021-01-01").expect(0, &[]);
    let text = fs::read_to_string(&out).expect("the output");
    let mut lines = Vec::from_iter(text.lines());
    assert_eq!(lines.split_off(80), ["1577836800", "1609459200"]);
    lines.sort_unstable();
    let expected =
        (1..=40).flat_map(|a| ["x", "y"].map(|b| format!("{a:02}{b}{}", "{{.Node.ID}}$HOME")));
    assert_eq!(lines, Vec::from_iter(expected));
    assert_eq!(
        ask(&node, "job ls matrix --all")
            .text
            .matches("succeeded")
            .count(),
        80
    );
}

#[test]
fn a_retry_continues_a_workflow_from_what_failed_also_after_a_restart() {
    let (mut node, home) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a directory"),
    );
    let step = |script: &str, needs: &[&str]| {
        let mut step = process(
            &format!("cd {}; {script} >> out", home.path().display()),
            json!({"job": {"manual": true, "retries": 0}}),
        );
        for job in needs {
            step["depends_on"][job]["condition"] = "service_completed_successfully".into();
        }
        step
    };
    let fetch = step("echo ROWS=7 > $DUNLIN_OUTPUT; echo fetch", &[]);
    let clean = step("test -e fixed && echo $FETCH_ROWS", &["fetch"]);
    deploy(
        &node,
        &json!({"fetch": fetch, "clean": clean, "load": step("echo $DAY", &["clean"])}),
    )
    .expect(0, &[]);
    ask(&node, "job run load --with-deps -e DAY=monday").expect(1, &["2 of 3"]);
    ask(&node, "job graph load").expect(0, &["succeeded", "failed", "█"]);
    node.restart(
        |_| fs::write(home.path().join("fixed"), "").expect("a file"),
        &[],
    );
    ask(&node, "job retry fetch").expect(0, &[]);
    ask(&node, "job retry load").expect(6, &["nothing"]);
    assert_eq!(
        fs::read_to_string(home.path().join("out")).expect("the output"),
        "fetch\n7\nmonday\n"
    );
}

#[test]
fn the_failures_of_a_matrix_are_retried_once_after_a_stop_and_a_start() {
    let node = Daemon::start("n1", &[]);
    let job =
        |script| json!({"job": process(script, json!({"job": {"manual": true, "retries": 0}}))});
    deploy(&node, &job("test $N = 1")).expect(0, &[]);
    ask(&node, "job run job --matrix N=-1..1").expect(1, &["2 of 3"]);
    ask(&node, "stop job").expect(0, &[]);
    ask(&node, "start job").expect(0, &[]);
    ask(&node, "job retry job --all").expect(1, &["2 of 2"]);
    deploy(&node, &job("true")).expect(0, &[]);
    ask(&node, "job retry job --all").expect(0, &["(N=-1) succeeded", "(N=0) succeeded"]);
    ask(&node, "job retry job --all").expect(0, &["no run is left"]);
}

#[test]
fn past_instants_never_get_the_outputs_of_another() {
    let node = Daemon::start("n1", &[]);
    let [export, mut load] = [
        "echo AT=$DUNLIN_SCHEDULED_AT > $DUNLIN_OUTPUT",
        "test $EXPORT_AT = $DUNLIN_SCHEDULED_AT",
    ]
    .map(|script| process(script, json!({"schedule": "@yearly"})));
    load["depends_on"]["export"]["condition"] = "service_completed_successfully".into();
    deploy(&node, &json!({"export": export, "load": load})).expect(0, &[]);
    ask(
        &node,
        "job run load --from 2020-01-01 --to 2022-01-01 --with-deps",
    )
    .expect(0, &[]);
    ask(&node, "job run load --from 2020-01-01").expect(6, &["add --with-deps"]);
}

#[test]
fn a_webhook_sets_only_declared_parameters() {
    let https = format!("{}:11443", address());
    let node = Daemon::start("n1", &["--http", "off", "--https", &https]);
    let job = process(
        "echo day $DAY",
        json!({"job": {"manual": true, "parameters": ["DAY"]}}),
    );
    deploy(&node, &json!({"report": job})).expect(0, &[]);
    ask(&node, "panel publish panel.test").expect(0, &[]);
    let hook = read(&node, "webhook create report");
    let secret = hook["secret"].as_str().expect("a secret");
    let call = |query: &str| {
        let mut curl = program("curl");
        curl.args([
            "-sk",
            "-XPOST",
            "--noproxy",
            "*",
            "--connect-to",
            &format!("::{https}"),
        ]);
        curl.arg(format!(
            "https://panel.test/webhooks/default/report?secret={secret}&{query}"
        ));
        said(curl)
    };
    until("the webhook", || call("").text.contains("DAY has no value"));
    call("DAY=x&LD_PRELOAD=y").expect(0, &["declares no parameter LD_PRELOAD"]);
    call("DAY=monday").expect(0, &["runs"]);
    until("the run", || {
        ask(&node, "job logs report").text.contains("day monday")
    });
}

#[test]
fn a_gang_restarts_as_a_whole_and_one_that_is_too_large_is_refused() {
    let [one, _two] = pair();
    let gang = |replicas: u32| {
        let script = "case $DUNLIN_GANG_RESTARTS$DUNLIN_RANK in 00) exec sleep 600;; 01) exit 1;; esac; echo rank $DUNLIN_RANK";
        let mut gang = process(script, json!({"job": {"gang": true}}));
        gang["deploy"] = json!({"replicas": replicas, "placement": {"max_replicas_per_node": 1}});
        json!({"gang": gang})
    };
    deploy(&one, &gang(2)).expect(0, &[]);
    ask(&one, "job logs gang").expect(0, &["rank 0", "rank 1"]);
    deploy(&one, &gang(3)).expect(1, &["room for 2 of the 3"]);
    ask(&one, "job run gang").expect(6, &["can never start"]);
}

#[test]
fn a_process_gets_new_limits_in_place_and_is_adopted_with_them() {
    let mut node = Daemon::start("n1", &[]);
    let resize = |node: &Daemon, memory: &str| {
        let mut web = process("echo process $$; exec sleep 600", json!({}));
        web["mem_limit"] = memory.into();
        deploy(node, &json!({"web": web})).expect(0, &[]);
        until("its line", || {
            ask(node, "logs web").text.contains("process")
        });
        ask(node, "logs web").text
    };
    let first = resize(&node, "64m");
    assert_eq!(resize(&node, "128m"), first);
    node.restart(|_| {}, &[]);
    assert_eq!(resize(&node, "32m"), first);
}

#[test]
fn a_run_that_fits_no_node_says_so_while_it_waits() {
    let node = Daemon::start("n1", &[]);
    let mut large = process("true", json!({"job": {"manual": true}}));
    large["deploy"]["resources"]["reservations"] = json!({"cpus": 1_000});
    deploy(&node, &json!({"large": large})).expect(0, &[]);
    let notes = tempfile::NamedTempFile::new().expect("a file");
    let mut command = base(&["job", "run", "large"]);
    command
        .env("DUNLIN_HOST", node.host())
        .stderr(notes.reopen().expect("the file"));
    let mut waiting = command.spawn().expect("it starts");
    until("the note", || {
        fs::read_to_string(&notes).is_ok_and(|text| text.contains("can never start"))
    });
    ask(&node, "stop large").expect(0, &[]);
    assert_eq!(waiting.wait().expect("it ends").code(), Some(1));
}
