//! The services of one deploy fail and go back together.

use dunlin_gossip::replication::ProposalId;
use dunlin_state::desired::{Command, Outcome, Release, RolloutChange, Service};
use dunlin_state::model::{
    Condition, Dependency, FailureAction, Hook, Hooks, Job, Outputs, PortSpec, RunId, RuntimeKind,
    Schedule, ServiceKey, ServiceSpec, VolumeMount,
};

use super::net::{Net, node_id};
use crate::engine::Engine;
use crate::io::{Input, RuntimeEvent};
use crate::services::Stay;

type Adjust = fn(&str, &mut ServiceSpec);

fn key(name: &str) -> ServiceKey {
    name.parse().unwrap()
}

fn needs(name: &str, condition: Condition) -> Vec<Dependency> {
    vec![Dependency {
        service: key(name),
        condition,
        required: true,
    }]
}

fn spec(name: &str, version: u32) -> ServiceSpec {
    let mut spec = ServiceSpec {
        runtime: RuntimeKind::Process,
        command: vec!["serve".to_owned(), version.to_string()],
        ..ServiceSpec::default()
    };
    let job = |schedule| Job {
        schedule,
        ..Job::default()
    };
    match name {
        // The others are proven long before it.
        "web" if version > 1 => spec.update.monitor_ms = 600_000,
        "db" => spec.volumes.push(VolumeMount {
            source: "rows".to_owned(),
            target: "/data".to_owned(),
            ..VolumeMount::default()
        }),
        "nightly" => {
            spec.job = Some(Box::new(job(Some(Schedule {
                cron: "0 3 * * *".to_owned(),
                ..Schedule::default()
            }))));
        }
        "migrate" | "seed" => spec.job = Some(Box::new(job(None))),
        _ => {}
    }
    spec
}

/// Deploys a version of these services through node 0, and lets their jobs succeed.
fn deploy(net: &mut Net, names: &[&str], version: u32, adjust: Adjust) {
    let commands = names.iter().flat_map(|name| {
        let mut spec = spec(name, version);
        adjust(name, &mut spec);
        let deploy = Command::Deploy {
            service: key(name),
            spec: Box::new(spec),
            replicas: None,
        };
        let join = Command::Rollout {
            service: key(name),
            revision: None,
            change: RolloutChange::Join(Release {
                id: version.to_string(),
                goes_back: true,
            }),
        };
        [deploy, join]
    });
    let input = Input::Propose {
        id: ProposalId(net.seq),
        commands: commands.collect(),
        author: "test".to_owned(),
    };
    net.input(node_id(0), input);
    net.run(3_000);
    assert_eq!(net.host(0).answers.last(), Some(&Ok(true)));
    end(net, |service| RunId::of_service(service).is_some(), 0);
    net.run(10_000);
}

fn end(net: &mut Net, which: impl Fn(&ServiceKey) -> bool, code: i32) {
    let mut ended = Vec::new();
    for (node, host) in &mut net.hosts {
        let all = host.running.extract_if(.., |id, _| which(&id.slot.service));
        ended.extend(all.map(|(id, _)| (*node, id)));
    }
    for (node, id) in ended {
        let event = RuntimeEvent::Exited {
            id,
            code,
            oom: false,
            last_words: Vec::new(),
            outputs: Ok(Outputs::default()),
        };
        net.input(node, Input::Runtime(event));
    }
}

fn crash_web(net: &mut Net) {
    end(net, |service| *service == key("web"), 3);
    net.run(20_000);
}

/// Three nodes on which the second version of these services is being rolled out.
fn updating(names: &[&str], adjust: Adjust) -> Net {
    let mut net = Net::new(3);
    deploy(&mut net, names, 1, adjust);
    deploy(&mut net, names, 2, adjust);
    net
}

fn engine(net: &Net) -> &Engine {
    net.engines().next().unwrap()
}

