//! Services and hooks over several deploys, removals and rollbacks.

use dunlin_state::desired::{Command, Desired, RolloutChange, preview};
use dunlin_state::model::VipRange;
use dunlin_state::route::{RouteTable, of_services};

use super::*;

#[derive(Default)]
struct Cluster {
    desired: Desired,
    succeeded: BTreeSet<String>,
}

impl Cluster {
    fn run(&mut self, commands: &[Command]) {
        self.desired = preview(&self.desired, commands).unwrap();
    }

    /// Returns the jobs that start.
    fn deploy(&mut self, text: &str) -> Result<Vec<String>, String> {
        let known = self
            .desired
            .services
            .iter()
            .map(|(key, service)| dunlin_api::KnownService {
                has_succeeded: self.succeeded.contains(key.name()),
                revision: service.revision.clone(),
                ..known_service(key.as_str(), (*service.spec).clone())
            });
        let snapshot = Snapshot {
            services: known.collect(),
            ..Snapshot::default()
        };
        let project = settled(text, None, &snapshot)?;
        let mut services = services_of(&project);
        hooks::schedule(&mut services, &project, &snapshot, &mut Vec::new());
        self.run(&Vec::from_iter(services.into_iter().map(|one| {
            Command::Deploy {
                service: one.service,
                spec: Box::new(one.spec),
                replicas: None,
            }
        })));
        let started = self.desired.services.iter().filter(|(key, now)| {
            now.own_run().is_some()
                && snapshot
                    .service(key)
                    .is_none_or(|known| known.revision != now.revision)
        });
        Ok(started.map(|(key, _)| key.name().to_owned()).collect())
    }

    fn service(&self, name: &str) -> &dunlin_state::desired::Service {
        self.desired.services.get(&name.parse().unwrap()).unwrap()
    }

    fn roll_back(&mut self, name: &str) {
        self.run(&[Command::Rollout {
            service: name.parse().unwrap(),
            revision: None,
            change: RolloutChange::Rollback { reason: None },
        }]);
    }

    /// The routes with one published port and one HTTP route, with the port that both lead to.
    fn entrances(&self) -> Vec<String> {
        let RouteTable { services, .. } = of_services(&self.desired, VipRange::new(None, None));
        let all = services.iter().filter_map(|(key, route)| {
            let published = route.ports.iter().filter(|port| port.published.is_some());
            let targets = Vec::from_iter(published.map(|port| port.target));
            assert_eq!(
                targets,
                Vec::from_iter(route.traffic.http.iter().filter_map(|http| http.port))
            );
            (!targets.is_empty()).then(|| format!("{} {targets:?}", key.name()))
        });
        all.collect()
    }
}

fn pod(name: &str, port: u16) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: w, is: {name}}}}}, \
             spec: {{containers: [{{name: m, image: m, ports: [{{name: http, containerPort: {port}}}]}}]}}}}\n"
    )
}

fn service(selector: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {{name: w}}, \
             spec: {{type: NodePort, selector: {{{selector}}}, ports: [{{port: 8, targetPort: http}}]}}}}\n\
             ---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: i}}, \
             spec: {{defaultBackend: {{service: {{name: w, port: {{number: 8}}}}}}}}}}\n"
    )
}

#[test]
fn service_outlives_either_member() {
    for (gone, left) in [("a", "b [82]"), ("b", "a [81]")] {
        let mut cluster = Cluster::default();
        cluster
            .deploy(&(pod("a", 81) + &pod("b", 82) + &service("app: w")))
            .unwrap();
        assert_eq!(cluster.entrances(), ["w--svc [8]"]);
        cluster.run(&[Command::Remove {
            service: gone.parse().unwrap(),
        }]);
        assert_eq!(cluster.entrances(), [left]);
    }
}

#[test]
fn rollback_leaves_the_selector_and_restores_the_target_port() {
    let mut cluster = Cluster::default();
    cluster
        .deploy(&(pod("a", 81) + &pod("b", 82) + &service("is: b")))
        .unwrap();
    let first = cluster.service("a").revision.clone();
    cluster
        .deploy(&(pod("a", 81) + &pod("b", 82) + &service("is: a")))
        .unwrap();
    for name in ["a", "b"] {
        cluster.roll_back(name);
        assert_eq!(cluster.entrances(), ["a [81]"]);
    }
    assert_eq!(cluster.service("a").revision, first);
    cluster.deploy(&(pod("a", 91) + &service("is: a"))).unwrap();
    assert_eq!(cluster.entrances(), ["a [91]"]);
    cluster.roll_back("a");
    assert_eq!(cluster.entrances(), ["a [81]"]);
}

#[test]
fn member_outside_the_deploy_keeps_no_unprotected_route() {
    let (mut cluster, part) = (Cluster::default(), pod("a", 81) + &service("app: w"));
    cluster.deploy(&(pod("b", 82) + &part)).unwrap();
    cluster.deploy(&part).unwrap();
    let protected = part.replace(
        "name: i",
        "name: i, annotations: {nginx.ingress.kubernetes.io/allowlist-source-range: 10.0.0.0/8}",
    );
    assert!(
        cluster
            .deploy(&protected)
            .unwrap_err()
            .contains("'b' is behind Service 'w' too")
    );
}

fn chart(version: u16, port: u16) -> String {
    let hooks = [("check", "post-upgrade"), ("create", "pre-install"), ("migrate", "post-install,pre-upgrade")].map(|(name, events)| {
        format!("---\n{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}, annotations: {{helm.sh/hook: '{events}'}}}}, \
                 spec: {{template: {{spec: {{containers: [{{name: m, image: 'm:{version}'}}]}}}}}}}}\n")
    });
    hooks.concat() + &pod("web", port)
}

#[test]
fn hooks_run_at_their_events_only() {
    let mut cluster = Cluster::default();
    let awaited = |cluster: &Cluster, name| {
        Vec::from_iter(
            cluster
                .service(name)
                .spec
                .depends_on
                .iter()
                .map(|one| one.service.name()),
        )
        .join(" ")
    };
    assert_eq!(
        cluster.deploy(&chart(1, 80)).unwrap(),
        ["create", "migrate"]
    );
    assert_eq!(awaited(&cluster, "web"), "");
    assert_eq!(awaited(&cluster, "migrate"), "create");
    cluster.succeeded.insert("create".to_owned());
    // The install goes on until its last hook has succeeded.
    assert_eq!(cluster.deploy(&chart(2, 80)).unwrap(), ["migrate"]);
    cluster.succeeded.insert("migrate".to_owned());
    let before = cluster.desired.clone();
    cluster.deploy(&chart(2, 80)).unwrap();
    assert_eq!(cluster.desired, before);
    for upgrade in [chart(3, 80), chart(3, 81)] {
        assert_eq!(cluster.deploy(&upgrade).unwrap(), ["check", "migrate"]);
        assert_eq!(awaited(&cluster, "check"), "migrate");
        assert_eq!(awaited(&cluster, "web"), "");
    }
    // As in the rollback of a project.
    cluster.roll_back("check");
    cluster.roll_back("migrate");
    assert!(cluster.deploy(&chart(3, 80)).unwrap().is_empty());
    assert_eq!(cluster.service("migrate").own_run(), None);
}
