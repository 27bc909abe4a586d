//! The kinds that run pods: how many, in which order, and how they are replaced.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_compose::{ChartHook, HookStage, ProjectService, Written};
use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{
    CatchUp, Condition, Dependency, Job, MAX_JOB_NAME, Mode, Overlap, RestartCondition, Schedule,
    ServiceKey, ServiceSpec, UpdateOrder, VolumeScope,
};

use crate::field::Field;
use crate::objects::{Object, shortened};
use crate::pod;

pub(crate) struct Workload<'a> {
    pub(crate) kind: &'a str,
    pub(crate) root: Field<'a>,
    /// The object that has the pod's `metadata` and `spec`.
    pub(crate) template: Field<'a>,
    /// The main container.
    pub(crate) service: ProjectService,
    pub(crate) parts: Vec<ProjectService>,
    pub(crate) named_ports: BTreeMap<String, u16>,
}

impl Workload<'_> {
    pub(crate) fn containers(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.parts
            .iter()
            .chain([&self.service])
            .map(|one| &one.spec)
    }

    /// The pod's name, as a template.
    pub(crate) fn pod_name(&self) -> String {
        let name = self.service.key.name();
        match self.kind {
            "Pod" => name.to_owned(),
            "StatefulSet" => format!("{name}-{{{{.Task.Rank}}}}"),
            _ => format!("{name:.54}-{{{{.Task.Suffix}}}}"),
        }
    }
}

pub(crate) fn read_all<'a>(objects: &[Object<'a>], namespace: &str) -> Vec<Workload<'a>> {
    let mut workloads: Vec<_> = objects
        .iter()
        .filter_map(|object| read(object, objects, namespace))
        .collect();
    let mut names = BTreeSet::new();
    for workload in workloads
        .iter()
        .filter(|workload| !names.insert(&workload.service.key))
    {
        workload.root.at("metadata.name").refuse(
            format!("two workloads are called '{}'", workload.service.key.name()),
            "rename one of them",
        );
    }
    require_hooks(&mut workloads);
    workloads
}

fn read<'a>(object: &Object<'a>, objects: &[Object<'a>], namespace: &str) -> Option<Workload<'a>> {
    let spec = object.spec();
    let (template, job) = match object.section {
        "Deployment" | "StatefulSet" | "DaemonSet" => (spec.get("template"), None),
        "Job" => (spec.get("template"), Some(job(&spec))),
        "CronJob" => (spec.at("jobTemplate.spec.template"), Some(cron_job(&spec))),
        "Pod" => {
            let retries = match spec.get("restartPolicy").str() {
                "Never" => Some(0),
                "OnFailure" => Some(1_000),
                _ => None,
            };
            (
                object.root.clone(),
                retries.map(|retries| Job {
                    retries,
                    ..Job::default()
                }),
            )
        }
        _ => return None,
    };
    let words: Vec<_> = object
        .name
        .split(['.', '-'])
        .filter(|word| !word.is_empty())
        .collect();
    let key = ServiceKey::new(
        namespace,
        &shortened(
            &words.join("-"),
            if job.is_some() { MAX_JOB_NAME } else { 63 },
        ),
    );
    let key = key
        .map_err(|bad| object.root.at("metadata.name").refuse(bad, ""))
        .ok()?;
    let written = Written {
        name: object.name.to_owned(),
        has_image: true,
        ..Written::default()
    };
    let service = ProjectService {
        key,
        spec: ServiceSpec::default(),
        replicas: spec.get("replicas").number(),
        build: None,
        written,
    };
    let mut workload = Workload {
        kind: object.kind,
        root: object.root.clone(),
        template,
        service,
        parts: Vec::new(),
        named_ports: BTreeMap::new(),
    };
    pod::read(&mut workload, objects)?;
    match job {
        Some(job) => make_job(&mut workload, object, job),
        None => make_lasting(&mut workload, &spec),
    }
    crate::pod_policy::read(&mut workload);
    Some(workload)
}

fn job(spec: &Field<'_>) -> Job {
    let parallelism = spec.get("parallelism").number().unwrap_or(1);
    let usual = Job::default();
    Job {
        completions: spec
            .get("completions")
            .number()
            .unwrap_or(parallelism.max(1)),
        parallelism,
        retries: spec.get("backoffLimit").number().unwrap_or(6).min(1_000),
        backoff_ms: 10_000,
        deadline_ms: spec.get("activeDeadlineSeconds").millis(),
        ttl_ms: spec
            .get("ttlSecondsAfterFinished")
            .millis()
            .unwrap_or(usual.ttl_ms),
        manual: spec.get("suspend").is_true() || parallelism == 0,
        ..usual
    }
}

fn cron_job(spec: &Field<'_>) -> Job {
    let cron = match spec.get("schedule").required().str() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        fields => fields,
    };
    let deadline = spec.get("startingDeadlineSeconds");
    if deadline.number().is_some_and(|seconds| seconds > 60) {
        deadline.warn("a run that is more than 60 s late is skipped; without startingDeadlineSeconds, one run makes up for missed times");
    }
    let schedule = Schedule {
        cron: cron.replace('?', "*"),
        timezone: spec
            .get("timeZone")
            .text()
            .unwrap_or(Schedule::default().timezone),
        overlap: match spec
            .get("concurrencyPolicy")
            .choice(["Allow", "Forbid", "Replace"])
        {
            "Allow" => Overlap::Allow,
            "Forbid" => Overlap::Forbid,
            _ => Overlap::Replace,
        },
        catch_up: deadline.number().map_or(CatchUp::Last, |_| CatchUp::None),
    };
    let manual = spec.get("suspend").is_true();
    Job {
        manual,
        schedule: (!manual).then_some(schedule),
        ..job(&spec.at("jobTemplate.spec"))
    }
}

