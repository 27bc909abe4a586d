//! Invalid scaling, job and health settings are refused, both in a local write and from a peer.

use std::collections::BTreeMap;

use crate::desired::validate::{SpecFault, check_spec};
use crate::model::{
    Aim, Autoscale, HealthCheck, HealthTest, HttpTest, Job, Metric, Mode, PortSpec, Schedule,
    ServiceSpec,
};

fn good() -> ServiceSpec {
    ServiceSpec {
        command: vec!["serve".to_owned()],
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        ..ServiceSpec::default()
    }
}

fn scaled(min: u32, max: u32, metric: Metric, aim: Aim) -> ServiceSpec {
    ServiceSpec {
        autoscale: Some(Box::new(Autoscale {
            min,
            max,
            targets: BTreeMap::from([(metric, aim)]),
            up_window_ms: 0,
            down_window_ms: None,
            zero_after_ms: None,
            season_ms: None,
        })),
        ..good()
    }
}

#[test]
fn scaling_by_load_needs_bounds_and_a_target_that_can_be_met() {
    use Metric::{Connections, Cpu};
    assert_eq!(
        check_spec(&scaled(0, 5, Connections, Aim::Each(100))),
        Ok(())
    );
    assert_eq!(check_spec(&scaled(1, 5, Cpu, Aim::Each(500))), Ok(()));
    let season = |ms| {
        let mut spec = scaled(1, 5, Cpu, Aim::Each(500));
        spec.autoscale.as_mut().unwrap().season_ms = Some(ms);
        spec
    };
    assert_eq!(check_spec(&season(Autoscale::MIN_SEASON_MS)), Ok(()));
    let mut unseen = scaled(0, 5, Cpu, Aim::Each(500));
    unseen.ports.clear();
    let mut everywhere = scaled(1, 5, Cpu, Aim::Each(500));
    everywhere.mode = Mode::Global;
    for (spec, why) in [
        (scaled(6, 5, Cpu, Aim::Each(500)), "above its maximum"),
        (scaled(0, 0, Cpu, Aim::Each(500)), "needs a maximum"),
        (scaled(1, u32::MAX, Cpu, Aim::Each(500)), "needs a maximum"),
        // Load is divided by the target.
        (scaled(1, 5, Cpu, Aim::Each(0)), "target of 0"),
        (scaled(1, 5, Cpu, Aim::Percent(70)), "nothing is reserved"),
        (scaled(1, 5, Connections, Aim::Percent(70)), "share"),
        (unseen, "minimum of 0"),
        (everywhere, "replicated services"),
        (season(Autoscale::MIN_SEASON_MS - 1), "season"),
        (season(u64::MAX), "season"),
    ] {
        let said = check_spec(&spec).unwrap_err().to_string();
        assert!(said.contains(why), "{said}, not {why}");
    }
}

/// A health check's fields are written into the request verbatim, so a line break could inject a second request.
#[test]
fn a_health_check_is_one_request() {
    let check = |test| {
        let health = Some(HealthCheck {
            test,
            ..HealthCheck::default()
        });
        check_spec(&ServiceSpec { health, ..good() })
    };
    let http = |path: &str, host: &str, name: &str, value: &str| {
        check(HealthTest::Http(HttpTest {
            scheme: None,
            port: None,
            path: path.to_owned(),
            host: Some(host.to_owned()),
            headers: BTreeMap::from([(name.to_owned(), value.to_owned())]),
        }))
    };
    assert_eq!(http("/up?all=1", "shop.test", "x-check", "a b"), Ok(()));
    for (path, host, name, value) in [
        ("up", "h", "n", "v"),
        ("/ HTTP/1.1", "h", "n", "v"),
        ("/\r\nx:", "h", "n", "v"),
        ("/", "h\r\nx: y", "n", "v"),
        ("/", "h", "n: v\r\nx", "v"),
        ("/", "h", "", "v"),
        ("/", "h", "n", "v\r\nx: y"),
    ] {
        assert!(
            http(path, host, name, value).is_err(),
            "{path:?} {host:?} {name:?} {value:?}"
        );
    }
    assert_eq!(check(HealthTest::Tcp(Some(0))), Err(SpecFault::PortZero));
    assert_eq!(
        check(HealthTest::Shell(" ".into())),
        Err(SpecFault::EmptyHealthCheck)
    );
    assert_eq!(
        check(HealthTest::Exec(Vec::new())),
        Err(SpecFault::EmptyHealthCheck)
    );
}

#[test]
fn a_job_ends_and_is_bounded() {
    let job = |change: &dyn Fn(&mut Job)| {
        let mut job = Job::default();
        change(&mut job);
        let mut spec = good();
        spec.ports.clear();
        spec.job = Some(Box::new(job));
        check_spec(&spec)
    };
    assert_eq!(job(&|_| {}), Ok(()));
    let bad: [&dyn Fn(&mut Job); 6] = [
        &|job| job.completions = 0,
        &|job| job.completions = u32::MAX,
        &|job| job.retries = u32::MAX,
        &|job| job.ttl_ms = u64::MAX,
        &|job| job.deadline_ms = Some(0),
        &|job| {
            job.schedule = Some(Schedule {
                cron: "0 0 30 2 *".to_owned(),
                ..Schedule::default()
            });
        },
    ];
    for (number, change) in bad.into_iter().enumerate() {
        assert!(job(change).is_err(), "{number}");
    }
}
