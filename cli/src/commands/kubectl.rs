//! `dunlin get`, `describe` and `delete`: kubectl's words for Dunlin's commands.

mod pods;
mod stored;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use dunlin_api::{Exit, KnownService, SnapshotQuery, TeardownRequest};
use dunlin_deploy::PROJECT_LABEL;
use dunlin_state::model::{ItemKind, NamedEndpoint, ServiceKey};

use super::deploy::{self, FileArgs, FileOptions};
use super::docker::{run_as, words};
use super::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::progress::WaitArgs;

/// Objects as kubectl names them.
#[derive(Debug, Clone, Args)]
pub struct Objects {
    /// A kind and names, such as `deployment web` or `deploy/web`
    #[arg(value_name = "KIND [NAME]")]
    pub words: Vec<String>,
}

/// Arguments of `dunlin get`.
#[derive(Debug, Clone, Args)]
pub struct GetArgs {
    /// What to list.
    #[command(flatten)]
    pub objects: Objects,
    /// List all namespaces, as without --namespace
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Only pods or workloads whose pods have these labels, such as app=web
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// The format; `json` is the same as --json
    #[arg(short, long, value_parser = ["wide", "json"])]
    pub output: Option<String>,
}

/// Arguments of `dunlin delete`.
#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// What to remove, without a file.
    #[command(flatten)]
    pub objects: Objects,
    /// The manifests.
    #[command(flatten)]
    pub file: FileOptions,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pod,
    Workload,
    Job,
    Service,
    Ingress,
    Item(&'static str),
    /// A kind that only the stored objects of projects show.
    Stored(&'static str),
    /// The command that lists them.
    Other([&'static str; 2]),
}

impl Objects {
    /// The kind as it is written, in lower case.
    fn word(&self) -> String {
        let first = self.words.first().and_then(|first| first.split('/').next());
        first.unwrap_or_default().to_ascii_lowercase()
    }

    fn read(&self) -> Result<(Kind, Vec<String>), Failure> {
        let first = self.words.first().map_or("", String::as_str);
        let (word, own) = first
            .split_once('/')
            .map_or((first, None), |(word, name)| (word, Some(name)));
        let lower = word.to_ascii_lowercase();
        let kind = match lower
            .strip_suffix('s')
            .filter(|stem| stem.len() > 2)
            .unwrap_or(&lower)
        {
            "po" | "pod" => Kind::Pod,
            "all" | "deploy" | "deployment" | "sts" | "statefulset" | "ds" | "daemonset" => {
                Kind::Workload
            }
            "job" | "cj" | "cronjob" => Kind::Job,
            "svc" | "service" => Kind::Service,
            "secret" => Kind::Item("secret"),
            "cm" | "configmap" => Kind::Item("config"),
            "no" | "node" => Kind::Other(["nodes", ""]),
            "ns" | "namespace" => Kind::Other(["namespace", "ls"]),
            "ing" | "ingres" | "ingresse" => Kind::Ingress,
            "netpol" | "networkpolicy" | "networkpolicie" => Kind::Stored("NetworkPolicy"),
            "hpa" | "horizontalpodautoscaler" => Kind::Stored("HorizontalPodAutoscaler"),
            "middleware" => Kind::Stored("Middleware"),
            "setting" => Kind::Stored("Settings"),
            "pv" | "persistentvolume" if own.is_some() || self.words.len() > 1 => {
                Kind::Stored("PersistentVolume")
            }
            "pv" | "pvc" | "persistentvolume" | "persistentvolumeclaim" => {
                Kind::Other(["volume", "ls"])
            }
            "ev" | "event" => Kind::Other(["events", ""]),
            _ => {
                return Err(Failure::usage(
                    "name one kind: pods, deployments, statefulsets, daemonsets, jobs, cronjobs, services, ingresses, networkpolicies, middlewares, hpa, settings, secrets, configmaps, pv, pvc, nodes, namespaces or events",
                ));
            }
        };
        let prefix = format!("{word}/");
        let names = own.into_iter().chain(
            self.words
                .iter()
                .skip(1)
                .map(|name| name.strip_prefix(&prefix).unwrap_or(name)),
        );
        Ok((kind, names.map(str::to_owned).collect()))
    }
}

async fn known(context: &Context) -> Result<Vec<KnownService>, Failure> {
    let mut all = context
        .client
        .snapshot(&SnapshotQuery::default())
        .await?
        .services;
    all.retain(|known| {
        context
            .namespace
            .as_ref()
            .is_none_or(|namespace| namespace == known.service.namespace())
    });
    Ok(all)
}

/// The services of pods that are written as `db.0`, or by their host names.
async fn owners(mut pods: Vec<String>, context: &Context) -> Result<Vec<String>, Failure> {
    let all = known(context).await?;
    let exists = |name: &str| all.iter().any(|known| known.service.name() == name);
    for pod in pods.iter_mut().filter(|pod| !exists(pod)) {
        if let Some(at) = pod.rfind(['.', '-']).filter(|at| exists(&pod[..*at])) {
            pod.truncate(at);
        }
    }
    Ok(pods)
}

pub async fn get(args: &GetArgs, context: &mut Context) -> Result<Exit, Failure> {
    context.json |= args.output.as_deref() == Some("json");
    context.namespace.take_if(|_| args.all_namespaces);
    let (kind, names) = args.objects.read()?;
    if let Some(selector) = &args.selector {
        if !names.is_empty() || !matches!(kind, Kind::Pod | Kind::Workload | Kind::Job) {
            return Err(Failure::usage(
                "-l selects pods or workloads, and takes no names",
            ));
        }
        if kind == Kind::Workload {
            return workloads::list(args, context).await;
        }
        return run_as(
            vec![words(["ps", "--selector", selector.as_str()], &[])],
            context,
        )
        .await;
    }
    let line = match (kind, names.is_empty()) {
        (Kind::Service, _) => return endpoints(&names, context).await,
        (Kind::Ingress, _) => return ingresses(context).await,
        (Kind::Stored(kind), _) => return stored::get(kind, &names, context).await,
        (Kind::Pod, _) => words(["ps"], &owners(names, context).await?),
        (Kind::Workload, true) => return workloads::list(args, context).await,
        (Kind::Job, true) => words(["job", "ls"], &[]),
        (Kind::Workload | Kind::Job, false) => words(["ps"], &names),
        (Kind::Item(noun), true) => words([noun, "ls"], &[]),
        (Kind::Item(noun), false) => words([noun, "inspect"], &names),
        (Kind::Other(command), _) => words(command, &[]),
    };
    run_as(vec![line], context).await
}

async fn endpoints(names: &[String], context: &mut Context) -> Result<Exit, Failure> {
    let mut all: BTreeMap<ServiceKey, BTreeMap<String, NamedEndpoint>> = BTreeMap::new();
    for KnownService { service, spec, .. } in known(context).await? {
        for (name, part) in spec
            .traffic
            .endpoints
            .into_iter()
            .filter(|(name, _)| names.is_empty() || names.contains(name))
        {
            if let Ok(key) = ServiceKey::new(service.namespace(), &name) {
                all.entry(key)
                    .or_default()
                    .insert(service.name().to_owned(), part);
            }
        }
    }
    // An ExternalName, and a Service that waits for its workload, have no members.
    for object in stored::find("Service", context).await?.0 {
        if let Ok(key) = ServiceKey::new(&object.namespace, &object.name)
            && (names.is_empty() || names.contains(&object.name))
        {
            all.entry(key).or_default();
        }
    }
    if let Some(name) = names
        .iter()
        .find(|name| all.keys().all(|key| key.name() != *name))
    {
        return Err(Failure::usage(format!("there is no Service '{name}'")));
    }
    let mut table = Table::new(["NAMESPACE", "NAME", "PORTS", "PUBLISHED", "WORKLOADS"]);
    for (key, members) in &all {
        let ports = || members.values().flat_map(|part| &part.ports);
        let mut maps = Vec::from_iter(
            ports().map(|port| format!("{}->{}/{}", port.port, port.target, port.protocol)),
        );
        maps.sort();
        maps.dedup();
        maps.extend(
            members
                .values()
                .any(|part| part.headless)
                .then(|| "headless".to_owned()),
        );
        let published =
            Vec::from_iter(BTreeSet::from_iter(ports().filter_map(|port| {
                Some(format!("{}->{}", port.published?, port.port))
            })));
        table.row(
            [
                key.namespace().to_owned(),
                key.name().to_owned(),
                maps.join(", "),
                published.join(", "),
                Vec::from_iter(members.keys().cloned()).join(", "),
            ]
            .map(Cell::from),
        );
    }
    if context.json {
        context.out.json(&all)?
    } else {
        context.out.table(&table)?
    }
    Ok(Exit::Ok)
}

async fn ingresses(context: &mut Context) -> Result<Exit, Failure> {
    let mut rows = BTreeSet::new();
    for KnownService { service, spec, .. } in known(context).await? {
        for route in spec
            .traffic
            .http
            .iter()
            .filter(|route| !route.endpoint.is_empty())
        {
            let host = if route.host.is_empty() {
                "*"
            } else {
                &route.host
            };
            let path = route.path.clone() + &super::http_proxy::rest_of_path(route);
            let path = format!("/{}", path.trim_start_matches('/'));
            rows.insert([service.namespace(), host, &path, &route.endpoint].map(str::to_owned));
        }
    }
    if context.json {
        let objects = rows.iter().map(|row| {
            BTreeMap::from_iter(
                ["namespace", "host", "path", "service"]
                    .into_iter()
                    .zip(row),
            )
        });
        context.out.json(&Vec::from_iter(objects))?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["NAMESPACE", "HOST", "PATH", "SERVICE"]);
    for row in rows {
        table.row(row.map(Cell::from));
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

pub async fn describe(objects: &Objects, context: &mut Context) -> Result<Exit, Failure> {
    let (kind, names) = objects.read()?;
    if let (Kind::Stored(kind), false) = (kind, context.json) {
        return stored::describe(kind, &names, context).await;
    }
    if names.is_empty() || !matches!(kind, Kind::Pod | Kind::Workload | Kind::Job) {
        return get(
            &GetArgs {
                objects: objects.clone(),
                all_namespaces: false,
                selector: None,
                output: None,
            },
            context,
        )
        .await;
    }
    let names = if kind == Kind::Pod {
        owners(names, context).await?
    } else {
        names
    };
    let explanations = names
        .chunks(1)
        .filter(|_| !context.json)
        .map(|name| words(["explain"], name));
    let lines = [words(["inspect"], &names)]
        .into_iter()
        .chain(explanations)
        .collect();
    run_as(lines, context).await
}

pub async fn delete(args: &DeleteArgs, context: &mut Context) -> Result<Exit, Failure> {
    match (args.file.file.is_empty(), args.objects.words.is_empty()) {
        (false, true) => return delete_manifests(args, context).await,
        (true, false) => {}
        _ => {
            return Err(Failure::usage(
                "name either manifests with -f, or a kind and its objects",
            ));
        }
    }
    let (kind, names) = args.objects.read()?;
    // As with kubectl, a name never means an object of another namespace.
    context
        .namespace
        .get_or_insert_with(|| ServiceKey::DEFAULT_NAMESPACE.to_owned());
    if kind == Kind::Pod && !names.is_empty() && are_bare_pods(&names, context).await? {
        return run_as(vec![words(["rm"], &names)], context).await;
    }
    let instead = match kind {
        Kind::Workload | Kind::Job => {
            return delete_workloads(&args.objects, &names, context).await;
        }
        Kind::Item(noun) => return run_as(vec![words([noun, "rm"], &names)], context).await,
        Kind::Pod if names.is_empty() => return Err(Failure::usage("name the pod to delete")),
        Kind::Pod => return pods::restart(&names, &args.wait, context).await,
        Kind::Service => return stored::delete("Service", &names, &args.wait, context).await,
        Kind::Ingress => return stored::delete("Ingress", &names, &args.wait, context).await,
        Kind::Stored(kind) => return stored::delete(kind, &names, &args.wait, context).await,
        Kind::Other(_) => "use `dunlin volume rm`, `dunlin down` or `dunlin node rm`",
    };
    Err(Failure::Usage {
        message: "this kind cannot be deleted by name".to_owned(),
        hint: Some(instead.to_owned()),
    })
}

/// Whether each name is that of an object of the kind Pod, which no workload would replace.
async fn are_bare_pods(names: &[String], context: &Context) -> Result<bool, Failure> {
    let all = known(context).await?;
    let pods = workloads::bare_pods(&all, context).await?;
    Ok(names
        .iter()
        .all(|name| pods.iter().any(|pod| pod.name() == name)))
}

/// Removes only what the files name; `down` would remove their whole project.
async fn delete_manifests(args: &DeleteArgs, context: &mut Context) -> Result<Exit, Failure> {
    let file = FileArgs {
        options: args.file.clone(),
        ..FileArgs::default()
    };
    let (project, given) = deploy::objects::alone(&file, context).await?;
    let exit = remove(&project, args, context).await?;
    let rest = match &given {
        Some(given) => Box::pin(deploy::objects::delete(given, &args.wait, context)).await?,
        None => None,
    };
    if exit.or(rest).is_none() {
        context.out.note("nothing of these files is deployed")?;
    } else if exit.is_none() && !context.json {
        context
            .out
            .line(format!("removed from project {}", project.name))?;
    }
    Ok([exit, rest]
        .into_iter()
        .flatten()
        .find(|exit| *exit != Exit::Ok)
        .unwrap_or(Exit::Ok))
}

/// Removes the workloads, secrets and configs of a project. `None` if the cluster has none of them.
async fn remove(
    project: &dunlin_compose::Project,
    args: &DeleteArgs,
    context: &mut Context,
) -> Result<Option<Exit>, Failure> {
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
    let known = Vec::from_iter(
        project
            .services
            .iter()
            .filter_map(|own| snapshot.service(&own.key)),
    );
    if let Some(other) = known
        .iter()
        .find(|known| known.project() != Some(&project.name))
    {
        let owner = other.project().unwrap_or_default();
        return Err(Failure::Refused {
            message: format!(
                "{} belongs to the project '{owner}'; nothing was changed",
                other.service
            ),
            hint: Some(format!("`-p {owner}` removes it")),
        });
    }
    let services = Vec::from_iter(known.iter().map(|known| known.service.clone()));
    let [secrets, configs] = [
        (ItemKind::Secret, &snapshot.secrets),
        (ItemKind::Config, &snapshot.configs),
    ]
    .map(|(kind, stored)| {
        let own = stored
            .iter()
            .filter(|item| item.labels.get(PROJECT_LABEL) == Some(&project.name));
        Vec::from_iter(own.map(|item| item.name.clone()).filter(|key| {
            project
                .items
                .iter()
                .any(|item| item.kind == kind && item.key == *key)
        }))
    });
    if services.is_empty() && secrets.is_empty() && configs.is_empty() {
        return Ok(None);
    }
    let request = TeardownRequest {
        secrets,
        configs,
        ..end::removal(&services, &args.wait)
    };
    let (removed, left) = end::tear_down(&request, &context.client).await?;
    super::down::report_removed("service", &services, context)?;
    super::down::report_removed("secret", &removed.secrets, context)?;
    super::down::report_removed("config", &removed.configs, context)?;
    removed
        .notes
        .iter()
        .try_for_each(|note| context.out.note(note))?;
    if context.json {
        context.out.json(&serde_json::json!({"services": services, "secrets": removed.secrets, "configs": removed.configs}))?;
    }
    end::report(&left, context).map(Some)
}

/// Refuses a name that belongs to another kind of workload, or to a project.
async fn check_kind(objects: &Objects, names: &[String], context: &Context) -> Result<(), Failure> {
    let word = objects.word();
    let all = known(context).await?;
    for name in names {
        let spec = all
            .iter()
            .find(|known| known.service.name() == name)
            .map(|known| &known.spec);
        if !spec.is_some_and(|spec| workloads::is_of_kind(spec, &word)) {
            return Err(Failure::usage(format!(
                "there is no {word} '{name}'; nothing was changed"
            )));
        }
    }
    Ok(())
}

async fn delete_workloads(
    objects: &Objects,
    names: &[String],
    context: &mut Context,
) -> Result<Exit, Failure> {
    check_kind(objects, names, context).await?;
    let (mut lost, mut kept) = (BTreeSet::new(), BTreeSet::new());
    for KnownService { service, spec, .. } in known(context).await? {
        let leaves = names.iter().any(|name| name == service.name());
        let list = if leaves { &mut lost } else { &mut kept };
        list.extend(spec.traffic.endpoints.into_keys());
    }
    let exit = run_as(vec![words(["rm"], names)], context).await?;
    // Kubernetes would keep a Service without pods.
    for name in lost.difference(&kept) {
        context.out.note(format!(
            "Service '{name}' and its routes go with their last workload"
        ))?;
    }
    Ok(exit)
}