fn make_job(workload: &mut Workload<'_>, object: &Object<'_>, mut job: Job) {
    let pod = workload.template.get("spec");
    pod.get("restartPolicy").choice(["Never", "OnFailure"]);
    if let Some(second) = pod.get("containers").list().get(1) {
        second.refuse("a job has one entry in 'containers'", "move this one to initContainers; with 'restartPolicy: Always' it runs beside the first");
    }
    job.deadline_ms = job
        .deadline_ms
        .or_else(|| pod.get("activeDeadlineSeconds").millis());
    let hooks = object.hooks();
    let weight = object
        .annotation("helm.sh/hook-weight")
        .str()
        .parse()
        .unwrap_or(0);
    let stage = |event: &str| {
        [("pre", HookStage::Pre), ("post", HookStage::Post)]
            .into_iter()
            .rfind(|(word, _)| hooks.contains(&format!("{word}-{event}").as_str()))
            .map(|(_, stage)| stage)
    };
    let (install, upgrade) = (stage("install"), stage("upgrade"));
    if install.or(upgrade).is_some() {
        let runs_once = !job.manual && job.schedule.is_none();
        workload.service.written.hook = runs_once.then_some(ChartHook {
            install,
            upgrade,
            weight,
        });
    } else if !hooks.is_empty() {
        job.manual = true;
        let name = workload.service.key.name();
        object.annotation("helm.sh/hook").warn(format!(
            "a hook for {} does not start by itself; `dunlin job run {name}` runs it",
            hooks.join(", ")
        ));
    }
    let spec = &mut workload.service.spec;
    spec.restart.condition = RestartCondition::Never;
    spec.job = Some(Box::new(job));
}

