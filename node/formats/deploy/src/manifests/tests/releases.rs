//! The two steps of a chart's deploy, and what outlasts a release.

use dunlin_api::{ImageContent, KnownService};
use dunlin_state::desired::{Command, Desired, Outcome, RunRecord, RunResult, RunState, preview};
use dunlin_state::model::{ItemKey, VolumeId};

use super::*;
use crate::{Deployment, ProjectParts, Undecided, Versions, decide};

#[derive(Default)]
struct Cluster {
    desired: Desired,
    items: BTreeMap<(ItemKind, ItemKey), ItemSummary>,
    facts: Facts,
    seals: u8,
}

impl Cluster {
    fn snapshot(&self) -> Snapshot {
        let services =
            Vec::from_iter(
                self.desired
                    .services
                    .iter()
                    .map(|(key, service)| KnownService {
                        revision: service.revision.clone(),
                        has_succeeded: service.jobs.last_outputs.is_some(),
                        has_failed: service.has_failed(),
                        is_due: service.own_run().is_some(),
                        ..known_service(key.as_str(), (*service.spec).clone())
                    }),
            );
        let [secrets, configs] = [ItemKind::Secret, ItemKind::Config].map(|kind| {
            let own = self.items.iter().filter(|((of, _), _)| *of == kind);
            Vec::from_iter(own.map(|((_, key), item)| {
                let users = services.iter().filter(|one| {
                    one.spec
                        .item_sources()
                        .any(|used| used == (kind, key.name()))
                });
                ItemSummary {
                    used_by: users.map(|one| one.service.clone()).collect(),
                    ..item.clone()
                }
            }))
        });
        Snapshot {
            services,
            secrets,
            configs,
            ..Snapshot::default()
        }
    }

    /// As on a node, each sealing of a secret gives it another content id.
    fn decide(&mut self, text: &str) -> Result<Deployment, String> {
        let project = read(text);
        self.seals += 1;
        self.facts.sealed = project
            .items
            .iter()
            .map(|item| (item.key.clone(), ContentId::of(&[self.seals])))
            .collect();
        let options = Options {
            secrets: Some(ChangedSecrets::Replace),
            ..Options::default()
        };
        loop {
            match decide(&project, &options, &self.facts, &self.snapshot()) {
                Ok(deployment) => return Ok(deployment),
                Err(Undecided::Images(lookup)) => {
                    self.facts.images.extend(
                        lookup
                            .questions
                            .into_iter()
                            .map(|question| (question, Some(ImageContent::default()))),
                    );
                }
                Err(other) => return Err(format!("{other:?}")),
            }
        }
    }

    /// Applies one step of a deploy to this cluster, and returns the names of the written objects.
    fn step(&mut self, text: &str) -> String {
        let deployment = self.decide(text).unwrap();
        let (items, request) = match deployment.hooks {
            Some(hooks) => (hooks.items, hooks.request),
            None => (deployment.project.items, deployment.request),
        };
        let mut names = BTreeSet::new();
        for item in items {
            names.insert(item.key.name().to_owned());
            let content = self.facts.content_of(&item).unwrap();
            let summary = ItemSummary {
                name: item.key.clone(),
                version: 1,
                content,
                updated: 0,
                labels: item.labels,
                used_by: Vec::new(),
            };
            self.items.insert((item.kind, item.key), summary);
        }
        for one in request.services {
            names.insert(one.service.name().to_owned());
            let runs_on = one.runs_on.then(|| Command::RunsOn {
                service: one.service.clone(),
            });
            let deploy = Command::Deploy {
                service: one.service,
                spec: Box::new(one.spec),
                replicas: None,
            };
            self.desired = preview(
                &self.desired,
                &Vec::from_iter(runs_on.into_iter().chain([deploy])),
            )
            .unwrap();
        }
        self.facts.hooks_run.clear();
        Vec::from_iter(names).join(" ")
    }

    fn due(&self) -> Vec<&str> {
        let due = self
            .desired
            .services
            .iter()
            .filter(|(_, service)| service.own_run().is_some());
        due.map(|(key, _)| key.name()).collect()
    }

    fn end(&mut self, name: &str, outcome: Outcome) {
        let service: dunlin_state::model::ServiceKey = name.parse().unwrap();
        let known = &self.desired.services[&service];
        self.facts
            .hooks_run
            .insert(service.clone(), known.revision.clone());
        let result = Some(RunResult {
            outcome,
            at: 1,
            reason: None,
        });
        let runs = [(
            known.own_run().unwrap(),
            RunState {
                result,
                ..RunState::default()
            },
        )]
        .into();
        let record = RunRecord {
            runs,
            ..RunRecord::default()
        };
        self.desired = preview(&self.desired, &[Command::RecordRuns { service, record }]).unwrap();
    }

    fn installed() -> Self {
        let mut cluster = Self::default();
        assert_eq!(cluster.step(&chart(1)), "conf early migrate");
        cluster.end("migrate", Outcome::Succeeded);
        assert_eq!(cluster.step(&chart(1)), ALL);
        // The second step is still the install.
        assert_eq!(cluster.due(), ["greet"]);
        cluster.end("greet", Outcome::Succeeded);
        cluster
    }
}

const ALL: &str = "conf early greet keys migrate web";

