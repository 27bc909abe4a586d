//! The specifications of the simulated services, derived from variety and service number.

use dunlin_state::model::{
    Aim, Autoscale, CatchUp, Companion, CompanionRole, Condition, Constraint, ConstraintOp,
    Dependency, Failover, FailureAction, HealthCheck, HealthTest, Hook, Hooks, HttpTest, Job,
    Metric, Mode, PortSpec, PublishMode, Resources, Schedule, ServiceSpec, SpreadRule, Standby,
    UpdateOrder, UpdatePolicy, VolumeMount, VolumeScope,
};

use super::{DEAF_IMAGE, MISSING_IMAGE, Variety, service};
use crate::load::{MOST, TARGET};

pub(super) fn spec(number: usize, version: u32, variety: Variety) -> ServiceSpec {
    let missing = variety == Variety::Missing && number % 6 == 5;
    let registry = if missing { MISSING_IMAGE } else { "registry/" };
    let cpu_millis = if variety == Variety::Large {
        2_500
    } else {
        100 + 50 * (number as u64 % 5)
    };
    let mut spec = ServiceSpec {
        image: format!("{registry}s{number}:{version}"),
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        reservation: Resources {
            cpu_millis,
            memory: 64 << 20,
            disk: 0,
        },
        ..ServiceSpec::default()
    };
    if number >= RIVALS {
        spec.ports[0].published = Some(RIVALS_PORT);
        return spec;
    }
    match variety {
        Variety::Plain | Variety::Missing | Variety::Bounded => {}
        Variety::Checked => check_health(&mut spec, number),
        Variety::Scheduled => {
            spec.policy.scheduler = Some("own".to_owned());
            spec.policy.queue = number
                .is_multiple_of(2)
                .then(|| service(number).namespace().to_owned());
        }
        Variety::Pods => add_containers(&mut spec, number),
        Variety::Chained => chain(&mut spec, number),
        Variety::Jobs => work(&mut spec, number),
        Variety::Strict => inherit(&mut spec, number),
        Variety::Standby => stand_by(&mut spec, number),
        Variety::Once => begin_once(&mut spec, number),
        Variety::Sole => be_alone(&mut spec, number),
        Variety::Volumes => hold(&mut spec, number),
        Variety::Projects => belong(&mut spec, number),
        Variety::Following => follow(&mut spec, number),
        Variety::Ranked => rank(&mut spec, number),
        Variety::Rolling => roll(&mut spec, number, version),
        Variety::Mixed | Variety::Large => vary(&mut spec, number),
    }
    spec
}

fn roll(spec: &mut ServiceSpec, number: usize, version: u32) {
    // Of every four updates, one has a missing image and one has replicas that look healthy but are unreachable. The
    // first version always works.
    match (version as usize + number) % 4 {
        0 if version > 1 => spec.image = format!("{MISSING_IMAGE}s{number}:{version}"),
        2 if version > 1 => {
            spec.image = format!("{DEAF_IMAGE}s{number}:{version}");
            spec.health = Some(HealthCheck {
                test: HealthTest::Exec(vec!["check".to_owned()]),
                ..HealthCheck::default()
            });
        }
        _ => {}
    }
    spec.reservation.cpu_millis = 50;
    spec.drain_ms = Some(500);
    spec.update = UpdatePolicy {
        parallelism: 1 + number as u32 % 2,
        order: if number.is_multiple_of(3) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
        monitor_ms: 500,
        failure_action: FailureAction::Rollback,
        ..UpdatePolicy::default()
    };
}

/// Adds one of four kinds of volume: shared by the service's replicas, per replica, allowed to be empty, or shared
/// between services.
fn hold(spec: &mut ServiceSpec, number: usize) {
    let mount = |source: String, scope, allow_empty| VolumeMount {
        target: format!("/{source}"),
        source,
        scope,
        allow_empty,
        ..VolumeMount::default()
    };
    let own = format!("v{number}");
    let volumes = &mut spec.volumes;
    match number % 4 {
        0 => volumes.push(mount(own, VolumeScope::Node, false)),
        1 => volumes.push(mount(own, VolumeScope::Replica, false)),
        2 => volumes.push(mount(own, VolumeScope::Node, true)),
        _ => volumes.push(mount("shared".to_owned(), VolumeScope::Node, false)),
    }
    spec.reservation.cpu_millis = 50;
}