fn make_lasting(workload: &mut Workload<'_>, fields: &Field<'_>) {
    workload
        .template
        .at("spec.restartPolicy")
        .choice(["Always"]);
    let has_claim = workload
        .containers()
        .flat_map(|one| &one.volumes)
        .any(|mount| !mount.read_only && mount.scope == VolumeScope::Node);
    let ProjectService {
        key,
        spec,
        replicas,
        ..
    } = &mut workload.service;
    let count = replicas.unwrap_or(1);
    if count > MAX_REPLICAS {
        fields.get("replicas").refuse(
            format!("a workload has at most {MAX_REPLICAS} replicas"),
            "",
        );
    }
    let strategy = fields.get("strategy").or(fields.get("updateStrategy"));
    let amount = |name: &str| {
        strategy.get("rollingUpdate").get(name).parsed(
            "a number or a percentage",
            |text| match text.strip_suffix('%') {
                Some(percent) => Some(percent.parse::<u32>().ok()?.saturating_mul(count)),
                None => Some(text.parse::<u32>().ok()?.saturating_mul(100)),
            },
        )
    };
    let usual = if matches!(workload.kind, "StatefulSet" | "DaemonSet" | "Pod") {
        0
    } else {
        count.max(1).saturating_mul(25)
    };
    let surge = amount("maxSurge").unwrap_or(usual).div_ceil(100);
    let unavailable = amount("maxUnavailable").unwrap_or(usual) / 100;
    let kind = strategy
        .get("type")
        .choice(["RollingUpdate", "Recreate", "OnDelete"]);
    (spec.update.order, spec.update.parallelism) = match kind {
        "Recreate" => (UpdateOrder::StopFirst, MAX_REPLICAS),
        // Two replicas would write to the claim at once.
        _ if surge > 0 && !has_claim && workload.kind != "DaemonSet" => {
            (UpdateOrder::StartFirst, surge)
        }
        _ => (UpdateOrder::StopFirst, unavailable.max(1)),
    };
    if kind == "RollingUpdate" && surge > 0 && spec.update.order == UpdateOrder::StopFirst {
        warn_of_gap(&strategy, &workload.root.path, has_claim);
    }
    if kind == "OnDelete" {
        strategy.get("type").warn("OnDelete has no effect: a deploy replaces the replicas one by one, or with `--canary N` only some");
    }
    read_min_ready(&fields.get("minReadySeconds"), spec);
    if workload.kind == "DaemonSet" {
        spec.mode = Mode::Global;
    }
    if workload.kind == "StatefulSet" {
        spec.pod_mut("").ordered = fields
            .get("podManagementPolicy")
            .choice(["OrderedReady", "Parallel"])
            == "OrderedReady";
        spec.policy.quorum = (count > 1).then(|| key.name().to_owned());
        check_retention(fields);
    }
}

fn read_min_ready(field: &Field<'_>, spec: &mut ServiceSpec) {
    let wanted = field.millis().unwrap_or(0);
    spec.update.monitor_ms = spec.update.monitor_ms.max(wanted);
    if wanted > 0 && spec.update.order == UpdateOrder::StartFirst {
        field.warn("minReadySeconds delays only the next step of an update: an old pod stops as soon as its successor is ready");
    }
}

fn warn_of_gap(strategy: &Field<'_>, workload: &str, has_claim: bool) {
    let why = match has_claim {
        true => "two pods would write to its claim at once",
        false => "a node runs one pod of a DaemonSet",
    };
    strategy.warn(format!(
        "an update of {workload} stops each old pod before it starts the new one: {why}"
    ));
}

/// Makes a deploy of single workloads include the hooks that may precede them. The deploy decides which are due.
fn require_hooks(workloads: &mut [Workload<'_>]) {
    let services = workloads.iter().map(|one| &one.service);
    let early = services.filter(|one| {
        one.written
            .hook
            .is_some_and(|hook| [hook.install, hook.upgrade].contains(&Some(HookStage::Pre)))
    });
    let early = Vec::from_iter(early.map(|one| Dependency {
        service: one.key.clone(),
        condition: Condition::ServiceCompletedSuccessfully,
        required: true,
    }));
    for one in workloads
        .iter_mut()
        .filter(|one| one.service.written.hook.is_none())
    {
        one.service.spec.depends_on.clone_from(&early);
    }
}

fn check_retention(fields: &Field<'_>) {
    for (_, when) in fields.get("persistentVolumeClaimRetentionPolicy").pairs() {
        if when.choice(["Retain", "Delete"]) == "Delete" {
            when.warn("claims are always kept; `dunlin volume rm` deletes one");
        }
    }
}