fn service<'a>(net: &'a Net, name: &str) -> &'a Service {
    &engine(net).desired().services[&key(name)]
}

/// The versions of these services, on which all nodes must agree.
fn versions(net: &Net, names: &[&str]) -> Vec<u32> {
    let of = |engine: &Engine| -> Vec<u32> {
        let services = &engine.desired().services;
        let specs = names.iter().map(|name| &services[&key(name)].spec);
        specs.map(|spec| spec.command[1].parse().unwrap()).collect()
    };
    assert!(net.engines().all(|other| of(other) == of(engine(net))));
    of(engine(net))
}

fn runs_its_revision(net: &Net, name: &str) -> bool {
    let running = net.hosts.values().flat_map(|host| &host.running);
    let own = running.filter(|(id, _)| id.slot.service == key(name));
    own.map(|(_, revision)| revision)
        .eq([&service(net, name).revision])
}

#[test]
fn proven_waiting_and_scheduled_services_go_back_and_one_with_data_stays() {
    let names = ["web", "worker", "late", "nightly", "db"];
    let mut net = updating(&names, |name, spec| match name {
        "late" => spec.depends_on = needs("web", Condition::ServiceRolledOut),
        "db" => spec.update.failure_action = FailureAction::Rollback,
        _ => {}
    });
    assert!(service(&net, "worker").rollout.done);
    assert!(!runs_its_revision(&net, "late"));
    crash_web(&mut net);
    assert_eq!(versions(&net, &names), [1, 1, 1, 1, 2]);
    for name in ["web", "worker", "late", "db"] {
        assert!(runs_its_revision(&net, name), "{name}");
    }
    assert_eq!(engine(&net).why_stays(&key("db")), Some(Stay::Data));
    for name in ["web", "worker", "nightly"] {
        let rollout = &service(&net, name).rollout;
        assert!(rollout.is_undone_automatically(), "{name}");
        assert_eq!(rollout.failure().is_some(), name == "web");
    }
}

#[test]
fn a_written_action_or_a_new_password_keeps_a_service() {
    let names = ["web", "pauses", "continues", "client"];
    let mut net = updating(&names, |name, spec| match name {
        "pauses" => spec.policy.pauses_on_failure = true,
        "continues" => spec.update.failure_action = FailureAction::Continue,
        "client" => {
            let url = format!("postgres://app:word{}@db/app", spec.command[1]);
            spec.environment.insert("DATABASE_URL".to_owned(), url);
        }
        _ => {}
    });
    crash_web(&mut net);
    assert_eq!(versions(&net, &names), [1, 2, 2, 2]);
    assert_eq!(engine(&net).why_stays(&key("client")), Some(Stay::Password));
}

fn awaits_migration(name: &str, spec: &mut ServiceSpec) {
    if name == "worker" {
        spec.depends_on = needs("migrate", Condition::ServiceCompletedSuccessfully);
    }
}

fn has_hook(name: &str, spec: &mut ServiceSpec) {
    if name == "worker" {
        let hook = Hook {
            command: vec!["migrate".to_owned()],
            ..Hook::default()
        };
        spec.hooks = Some(Box::new(Hooks {
            pre_deploy: Some(hook),
            ..Hooks::default()
        }));
    }
}

#[test]
fn the_migration_of_another_service_pauses_the_release() {
    let names = ["web", "worker", "migrate"];
    let cases: [(Adjust, &str); 2] = [(awaits_migration, "migrate"), (has_hook, "worker")];
    for (adjust, migration) in cases {
        let mut net = updating(&names, adjust);
        crash_web(&mut net);
        assert_eq!(versions(&net, &names), [2, 2, 2]);
        assert!(service(&net, "web").rollout.paused);
        let why = engine(&net).why_stays(&key("web"));
        assert_eq!(why, Some(Stay::Migration(key(migration))));

        // The way back from a failed fix would lead behind that migration too.
        deploy(&mut net, &["web"], 3, adjust);
        crash_web(&mut net);
        assert_eq!(versions(&net, &names), [3, 2, 2]);
    }
}