/// Gives every second service a per-replica volume with automatic failover to standby copies.
fn inherit(spec: &mut ServiceSpec, number: usize) {
    if number.is_multiple_of(2) {
        return;
    }
    let source = format!("v{number}");
    let standby = Standby {
        copies: 2,
        failover: Failover::Auto,
        ..Standby::default()
    };
    spec.policy.standby.insert(source.clone(), standby);
    spec.volumes.push(VolumeMount {
        target: "/data".to_owned(),
        source,
        scope: VolumeScope::Replica,
        ..VolumeMount::default()
    });
}

/// Adds one or two volumes with standby copies. Failover is automatic, manual or disabled. The replicas of every fourth
/// service share one volume, and have different voters.
fn stand_by(spec: &mut ServiceSpec, number: usize) {
    let failover = match number % 4 {
        0 | 1 => Failover::Auto,
        2 => Failover::Ask,
        _ => Failover::Never,
    };
    for volume in 0..1 + number % 2 {
        let (source, scope) = match number % 4 {
            0 => ("shared".to_owned(), VolumeScope::Node),
            _ => (format!("v{number}-{volume}"), VolumeScope::Replica),
        };
        let standby = Standby {
            copies: 2,
            failover,
            ..Standby::default()
        };
        spec.policy.standby.insert(source.clone(), standby);
        spec.volumes.push(VolumeMount {
            target: format!("/{source}"),
            source,
            scope,
            ..VolumeMount::default()
        });
    }
}

/// Services per project. A project's data must be on one node.
pub(crate) const PROJECT: usize = 4;

/// Gives the service a volume and assigns it to a project.
fn belong(spec: &mut ServiceSpec, number: usize) {
    hold(spec, 0);
    spec.volumes[0].source = format!("v{number}");
    spec.policy.project = Some(format!("p{}", number / PROJECT));
}

/// Enables autoscaling, down to zero for every second service, with windows of seconds instead of minutes.
fn follow(spec: &mut ServiceSpec, number: usize) {
    spec.reservation.cpu_millis = 50;
    spec.drain_ms = Some(500);
    spec.autoscale = Some(Box::new(Autoscale {
        min: u32::from(number.is_multiple_of(2)),
        max: MOST,
        targets: [(Metric::Connections, Aim::Each(TARGET))].into(),
        down_window_ms: Some(6_000),
        zero_after_ms: (!number.is_multiple_of(2)).then_some(8_000),
        season_ms: number.is_multiple_of(3).then_some(Autoscale::MIN_SEASON_MS),
        ..Autoscale::default()
    }));
}

/// Sets priority and size, so that two or three replicas fit a host.
fn rank(spec: &mut ServiceSpec, number: usize) {
    spec.reservation.cpu_millis = 2_000 + 1_000 * (number as u64 % 3);
    spec.policy.priority = 10 * (number as i32 % 4);
    spec.drain_ms = Some(500);
}

/// Of three services the second waits for the first, and the third for both.
fn chain(spec: &mut ServiceSpec, number: usize) {
    let first = number - number % 3;
    let conditions = [Condition::ServiceHealthy, Condition::ServiceStarted];
    let earlier = (first..number).zip(conditions);
    spec.depends_on = earlier
        .map(|(number, condition)| Dependency {
            service: service(number),
            condition,
            required: true,
        })
        .collect();
}

/// A pre-deploy hook, which sometimes fails and holds the deploy, and a post-deploy hook.
fn hooks(number: usize) -> Hooks {
    let hook = |retries| {
        Some(Hook {
            command: vec!["hook".to_owned()],
            retries,
            deadline_ms: None,
        })
    };
    Hooks {
        pre_deploy: hook(if number.is_multiple_of(2) { 6 } else { 0 }),
        post_deploy: hook(6),
    }
}

/// Of every three services, the first is a job, the second is a job that runs every ten seconds, and the third waits
/// for the first and has hooks.
fn work(spec: &mut ServiceSpec, number: usize) {
    let mut job = Job {
        completions: 3,
        parallelism: 2,
        retries: 6,
        backoff_ms: 200,
        ..Job::default()
    };
    match number % 3 {
        0 => {}
        1 => {
            job.completions = 1;
            job.schedule = Some(Schedule {
                cron: "*/10 * * * * *".to_owned(),
                catch_up: CatchUp::Last,
                ..Schedule::default()
            });
        }
        _ => {
            spec.depends_on.push(Dependency {
                service: service(number - 2),
                condition: Condition::ServiceCompletedSuccessfully,
                required: true,
            });
            spec.hooks = Some(Box::new(hooks(number)));
            return;
        }
    }
    spec.ports.clear();
    spec.job = Some(Box::new(job));
}

