use dunlin_state::model::Canary;

use super::*;
use crate::services_of;
use crate::tests::{known_service, read};

const SHOP: &str = "
services:
  db: {image: postgres}
  migrate: {image: 'app:1', command: migrate, depends_on: [db]}
  seed:
    image: tools
    depends_on: {migrate: {condition: service_completed_successfully}}
  report: {image: tools, x-dunlin: {job: {manual: true}}}
  web:
    image: 'app:1'
    depends_on:
      seed: {condition: service_completed_successfully}
      report: {condition: service_completed_successfully}
  worker:
    image: 'app:1'
    depends_on: {migrate: {condition: service_completed_successfully}}
  proxy: {image: nginx, depends_on: [web]}
";

fn file() -> Vec<DeployService> {
    services_of(&read(SHOP, "/srv/shop", None, None))
}

fn deployed() -> Snapshot {
    let known = |one: DeployService| known_service(&one.service.to_string(), one.spec);
    Snapshot {
        services: file().into_iter().map(known).collect(),
        ..Snapshot::default()
    }
}

fn find<'a>(services: &'a mut [DeployService], name: &str) -> &'a mut DeployService {
    let mut all = services.iter_mut();
    all.find(|one| one.service.name() == name).unwrap()
}

fn update(one: &mut DeployService) {
    one.spec.environment.insert("V".to_owned(), "2".to_owned());
}

/// The jobs that got a further restart, as `name` for the first one.
fn repeated(services: &[DeployService]) -> String {
    let jobs = services.iter().filter(|one| one.spec.job.is_some());
    let names: BTreeSet<String> = jobs
        .filter(|one| one.spec.restarts > 0)
        .map(|one| match one.spec.restarts {
            1 => one.service.name().to_owned(),
            count => format!("{} {count}", one.service.name()),
        })
        .collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

struct Case {
    services: &'static [&'static str],
    edit: fn(&mut DeployService),
    repeated: &'static str,
}

#[test]
fn an_update_repeats_the_jobs_before_it_once() {
    let case = |services, edit, repeated| Case {
        services,
        edit,
        repeated,
    };
    let cases = [
        case(&[], update, ""),
        case(&["worker"], update, "migrate"),
        case(&["web"], update, "migrate, seed"),
        case(&["web", "worker"], update, "migrate, seed"),
        case(&["web"], |one| one.spec.image.push('0'), "migrate, seed"),
        case(&["seed"], update, "migrate"),
        // Its own change gives it a run.
        case(&["worker", "migrate"], update, ""),
        case(&["proxy", "db"], update, ""),
        case(&["web"], |one| one.replicas = Some(3), ""),
        case(&["web"], |one| one.spec.restarts = 1, ""),
        case(&["web"], |one| one.spec.stop_grace_ms = Some(1), ""),
        case(
            &["web"],
            |one| {
                update(one);
                one.runs_on = true;
            },
            "",
        ),
    ];
    for (number, case) in cases.iter().enumerate() {
        let mut services = file();
        for name in case.services {
            (case.edit)(find(&mut services, name));
        }
        schedule(&mut services, &BTreeSet::new(), &deployed());
        assert_eq!(repeated(&services), case.repeated, "case {number}");
    }
}

#[test]
fn an_open_run_serves_the_update_and_an_ended_one_does_not() {
    for (is_due, expected) in [(true, ""), (false, "migrate 5")] {
        let mut snapshot = deployed();
        for known in &mut snapshot.services {
            known.is_due = is_due;
            known.spec.restarts = 4;
        }
        let mut services = file();
        update(find(&mut services, "worker"));
        schedule(&mut services, &BTreeSet::new(), &snapshot);
        assert_eq!(repeated(&services), expected);
    }
}

#[test]
fn a_new_service_repeats_its_job_and_a_deploy_without_dependencies_does_not() {
    let mut snapshot = deployed();
    snapshot.services.retain(|one| one.service.name() != "web");
    let mut services = file();
    schedule(&mut services, &BTreeSet::new(), &snapshot);
    assert_eq!(repeated(&services), "migrate, seed");

    let mut services = file();
    services.retain(|one| one.service.name() != "seed");
    schedule(&mut services, &BTreeSet::new(), &snapshot);
    assert_eq!(repeated(&services), "");
}

#[test]
fn edited_files_repeat_a_job_without_a_canary_and_a_rollback_cancels_that() {
    let mut services = file();
    find(&mut services, "seed").canary = Some(Canary::Slots(1));
    let edited = BTreeSet::from(["shop/seed".parse().unwrap()]);
    schedule(&mut services, &edited, &deployed());
    assert_eq!(repeated(&services), "migrate, seed");
    assert_eq!(find(&mut services, "seed").canary, None);
    cancel(&mut services, &deployed());
    assert_eq!(services, file());
}

#[test]
fn a_new_image_of_one_service_reaches_the_jobs_that_share_it() {
    let mut snapshot = deployed();
    for known in &mut snapshot.services {
        known.running = known.service.name() != "seed";
    }
    let mut web = find(&mut file(), "web").clone();
    let mut request = DeployRequest::default();
    request.services.push(web.clone());
    include(&mut request, &snapshot);
    assert_eq!(request.services.len(), 1, "nothing has changed");

    "app:2".clone_into(&mut web.spec.image);
    request.services = vec![web];
    include(&mut request, &snapshot);
    assert_eq!(request.services.len(), 3);
    assert_eq!(request.decided_on.len(), 2);
    assert_eq!(repeated(&request.services), "seed");
    assert_eq!(find(&mut request.services, "migrate").spec.image, "app:2");
    let seed = find(&mut request.services, "seed");
    assert_eq!(seed.spec.image, "tools");
    assert!(seed.stopped);
}
