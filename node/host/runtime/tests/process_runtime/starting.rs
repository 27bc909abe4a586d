//! Starting: the environment of a replica, and why one cannot start.

use crate::support::{self, Lab, shell};
use dunlin_runtime::{ExecOrder, ExecOutput, ExecStdio, LogQuery, LogStream, Names};
use dunlin_state::model::{PortSpec, ServiceSpec, VolumeMount};
use dunlin_workloads::RuntimeEvent;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn a_replica_knows_its_identity_and_its_output_is_kept() {
    let mut lab = Lab::new().await;
    let mut spec = shell("env; echo to stderr >&2; exit 3");
    spec.environment
        .insert("GREETING".into(), "hi there".into());
    spec.environment
        .insert("DUNLIN_SERVICE".into(), "forged".into());
    let id = lab.start(0, spec).await.id;
    lab.expect_exit(&id, 3).await;
    let chunk = lab
        .handle
        .logs(&LogQuery::new(id.slot.clone()))
        .await
        .unwrap();
    assert!(chunk.eof);
    assert_eq!(chunk.id, id);
    let out = support::text(&chunk, LogStream::Out);
    let expected = [
        "GREETING=hi there",
        "DUNLIN_SERVICE=web",
        "DUNLIN_NAMESPACE=default",
        "DUNLIN_SLOT=0",
        "DUNLIN_NODE=here",
        "DUNLIN_EPOCH=7",
        "DUNLIN_REVISION=r1",
        "HOST=127.0.0.1",
    ];
    for line in expected {
        assert!(out.lines().any(|l| l == line), "no {line} in\n{out}");
    }
    assert!(
        !out.contains("CARGO"),
        "the daemon's environment leaked:\n{out}"
    );
    assert_eq!(support::text(&chunk, LogStream::Err), "to stderr\n");
}

/// As root, a replica gets its own `resolv.conf`. Otherwise its environment names the DNS server.
#[tokio::test]
async fn a_replica_finds_names_where_its_node_answers_them() {
    let of_host = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let names = |port| Names {
        server: ([127, 64, 0, 1], port).into(),
        suffix: "dunlin.internal".to_owned(),
    };
    for port in [53, 5_300] {
        let mut lab = Lab::with_names(names(port)).await;
        let script = "cat /etc/resolv.conf; echo $DUNLIN_DNS; echo $DUNLIN_DNS_SEARCH; exit 3";
        let id = lab.start(0, shell(script)).await.id;
        lab.expect_exit(&id, 3).await;
        let query = LogQuery::new(id.slot.clone());
        let chunk = lab.handle.logs(&query).await.unwrap();
        let said = support::text(&chunk, LogStream::Out);
        let search = "default.dunlin.internal dunlin.internal";
        assert!(
            said.contains(&format!("127.64.0.1:{port}\n{search}\n")),
            "{said}"
        );
        let own = format!("nameserver 127.64.0.1\nsearch {search}\noptions ndots:4\n");
        let may = rustix::process::geteuid().is_root() && !of_host.is_empty();
        if port == 53 && may {
            assert!(said.contains(&own), "{said}");
            assert!(!said.contains(&of_host), "{said}");
        } else {
            assert!(said.starts_with(&of_host), "{said}");
        }
    }
    let now = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    assert_eq!(now, of_host);
}

/// This must also work for another user, who lacks permission to enter the replica's mount namespace.
#[tokio::test]
async fn a_command_beside_a_replica_finds_names_as_the_replica_does() {
    let names = Names {
        server: ([127, 64, 0, 1], 53).into(),
        suffix: "dunlin.internal".to_owned(),
    };
    let mut lab = Lab::with_names(names).await;
    let id = lab.start(0, shell("exec sleep 1000")).await.id;
    let is_root = rustix::process::geteuid().is_root();
    for user in [None, is_root.then(|| "nobody".to_owned())] {
        let script = "cat /etc/resolv.conf; id -u; pwd";
        let order = ExecOrder {
            command: ["sh", "-c", script].map(str::to_owned).to_vec(),
            working_dir: Some("/usr".to_owned()),
            user: user.clone(),
            ..ExecOrder::default()
        };
        let (output, mut printed) = mpsc::channel(16);
        let (_stdin, input) = mpsc::channel(1);
        let stdio = ExecStdio {
            input,
            output,
            cut: CancellationToken::new(),
        };
        assert_eq!(lab.handle.exec(&id, &order, stdio).await, Ok(0));
        let mut said = Vec::new();
        while let Some(ExecOutput::Out(bytes)) = printed.recv().await {
            said.extend_from_slice(&bytes);
        }
        let said = String::from_utf8(said).unwrap();
        assert_eq!(said.contains("nameserver 127.64.0.1"), is_root, "{said}");
        assert!(said.ends_with("\n/usr\n"), "{said}");
        if user.is_some() {
            assert!(!said.contains("\n0\n"), "{said}");
        }
    }
}