fn chart(version: u8) -> String {
    let job = |name: &str, events: &str, env: &str| {
        format!(
            "---\n{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}, annotations: {{helm.sh/hook: '{events}'}}}}, \
             spec: {{template: {{spec: {{containers: [{{name: m, image: m, env: [{env}]}}]}}}}}}}}\n"
        )
    };
    job(
        "migrate",
        "pre-install,pre-upgrade",
        "{name: A, valueFrom: {configMapKeyRef: {name: conf, key: old}}}",
    ) + &job("greet", "post-install", "")
        + &format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: conf}}, data: {{old: v{version}}}}}\n\
             ---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: early, annotations: {{helm.sh/hook: 'pre-install,pre-upgrade'}}}}, data: {{b: v{version}}}}}\n\
             ---\n{{apiVersion: v1, kind: Secret, metadata: {{name: keys}}, stringData: {{password: p{version}}}}}\n\
             ---\n{{apiVersion: v1, kind: Pod, metadata: {{name: web}}, spec: {{containers: [{{name: m, image: m, \
             envFrom: [{{configMapRef: {{name: conf}}}}, {{configMapRef: {{name: early}}}}, {{secretRef: {{name: keys}}}}]}}]}}}}\n"
        )
}

#[test]
fn upgrade_writes_only_its_hook_until_that_has_succeeded() {
    let mut cluster = Cluster::installed();
    assert_eq!(cluster.step(&chart(2)), "early migrate");
    assert_eq!(cluster.step(&chart(2)), "early migrate", "while it runs");
    cluster.end("migrate", Outcome::Failed);
    assert_eq!(
        cluster.step(&chart(2)),
        "early migrate",
        "after its failure"
    );
    cluster.end("migrate", Outcome::Succeeded);
    assert_eq!(cluster.step(&chart(2)), ALL);
    assert!(cluster.due().is_empty(), "the hook runs a second time");
}

#[test]
fn hook_that_needs_a_later_key_is_refused() {
    let refusal = Cluster::installed()
        .decide(&chart(2).replace("old", "new"))
        .unwrap_err();
    assert!(
        refusal.contains("needs the new key 'new' of config 'conf'"),
        "{refusal}"
    );
}

#[test]
fn rollback_starts_no_hook() {
    let mut cluster = Cluster::installed();
    let mut services = cluster.decide(&chart(2)).unwrap().request.services;
    hooks::skip_hooks(&mut services, &cluster.snapshot());
    let migrate = services.iter().find(|one| one.service.name() == "migrate");
    assert!(migrate.unwrap().spec.is_skipped_hook());
}

#[test]
fn version_has_the_secrets_that_its_files_lack() {
    let files = Cluster::default().decide(&chart(1)).unwrap().files.unwrap();
    let versions = Versions::unpack(&files.value);
    let kept = versions.get(0).unwrap();
    assert!(!kept.text(&kept.compose[0]).unwrap().contains("p1"));
    let secret = &kept.secrets()[&"keys".parse::<ItemKey>().unwrap()];
    assert_eq!(secret.value(), Some(&br#"{"password":"p1"}"#[..]));
}

#[test]
fn restored_job_runs_only_when_it_changes() {
    let job = "{apiVersion: batch/v1, kind: Job, metadata: {name: seed}, spec: {template: {spec: {containers: [{name: m, image: m, args: [one]}]}}}}";
    let mut cluster = Cluster::default();
    let mut one = cluster.decide(job).unwrap().request.services.remove(0);
    (
        one.spec.job.as_mut().unwrap().manual,
        one.spec.policy.is_restored,
    ) = (true, true);
    let restore = Command::Deploy {
        service: one.service,
        spec: Box::new(one.spec),
        replicas: None,
    };
    cluster.desired = preview(&cluster.desired, &[restore]).unwrap();
    cluster.step(job);
    assert!(cluster.due().is_empty());
    cluster.step(&job.replace("one", "two"));
    assert_eq!(cluster.due(), ["seed"]);
}

#[test]
fn removal_finds_the_volumes_of_a_project_without_services() {
    let claim = |name: &str, policy: &str| {
        format!(
            "---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}, annotations: {{helm.sh/resource-policy: '{policy}'}}}}}}\n"
        )
    };
    let set = "---\n{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {volumeClaimTemplates: [{metadata: {name: data}}], \
        template: {spec: {containers: [{name: m, image: m, volumeMounts: [{name: data, mountPath: /data}]}]}}}}\n";
    let mut cluster = Cluster::default();
    let text = claim("files", "") + &claim("spared", "keep") + &claim("shared", "") + set;
    assert_eq!(cluster.step(&text), "claims.shop db");
    assert_eq!(cluster.step(&text), "db");
    let mut configs = cluster.snapshot().configs;
    let labels = [
        (PROJECT_LABEL, "blog"),
        (Keys::VOLUMES_LABEL, "claim.shared,claim.blog"),
    ];
    configs.push(ItemSummary {
        name: "claims.blog".parse().unwrap(),
        labels: labels
            .map(|(label, value)| (label.to_owned(), value.to_owned()))
            .into(),
        ..configs[0].clone()
    });
    let names = [
        "claim.blog",
        "claim.data@db.1",
        "claim.files",
        "claim.shared",
        "claim.spared",
        "other/claim.files",
        "shop_data",
        "shop_x_data",
    ];
    let spaces = ["default".to_owned()];
    let parts = ProjectParts::find(
        "shop",
        &spaces,
        &[],
        [&[], &configs],
        &names.map(|name| volume(name, "n1")),
    );
    assert_eq!(
        Vec::from_iter(parts.volumes.iter().map(VolumeId::local_name)),
        ["claim.data@db.1", "claim.files", "shop_data"]
    );
    assert_eq!(
        Vec::from_iter(parts.kept.iter().map(|(volume, _)| volume.local_name())),
        ["claim.shared", "claim.spared", "shop_x_data"]
    );
}