/// Makes every second service an at-most-once job. The pauses between its runs let the cluster settle.
fn begin_once(spec: &mut ServiceSpec, number: usize) {
    if number.is_multiple_of(2) {
        return;
    }
    spec.ports.clear();
    spec.job = Some(Box::new(Job {
        completions: 2,
        retries: 0,
        schedule: Some(Schedule {
            cron: "*/20 * * * * *".to_owned(),
            catch_up: CatchUp::Last,
            ..Schedule::default()
        }),
        ..Job::default()
    }));
}

/// Every second service writes to shared storage. The others are scheduled jobs, with and without retries.
fn be_alone(spec: &mut ServiceSpec, number: usize) {
    if number.is_multiple_of(2) {
        spec.volumes.push(VolumeMount {
            source: format!("/mnt/nfs/s{number}"),
            target: "/data".to_owned(),
            allow_empty: true,
            ..VolumeMount::default()
        });
        return;
    }
    begin_once(spec, number);
    if let Some(job) = &mut spec.job {
        job.completions = 1;
        job.retries = if number % 4 == 1 { 3 } else { 0 };
    }
}

/// Checks quick enough for everything to happen several times in a run.
fn check_health(spec: &mut ServiceSpec, number: usize) {
    let check = HealthCheck {
        test: HealthTest::Http(HttpTest::default()),
        interval_ms: 1_000,
        timeout_ms: 500,
        retries: 2,
        successes: 1 + number as u32 % 2,
        ..HealthCheck::default()
    };
    match number % 3 {
        0 => spec.readiness = Some(check),
        _ => spec.health = Some(check),
    }
}

/// Services from this number on all publish the same port on all nodes. Only one can be deployed, except in a
/// partitioned cluster.
pub(crate) const RIVALS: usize = 1_000_000;

/// The port that all services from [`RIVALS`] on publish.
const RIVALS_PORT: u16 = 9_000;

/// A pattern for the names of the first five hosts.
pub(crate) const SMALL_NUMBERS: &str = "^n[0-4]$";

/// Gives each service different options for placement and ports.
fn vary(spec: &mut ServiceSpec, number: usize) {
    spec.policy.stop_isolated_after_ms = number.is_multiple_of(2).then_some(1_000);
    let zone = |op, value: &str| Constraint::new("node.labels.zone", op, value);
    let constraints = &mut spec.placement.constraints;
    match number % 6 {
        0 if number % 12 == 6 => spec.placement.affinity.push(service(number - 1)),
        0 => spec.placement.anti_affinity.push(service(number + 2)),
        1 => {
            // Two of these services want the same port.
            spec.ports[0].published = Some(8_000 + (number as u16 % 4));
            spec.ports[0].publish_mode = PublishMode::Host;
        }
        3 => {
            spec.mode = Mode::Global;
            spec.reservation.cpu_millis = 100;
            if number % 12 == 9 {
                constraints.push(zone(ConstraintOp::NotEqual, "z0"));
            }
        }
        2 => constraints.push(match number % 24 {
            8 => zone(ConstraintOp::In, "z0, z1"),
            14 => Constraint::new("node.kernel", ConstraintOp::AtLeast, "6.1.10"),
            _ => zone(ConstraintOp::NotEqual, "z2"),
        }),
        4 => constraints.push(match number % 24 {
            10 => Constraint::new("node.hostname", ConstraintOp::Matches, SMALL_NUMBERS),
            16 => zone(ConstraintOp::NotIn, "z0, z2"),
            _ => zone(ConstraintOp::Equal, "z1"),
        }),
        5 if number % 12 == 11 => spec.placement.spread.push(SpreadRule {
            max_skew: Some(1),
            ..SpreadRule::over("node.labels.zone")
        }),
        5 => spec.placement.max_per_node = Some(2),
        _ => {}
    }
}

fn add_containers(spec: &mut ServiceSpec, number: usize) {
    check_health(spec, number);
    let roles = [
        ("early", CompanionRole::EarlySidecar),
        ("init", CompanionRole::Init),
        ("side", CompanionRole::Sidecar),
    ];
    let companions = roles.map(|(name, role)| {
        let check = HealthCheck {
            test: HealthTest::Exec(vec!["check".to_owned()]),
            interval_ms: 1_000,
            timeout_ms: 500,
            ..HealthCheck::default()
        };
        let mut spec = ServiceSpec {
            image: spec.image.clone(),
            reservation: spec.reservation,
            liveness: (role != CompanionRole::Init).then_some(check),
            ..ServiceSpec::default()
        };
        spec.pod_mut(name);
        Companion { role, spec }
    });
    spec.absorb("main", companions.into());
    spec.pod_mut("main").ordered = number.is_multiple_of(2);
}
