//! Runs a command once in a new replica of a service, alongside the existing replicas.
//!
//! The command is a separate job with the service's image, variables, files and networks, but without the settings for
//! long-running replicas: ports, aliases, health checks.

use dunlin_api::{DeployService, OneOff, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::{
    ContainerOptions, Job, Mode, Policy, RestartCondition, RestartPolicy, RuntimeKind, ServiceKey,
    ServiceSpec,
};

use crate::Refusal;

/// Milliseconds after the job's end at which its node deletes its container and its log.
const KEPT_MS: u64 = 600_000;

/// Maximum number of characters from the service's name, so that the job's name leaves room for its runs.
const MAX_NAME: usize = 30;

/// Turns the chosen service into the job. The service's pre-start steps do not run.
pub(crate) fn prepare(
    project: &mut Project,
    (once, number): (&OneOff, u64),
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    project
        .services
        .retain(|service| service.written.step_of.is_none() && service.written.part.is_none());
    for service in &mut project.services {
        service.key = alter(&service.key, &mut service.spec, once, number)?;
        service.replicas = None;
        service.written.hook = None;
    }
    // Only a deploy changes what other services read.
    project.items.retain(|item| {
        let mut known = crate::manifests::stored(snapshot, item.kind).iter();
        !known.any(|known| known.name == item.key && !known.used_by.is_empty())
    });
    Ok(())
}

/// The job that runs a command like a deployed service. `number` makes its name unique.
///
/// # Errors
/// If no name can be made for it.
pub fn one_off(
    service: &ServiceKey,
    mut spec: ServiceSpec,
    once: &OneOff,
    number: u64,
) -> Result<DeployService, Refusal> {
    let (project, pod) = (
        spec.policy.project.take(),
        std::mem::take(&mut spec.policy.pod),
    );
    spec.pod.iter_mut().for_each(|pod| pod.companions.clear());
    let service = alter(service, &mut spec, once, number)?;
    (spec.policy.project, spec.policy.pod) = (project, pod);
    Ok(DeployService {
        service,
        spec,
        replicas: None,
        canary: None,
        stopped: false,
        runs_on: false,
    })
}

/// Returns the job's name.
fn alter(
    service: &ServiceKey,
    spec: &mut ServiceSpec,
    once: &OneOff,
    number: u64,
) -> Result<ServiceKey, Refusal> {
    let stem: String = service.name().chars().take(MAX_NAME).collect();
    let name = format!(
        "{}-run-{:06x}",
        stem.trim_end_matches('-'),
        number & 0xff_ffff
    );
    if let Some(entrypoint) = &once.entrypoint {
        entrypoint.clone_into(&mut spec.entrypoint);
        // As in Docker, a new entry point discards the command meant for the old one.
        spec.command.clear();
    }
    if !once.command.is_empty() {
        once.command.clone_into(&mut spec.command);
    }
    spec.environment.extend(once.environment.clone());
    spec.labels.extend(once.labels.clone());
    spec.user = once.user.clone().or(spec.user.take());
    spec.working_dir = once.working_dir.clone().or(spec.working_dir.take());
    spec.pod.iter_mut().for_each(|pod| pod.startup = None);
    if !once.with_ports {
        spec.ports.clear();
    }
    if spec.ports.iter().any(|port| port.published.is_some()) {
        return Err(Refusal::of_request(format!(
            "a run is a job, and cannot publish the ports of {service}; leave out --service-ports, and reach the job with `dunlin port-forward`"
        )));
    }
    alter_container(spec, once)?;
    let job = Job {
        retries: 0,
        ttl_ms: KEPT_MS,
        attended: once.attended,
        ..Job::default()
    };
    *spec = ServiceSpec {
        job: Some(Box::new(job)),
        mode: Mode::Replicated,
        restart: RestartPolicy {
            condition: RestartCondition::Never,
            ..RestartPolicy::default()
        },
        traffic: spec.traffic.only_rules(),
        policy: Policy {
            peers: spec.policy.peers.clone(),
            standby: spec.policy.standby.clone(),
            ..Policy::default()
        },
        depends_on: Vec::new(),
        health: None,
        readiness: None,
        liveness: None,
        hooks: None,
        autoscale: None,
        ..std::mem::take(spec)
    };
    spec.prepare_failover();
    spec.require_features();
    ServiceKey::new(service.namespace(), &name).map_err(|bad| Refusal::of_request(bad.to_string()))
}

fn alter_container(spec: &mut ServiceSpec, once: &OneOff) -> Result<(), Refusal> {
    if spec.image.is_empty() || spec.runtime == RuntimeKind::Process {
        if once.cap_add.is_empty() && once.cap_drop.is_empty() {
            return Ok(());
        }
        let text = "the service is a process, and only a container has capabilities to change";
        return Err(Refusal::of_request(text.to_owned()));
    }
    let mut options = *spec.container.take().unwrap_or_default();
    alone(&mut options);
    if let Some(entrypoint) = &once.entrypoint {
        options.no_entrypoint = entrypoint.is_empty();
    }
    options.cap_add.retain(|cap| !once.cap_drop.contains(cap));
    options.cap_drop.retain(|cap| !once.cap_add.contains(cap));
    options.cap_add.extend(once.cap_add.iter().cloned());
    options.cap_drop.extend(once.cap_drop.iter().cloned());
    options.put_into(spec);
    Ok(())
}

/// Removes fixed addresses, which the running service holds. Input and a terminal are for an attached client to choose.
fn alone(options: &mut ContainerOptions) {
    options.no_command = false;
    options.tty = false;
    options.stdin_open = false;
    options.mac_address = None;
    for network in options.network_options.values_mut() {
        *network = network.shared();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::read;

    #[test]
    fn it_has_what_its_service_has_but_its_place() {
        let text = "
name: shop
services:
  web:
    image: a
    command: serve
    environment: {A: 1, B: 2}
    ports: ['80:80']
    volumes: ['/srv/x:/x']
    tty: true
    x-dunlin: {egress: [], callers: [db]}
    healthcheck: {test: 'true'}
    depends_on: [db]
  db: {image: b}
";
        let web = read(text, "/srv/shop", None, None).services.remove(0);
        let once = OneOff {
            command: vec!["migrate".to_owned()],
            environment: [("B".to_owned(), "3".to_owned())].into(),
            ..OneOff::default()
        };
        let web = one_off(&web.key, web.spec, &once, 0x1234_5678).unwrap();
        assert_eq!(web.service.to_string(), "shop/web-run-345678");
        let spec = &web.spec;
        assert_eq!(spec.command, ["migrate"]);
        assert_eq!(
            (&*spec.environment["A"], &*spec.environment["B"]),
            ("1", "3")
        );
        assert_eq!((spec.volumes.len(), spec.ports.len()), (1, 0));
        assert!(spec.health.is_none() && spec.depends_on.is_empty());
        assert!(spec.container.as_ref().is_none_or(|options| !options.tty));
        assert_eq!(spec.job.as_ref().unwrap().retries, 0);
        assert!(spec.traffic.callers.is_some() && spec.traffic.egress == Some(Vec::new()));
        assert_eq!(web.service.served_by_job().unwrap().name(), "web");
    }

    fn job_of(service: &str, once: &OneOff) -> Result<ServiceSpec, Refusal> {
        let text = format!("{{name: shop, services: {{web: {service}}}}}");
        let web = read(&text, "/srv/shop", None, None).services.remove(0);
        Ok(one_off(&web.key, web.spec, once, 1)?.spec)
    }

    #[test]
    fn only_a_node_that_waits_for_the_client_takes_an_attended_run() {
        let mark = ContainerOptions::constraint(9);
        for service in ["{image: a}", "{command: a, x-dunlin: {runtime: process}}"] {
            for attended in [false, true] {
                let once = OneOff {
                    attended,
                    ..OneOff::default()
                };
                let spec = job_of(service, &once).unwrap();
                assert_eq!(spec.is_attended(), attended);
                assert_eq!(spec.placement.constraints.contains(&mark), attended);
            }
        }
    }

    #[test]
    fn flags_change_the_container() {
        let once = OneOff {
            entrypoint: Some(Vec::new()),
            cap_add: vec!["NET_ADMIN".to_owned()],
            cap_drop: vec!["SYS_TIME".to_owned()],
            ..OneOff::default()
        };
        let service = "{image: a, entrypoint: e, cap_add: [SYS_TIME], cap_drop: [NET_ADMIN]}";
        let spec = job_of(service, &once).unwrap();
        let options = spec.container.unwrap();
        assert!(spec.entrypoint.is_empty() && options.no_entrypoint);
        assert_eq!(options.cap_add, ["NET_ADMIN"]);
        assert_eq!(options.cap_drop, ["SYS_TIME"]);
        assert!(job_of("{command: a, x-dunlin: {runtime: process}}", &once).is_err());
    }
}
