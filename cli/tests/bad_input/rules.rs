//! Rules that cannot be satisfied, and failures while they are applied: `ps` and `explain` each report them clearly.

use crate::daemon::{Daemon, until};

const BODY: &str = "command: [sh, -c, 'trap exit TERM; while :; do sleep 0.2; done']";

/// Waits until `ps` and `explain` print these texts.
fn expect_shown(node: &Daemon, service: &str, ps: &[&str], explain: &[&str]) {
    for (words, parts) in [(["ps", service], ps), (["explain", service], explain)] {
        let mut text = String::new();
        until(&format!("{parts:?} in {words:?}"), || {
            let said = node.ask(&words).text;
            let all = parts.iter().all(|part| said.contains(part));
            if said != text {
                // Printed to help debug a failing test.
                println!("{words:?}:\n{said}");
                text = said;
            }
            all
        });
    }
}

fn deployed(node: &Daemon, name: &str, rest: &str) {
    let text = format!("services:\n  {name}:\n    {BODY}\n{rest}");
    node.deploy(&text, &["--detach"]).expect(0, &[]);
}

#[test]
fn ps_and_explain_report_what_cannot_be() {
    let node = Daemon::start("n1", &[]);
    let own = "x-dunlin: {runtime: process}\n";

    let both = "[node.hostname == n1, node.hostname != n1]";
    let placement = format!("    deploy: {{placement: {{constraints: {both}}}}}\n    {own}");
    deployed(&node, "nowhere", &placement);
    let clash = "'node.hostname == n1' and 'node.hostname != n1' exclude each other";
    expect_shown(&node, "nowhere", &["vacant", clash], &["vacant", clash]);

    let check = "{test: [CMD, sleep, '1000'], interval: 1s, timeout: 1s, retries: 1}";
    deployed(
        &node,
        "deaf",
        &format!("    healthcheck: {check}\n    {own}"),
    );
    let fails = ["the health check fails", "no answer within 1"];
    expect_shown(&node, "deaf", &fails, &fails);

    let hooks = "    x-dunlin: {runtime: process, hooks: {pre_deploy: [sh, -c, 'exit 7']}}\n";
    deployed(&node, "barred", hooks);
    let code = "exited with code 7";
    expect_shown(&node, "barred", &["blocked", code], &["vacant", code]);

    let memory = "    deploy: {resources: {reservations: {memory: 9000G}}}\n";
    deployed(&node, "huge", &format!("{memory}    {own}"));
    let room = "needs 8.7 TiB of memory";
    expect_shown(&node, "huge", &["vacant", room], &["vacant", room]);
}

/// A quota below the current usage stops nothing, and is reported everywhere.
#[test]
fn reports_a_quota_below_what_there_is_and_a_scale_that_does_not_fit() {
    let node = Daemon::start("n1", &[]);
    let own = "x-dunlin: {runtime: process}\n";
    deployed(
        &node,
        "web",
        &format!("    deploy: {{replicas: 3}}\n    {own}"),
    );
    until("three replicas", || {
        node.ask(&["ps", "web"]).text.matches(" ready ").count() == 3
    });
    node.ask(&["namespace", "set-quota", "default", "--replicas", "2"])
        .expect(0, &[]);
    let over = "the namespace default is over its quota";
    expect_shown(
        &node,
        "web",
        &["ready", over],
        &["all 3 replicas are ready", over],
    );
    node.ask(&["scale", "web=4"]).expect(6, &["quota"]);
    node.ask(&["namespace", "set-quota", "default", "--none"])
        .expect(0, &[]);

    let most = "    deploy: {replicas: 1, placement: {max_replicas_per_node: 1}}\n";
    deployed(&node, "one", &format!("{most}    {own}"));
    node.ask(&["scale", "one=3", "--detach"]).expect(0, &[]);
    let full = "already runs its maximum of 1 per node";
    expect_shown(
        &node,
        "one",
        &["ready", "vacant", full],
        &["1 of 3 replicas", full],
    );
}

/// A failed update is reported even while all running replicas are healthy.
#[test]
fn reports_a_failed_update_while_the_old_one_runs() {
    let node = Daemon::start("n1", &[]);
    let update = |name: &str, command: &str, deploy: &str, own: &str| {
        let text = format!(
            "services:\n  {name}:\n    command: [sh, -c, '{command}']\n    deploy: {{replicas: 2{deploy}}}\n    \
             x-dunlin: {{runtime: process{own}}}\n"
        );
        node.deploy(&text, &["--detach"]).expect(0, &[]);
    };
    let runs = "trap exit TERM; while :; do sleep 0.2; done";
    let next = "trap exit TERM; while :; do sleep 0.3; done";
    let back = ", update_config: {failure_action: rollback}";
    for (name, deploy) in [
        ("held", ""),
        ("paused", ""),
        ("undone", back),
        ("hooked", ""),
    ] {
        update(name, runs, deploy, "");
        until("two replicas", || {
            node.ask(&["ps", name]).text.matches(" ready ").count() == 2
        });
    }

    let hooks = ", hooks: {pre_deploy: [sh, -c, \"exit 7\"]}";
    update("held", next, "", hooks);
    let held = "its update is blocked, as its pre-deploy hook has failed";
    expect_shown(&node, "held", &["ready", held, "code 7"], &[held, "code 7"]);

    let pause = ", update_config: {failure_action: pause}";
    update("paused", "exit 3", pause, "");
    let paused = "rollout paused: 1 of 2 slots failed";
    expect_shown(
        &node,
        "paused",
        &["ready", paused],
        &["rollout paused", "code 3"],
    );
    // A manual rollback is what the user asked for, so it is no failure.
    node.ask(&["rollback", "paused"]).expect(0, &["2/2 ready"]);

    update("undone", "exit 3", back, "");
    let undone = "rolled back: 1 of 2 slots failed";
    let well = "all 2 replicas are ready";
    expect_shown(&node, "undone", &["ready", undone], &[well, undone]);

    let hooks = ", hooks: {post_deploy: [sh, -c, \"exit 8\"]}";
    update("hooked", next, "", hooks);
    let failed = "its post-deploy hook has failed";
    expect_shown(
        &node,
        "hooked",
        &["ready", failed],
        &[well, failed, "code 8"],
    );

    let revisions = node.ask(&["--json", "history", "hooked"]).expect(0, &[]);
    let current = node.ask(&["--json", "inspect", "hooked"]).expect(0, &[]);
    let parse = |said: &str| serde_json::from_str::<serde_json::Value>(said).expect("JSON");
    let (entries, service) = (parse(&revisions.text), parse(&current.text)[0].clone());
    let of_spec = |current: bool| {
        let entries = entries.as_array().expect("a list");
        let mut specs = entries
            .iter()
            .filter(|e| e["aspect"] == "spec" && e["current"] == current);
        specs.next().expect("one").clone()
    };
    assert_eq!(of_spec(true)["revision"], service["revision"]);
    assert!(of_spec(false)["revision"].is_string());
    assert_ne!(of_spec(false)["revision"], service["revision"]);
}