#[test]
fn a_written_rollback_follows_a_migration_and_does_not_repeat_it() {
    let names = ["web", "worker", "migrate"];
    let mut net = updating(&names, |name, spec| {
        awaits_migration(name, spec);
        if name == "web" {
            spec.update.failure_action = FailureAction::Rollback;
        }
    });
    crash_web(&mut net);
    assert_eq!(versions(&net, &names), [1, 1, 2]);
    assert!(runs_its_revision(&net, "worker"));
    assert_eq!(net.running_count(), 2);
}

#[test]
fn a_job_that_waits_for_the_failed_service_does_not_run() {
    let mut net = Net::new(3);
    let adjust: Adjust = |name, spec| {
        if name == "seed" {
            spec.depends_on = needs("web", Condition::ServiceRolledOut);
        }
    };
    deploy(&mut net, &["web"], 1, adjust);
    deploy(&mut net, &["web", "seed"], 2, adjust);
    crash_web(&mut net);
    assert_eq!(net.running_count(), 1);
    let seed = service(&net, "seed");
    let result = seed.jobs.result(&RunId::Revision(seed.revision.clone()));
    assert_eq!(result.map(|end| end.outcome), Some(Outcome::Cancelled));
    assert!(seed.has_failed(), "the next deploy repeats it");
}

#[test]
fn what_a_later_deploy_has_changed_stays() {
    let names = ["web", "worker", "urgent", "nightly"];
    let mut net = updating(&names, |_, _| {});
    deploy(&mut net, &["worker"], 3, |_, _| {});
    // This change keeps the revision.
    deploy(&mut net, &["urgent"], 2, |_, spec| spec.policy.priority = 5);
    crash_web(&mut net);
    assert_eq!(versions(&net, &names), [1, 3, 2, 1]);
}

fn publish(spec: &mut ServiceSpec) {
    spec.ports.push(PortSpec {
        target: 80,
        published: Some(8080),
        ..PortSpec::default()
    });
}

#[test]
fn a_port_returns_with_the_release_and_one_that_cannot_pauses_it() {
    let moves: Adjust = |name, spec| {
        if (name == "web") == (spec.command[1] == "1") {
            publish(spec);
        }
    };
    let mut net = updating(&["web", "proxy"], moves);
    crash_web(&mut net);
    assert_eq!(versions(&net, &["web", "proxy"]), [1, 1]);

    let mut net = Net::new(3);
    deploy(&mut net, &["web"], 1, moves);
    deploy(&mut net, &["web", "proxy"], 2, moves);
    crash_web(&mut net);
    let rollout = &service(&net, "web").rollout;
    let why = rollout.failure().unwrap();
    assert!(rollout.paused && why.contains("cannot go back"), "{why}");
}

#[test]
fn a_release_goes_back_whichever_node_is_lost() {
    let names = ["web", "worker", "nightly"];
    for lost in 0..3 {
        let mut net = updating(&names, |_, _| {});
        net.kill(lost);
        net.host(lost).running.clear();
        net.run(10_000);
        crash_web(&mut net);
        assert_eq!(versions(&net, &names), [1, 1, 1], "without node {lost}");
    }
}

#[test]
fn two_nodes_that_take_it_back_at_once_go_back_once() {
    let names = ["web", "worker", "nightly"];
    let mut net = updating(&names, |_, _| {});
    net.split(&[2]);
    // Each side then runs its own replica.
    net.run(10_000);
    crash_web(&mut net);
    assert_eq!(versions(&net, &names), [1, 1, 1]);
    net.heal();
    net.run(60_000);
    assert_eq!(versions(&net, &names), [1, 1, 1]);
    assert!(runs_its_revision(&net, "web") && runs_its_revision(&net, "worker"));
}
