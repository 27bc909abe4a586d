//! Events recorded on one node can be read through other nodes.

use std::fs::{self, File};

use crate::daemon::{Daemon, base, until};

/// A service that runs on the first node and exits at once.
const BRIEF: &str = "
services:
  brief:
    command: [sh, -c, 'exit 0']
    restart: always
    deploy: {placement: {constraints: [node.hostname == n1]}}
    x-dunlin: {runtime: process}
";

#[test]
fn an_alarm_of_one_node_is_reported_by_another() {
    let mut one = Daemon::start("n1", &[]);
    let two = Daemon::start("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let log = two.directory.join("seen-events");
    let mut follower = base(&["-H", &two.host(), "events", "--follow"])
        .stdout(File::create(&log).expect("a file"))
        .spawn()
        .expect("it starts");
    two.deploy(BRIEF, &["--detach"]).expect(0, &[]);
    let alarm = "alarm: default/brief.0 runs too briefly";
    let by_one = |text: &str| {
        text.lines()
            .filter(|line| line.contains("! n1 | ") && line.contains(alarm))
            .count()
    };
    until("the alarm", || {
        let text = fs::read_to_string(&log).expect("it is there");
        by_one(&text) == 1
    });
    follower.kill().expect("it runs");
    follower.wait().expect("it ends");
    let all = two.ask(&["events"]).expect(0, &[" n2 | "]);
    assert_eq!(by_one(&all.text), 1, "{}", all.text);
    let late = two.ask(&["events", "--since", "4000000000"]).expect(0, &[]);
    assert_eq!(late.text, "");
    one.end();
    until("word of what is missing", || {
        let said = two.ask(&["events"]);
        said.code == Some(3) && said.text.contains("the events of n1 are missing")
    });
}