/// Specifications that no node like this one can run, with a part of the reason.
fn permanent_faults() -> Vec<(ServiceSpec, &'static str)> {
    let command = |words: &[&str]| ServiceSpec {
        command: words.iter().map(|w| (*w).to_owned()).collect(),
        ..ServiceSpec::default()
    };
    vec![
        (
            command(&["no-such-thing"]),
            "no program 'no-such-thing' on this node's PATH",
        ),
        (
            command(&["/no/such/thing"]),
            "no program '/no/such/thing' on this node",
        ),
        (command(&["/etc/passwd"]), "is it executable"),
        (command(&[]), "neither an image nor a command"),
        (
            ServiceSpec {
                image: "nginx".into(),
                ..ServiceSpec::default()
            },
            "it needs a container, and this node was started with --runtime process",
        ),
        (
            ServiceSpec {
                working_dir: Some("/no/where".into()),
                ..command(&["true"])
            },
            "no working directory /no/where",
        ),
        (
            ServiceSpec {
                user: Some("no-such-user".into()),
                ..command(&["true"])
            },
            "no user 'no-such-user'",
        ),
        (
            ServiceSpec {
                stop_signal: Some("SIGNONSENSE".into()),
                ..command(&["true"])
            },
            "'SIGNONSENSE' is not a signal",
        ),
        (
            ServiceSpec {
                volumes: vec![VolumeMount {
                    source: "../up".into(),
                    ..VolumeMount::default()
                }],
                ..command(&["true"])
            },
            "cannot be the name of a volume",
        ),
    ]
}

#[tokio::test]
async fn what_cannot_be_started_says_why() {
    let mut lab = Lab::new().await;
    for (slot, (spec, part)) in (0..).zip(permanent_faults()) {
        let id = lab.send_start(slot, spec).await;
        match lab.next().await {
            RuntimeEvent::StartFailed {
                id: found,
                reason,
                permanent,
                of_program: false,
            } => {
                let reason = reason.for_log_readers();
                assert_eq!(found, id);
                assert!(reason.contains(part), "{reason}");
                assert!(permanent, "{reason}");
            }
            other => panic!("{part}: {other:?}"),
        }
    }
    assert!(lab.leftovers().is_empty(), "{:?}", lab.leftovers());
}

#[tokio::test]
async fn thirty_replicas_start_together() {
    let mut lab = Lab::new().await;
    for slot in 0..30 {
        let mut spec = shell("exec sleep 1000");
        spec.ports = vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }];
        lab.send_start(slot, spec).await;
    }
    let mut ports = std::collections::BTreeSet::new();
    for _ in 0..30 {
        match lab.next().await {
            RuntimeEvent::Started(running) => {
                ports.insert(running.endpoints[0].address.port());
                lab.live.push(running.id);
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(ports.len(), 30, "a port was given twice");
    lab.stop_all().await;
}

#[tokio::test]
async fn the_program_dunlin_is_the_daemons_own_executable() {
    let mut lab = Lab::new().await;
    let spec = ServiceSpec {
        command: ["dunlin", "/no/such/attempt"].map(str::to_owned).to_vec(),
        ..ServiceSpec::default()
    };
    let id = lab.start(0, spec).await.id;
    lab.expect_exit(&id, 1).await;
    assert!(
        lab.wait_for_line(&id, "cannot lock")
            .await
            .contains("/no/such/attempt")
    );
}
