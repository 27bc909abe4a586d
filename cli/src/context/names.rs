//! Resolves names on the command line.
//!
//! `web` is looked up in all namespaces that the user may see, since each project has its own namespace and two
//! services rarely share a name. If they do, the project in the current folder wins, also after its service was
//! removed. `shop/web`, Swarm's `shop_web`, and `-n shop` name a service exactly.

mod volumes;

use std::fmt::Display;

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorBody, ErrorCode, ItemQuery, ServiceQuery, ServiceSummary, SnapshotQuery};
use dunlin_compose::{closest, label};
use dunlin_state::model::{INSTANCE_MARK, ItemKey, ItemKind, ServiceKey, template_namespace};

pub(crate) use self::volumes::is_of_file;
use super::Context;
use crate::commands::{deploy, ls, status};
use crate::failure::Failure;
use crate::words::service_and_slot;

/// The jobs that a project's name stands for, beside its services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Jobs {
    None,
    /// Only these begin by themselves while the project is stopped.
    Scheduled,
    All,
}

impl Context {
    /// Parses a service name without a lookup. An unqualified name gets this command's namespace.
    pub fn exact(&self, text: &str) -> Result<ServiceKey, Failure> {
        let full = self.full(text);
        full.parse()
            .map_err(|bad: dunlin_state::model::BadName| Failure::usage(bad.to_string()))
    }

    /// Resolves a service's name; fails if several services match.
    pub async fn service(&mut self, text: &str) -> Result<ServiceKey, Failure> {
        let mut keys = self.services(&[text.to_owned()]).await?;
        keys.pop()
            .ok_or_else(|| Failure::usage("no service is named"))
    }

    pub async fn service_if(&mut self, text: Option<&str>) -> Result<Option<ServiceKey>, Failure> {
        match text {
            Some(text) => self.service(text).await.map(Some),
            None => Ok(None),
        }
    }

    /// The service or else the namespace to which a listing is limited. A project's name stands for its namespace.
    pub async fn scope(
        &mut self,
        text: Option<&str>,
    ) -> Result<(Option<ServiceKey>, Option<String>), Failure> {
        let Some(text) = text else {
            return Ok((None, self.namespace.clone()));
        };
        let names = self.with_projects(&[text.to_owned()], Jobs::All).await?;
        let project = names
            .first()
            .filter(|name| !name.eq_ignore_ascii_case(text));
        match project.and_then(|name| name.split_once('/')) {
            Some((namespace, _)) => Ok((None, Some(namespace.to_owned()))),
            None => Ok((Some(self.service(text).await?), None)),
        }
    }

    /// Resolves service names. All are resolved before the command acts on the first.
    pub async fn services(&mut self, texts: &[String]) -> Result<Vec<ServiceKey>, Failure> {
        let written = texts;
        let mut plain = Vec::with_capacity(texts.len());
        for text in lower(texts) {
            plain.push(self.without_kind(&text).await?);
        }
        let texts = &self.spelled_out(&plain).await?;
        let exact = texts.iter().map(|text| self.exact(text));
        let mut keys = exact.collect::<Result<Vec<_>, _>>()?;
        let is_clear = texts.iter().all(|text| self.says_where(text));
        let mut known = Vec::new();
        if !is_clear || texts.len() > 1 {
            let query = ServiceQuery::named(keys.iter().map(ServiceKey::name));
            known = self.client.services(&query).await?;
            self.find(texts, &known, &mut keys).await?;
        }
        let named = keys.iter().cloned().zip(written.iter().cloned());
        self.named.extend(named);
        let is_known = |key: &&ServiceKey| known.iter().any(|known| known.service == **key);
        // If all names are unknown, the daemon reports the first before anything has changed.
        if keys.iter().any(|key| is_known(&key))
            && let Some(missing) = keys.iter().find(|key| !is_known(key))
        {
            let message = format!("no service is named '{missing}'");
            let body = ErrorBody::new(ErrorCode::NoSuchService, message);
            return Err(ClientError::Answered(body).into());
        }
        Ok(keys)
    }

    /// Fills in the namespaces of unqualified service names.
    async fn find(
        &mut self,
        texts: &[String],
        known: &[ServiceSummary],
        keys: &mut [ServiceKey],
    ) -> Result<(), Failure> {
        let here = deploy::project_here();
        for (text, key) in texts.iter().zip(keys) {
            if self.says_where(text) {
                continue;
            }
            let same = known.iter().map(|known| &known.service);
            let same: Vec<_> = same.filter(|known| known.name() == key.name()).collect();
            if let Some(found) = nearest(("service", text), &same, ServiceKey::namespace)? {
                key.clone_from(found);
            }
            // On a leaf, the project's service is the instance of its site.
            let project = template_namespace(key.namespace());
            let other = here.as_ref().filter(|own| own.namespace != project);
            let mut declared = other.iter().flat_map(|own| &own.services);
            match declared.find(|own| own.key.name() == key.name()) {
                Some(own) if self.has_had(own.key.namespace()).await => key.clone_from(&own.key),
                // Messages give the full name, since the user may expect this folder's service.
                Some(_) => continue,
                None => {}
            }
            self.plain.insert(key.namespace().to_owned());
        }
        Ok(())
    }

    /// Whether the namespace has a project, or had one that a rollback can bring back. If not, the project in this
    /// folder may run under another name.
    async fn has_had(&self, namespace: &str) -> bool {
        let known = self.client.projects().await.unwrap_or_default().projects;
        known.iter().any(|one| one.project.namespace == namespace)
    }

    /// Rewrites an unknown-service error to use the name as the user typed it, and to suggest similar names.
    pub async fn with_near_names(&self, failure: Failure) -> Failure {
        let body = failure.body();
        if body.code != ErrorCode::NoSuchService || self.named.is_empty() {
            return failure;
        }
        let known = self.client.services(&ServiceQuery::default()).await;
        let known = known.unwrap_or_default().into_iter();
        let known: Vec<ServiceKey> = known.map(|known| known.service).collect();
        let mut named = self.named.iter();
        let Some((key, text)) = named.find(|(key, _)| !known.contains(key)) else {
            return failure;
        };
        let mut near = near(key, self.says_where(text), &known);
        if near.is_empty() {
            // The name may be that of a project.
            let project = namespace(text);
            near.extend(known.iter().filter(|k| k.namespace() == project).take(3));
        }
        let near = near.into_iter();
        let near: Vec<String> = near.map(|key| format!("'{key}'")).collect();
        let hint = match (near.is_empty(), body.hint) {
            (true, _) if self.is_on_leaf().await => status::ONLY_SITE.to_owned(),
            (true, Some(hint)) => hint,
            (true, None) => "`dunlin ls` lists the services of all namespaces".to_owned(),
            (false, _) => format!("did you mean {}?", near.join(" or ")),
        };
        let hint = self.part_of_pod(key.name()).await.unwrap_or(hint);
        let message = format!("no service is named '{text}'");
        let body = ErrorBody::new(ErrorCode::NoSuchService, message);
        ClientError::Answered(body.with_hint(hint)).into()
    }

    /// Whether the connected node is a leaf, which lacks the services of other sites.
    pub async fn is_on_leaf(&self) -> bool {
        self.client.node().await.is_ok_and(|own| own.node.is_leaf())
    }

    /// A hint for the name of a sidecar, or the host name of a pod.
    async fn part_of_pod(&self, name: &str) -> Option<String> {
        let snapshot = self.client.snapshot(&SnapshotQuery::default()).await.ok()?;
        let mut pods = snapshot
            .services
            .iter()
            .filter(|known| known.spec.pod.is_some());
        pods.find_map(|known| {
            let service = &known.service;
            if matches!(known.spec.companion(service, name), Ok(Some(_))) {
                return Some(format!(
                    "it is a container of '{service}': write `-c {name} {service}`"
                ));
            }
            let slot: u32 = name
                .strip_prefix(service.name())?
                .strip_prefix('-')?
                .parse()
                .ok()?;
            Some(format!("did you mean the replica '{service}.{slot}'?"))
        })
    }

    /// Expands each project name to the names of its services.
    pub async fn with_projects(
        &self,
        texts: &[String],
        jobs: Jobs,
    ) -> Result<Vec<String>, Failure> {
        if texts.iter().all(|text| self.says_where(text)) {
            return Ok(texts.to_vec());
        }
        let texts = &lower(texts);
        for text in texts.iter().filter(|text| !is_foreign(text)) {
            self.exact(service_and_slot(text).0)?;
        }
        let all = self.client.services(&ServiceQuery::default()).await?;
        let scheduled = match jobs {
            Jobs::Scheduled if all.iter().any(|one| one.job) => {
                self.client.jobs(&Default::default()).await?
            }
            _ => Vec::new(),
        };
        let is_wanted = |service: &ServiceSummary| {
            let mut known = scheduled.iter().filter(|job| job.schedule.is_some());
            !service.job || jobs == Jobs::All || known.any(|job| job.service == service.service)
        };
        let mut names = Vec::with_capacity(texts.len());
        for text in texts {
            // A full node lists instances only when it is asked for their namespace.
            let at_site = match text.contains(INSTANCE_MARK) && !self.says_where(text) {
                true => Some(
                    self.client
                        .services(&ServiceQuery::within(Some(text.clone())))
                        .await?,
                ),
                false => None,
            };
            let known = at_site.as_ref().unwrap_or(&all);
            let is_it = |service: &ServiceSummary| {
                service.service.name() == text || is_swarms_name(text, service)
            };
            let is_part = |service: &&ServiceSummary| {
                let names = [ls::project(service), ls::shown_project(service)];
                (at_site.is_some() || names.contains(&text.as_str())) && is_wanted(service)
            };
            let before = names.len();
            if !known.iter().any(is_it) {
                let parts = known.iter().filter(is_part);
                names.extend(parts.map(|service| service.service.to_string()));
            }
            if names.len() == before {
                names.push(text.clone());
            }
        }
        Ok(names)
    }

    /// Says that a name has selected one service, if its project has the same name and further services.
    pub async fn note_namesakes(&mut self, texts: &[String], verb: &str) -> Result<(), Failure> {
        if self.json || texts.iter().all(|text| self.says_where(text)) {
            return Ok(());
        }
        let all = self.client.services(&ServiceQuery::default()).await?;
        for text in texts {
            let parts = Vec::from_iter(
                all.iter()
                    .filter(|service| ls::project(service) == text && !service.job),
            );
            if parts.len() > 1 && parts.iter().any(|service| service.service.name() == text) {
                self.out.note(format!("'{text}' selects only the service of that name; `dunlin compose -p {text} {verb}` {verb}s the whole project"))?;
            }
        }
        Ok(())
    }

    /// All services of the project in this folder, or of the namespace that the command line names.
    pub async fn services_here(&self) -> Result<Vec<String>, Failure> {
        let namespace = self.namespace.clone().or_else(deploy::namespace_here);
        let Some(namespace) = namespace else {
            let message = "say which service: there is no Compose file in this folder to take service names from";
            return Err(Failure::usage(message));
        };
        let query = ServiceQuery::within(Some(namespace.clone()));
        let known = self.client.services(&query).await?;
        if known.is_empty() {
            let message =
                format!("the namespace '{namespace}' has no services; `dunlin ls` lists all");
            return Err(Failure::usage(message));
        }
        let names = known.into_iter().map(|known| known.service.to_string());
        Ok(names.collect())
    }

    /// Replaces Swarm or Compose names, such as `shop_web`, with the cluster's names.
    async fn spelled_out(&self, texts: &[String]) -> Result<Vec<String>, Failure> {
        if !texts.iter().any(|text| is_foreign(text)) {
            return Ok(texts.to_vec());
        }
        let known = self.client.services(&ServiceQuery::default()).await?;
        texts.iter().map(|text| spelled_out(text, &known)).collect()
    }

    /// Parses the name of a secret or config without a lookup.
    pub fn exact_item(&self, text: &str) -> Result<ItemKey, Failure> {
        let full = self.full(text);
        full.parse()
            .map_err(|bad: dunlin_state::model::BadItemName| Failure::usage(bad.to_string()))
    }

    /// Resolves a name; fails if several secrets or configs match.
    pub async fn item(&self, kind: ItemKind, text: &str) -> Result<ItemKey, Failure> {
        let exact = self.exact_item(text)?;
        if self.says_where(text) {
            return Ok(exact);
        }
        let known = self.client.items(kind, &ItemQuery::default()).await?;
        let same = known.iter().map(|known| &known.name);
        let same = same.filter(|known| known.name() == exact.name());
        Ok(only(kind.as_str(), text, same)?.cloned().unwrap_or(exact))
    }

    /// A service's name as the user would write it: without the namespace if that is unambiguous.
    pub fn display(&self, key: &ServiceKey) -> String {
        let is_clear = match &self.namespace {
            Some(namespace) => key.namespace() == namespace,
            None => {
                key.namespace() == ServiceKey::DEFAULT_NAMESPACE
                    || self.plain.contains(key.namespace())
            }
        };
        match is_clear {
            true => key.name().to_owned(),
            false => key.to_string(),
        }
    }

    pub(super) fn says_where(&self, text: &str) -> bool {
        self.namespace.is_some() || text.contains('/')
    }

    /// Adds this command's namespace to an unqualified name. A project name that is not a DNS label is mapped to its
    /// namespace.
    fn full(&self, text: &str) -> String {
        match (text.split_once('/'), &self.namespace) {
            (Some((project, name)), _) => format!("{}/{name}", namespace(project)),
            (None, Some(namespace)) => format!("{namespace}/{text}"),
            (None, None) => text.to_owned(),
        }
    }
}

/// Compose files may write names with capitals; the cluster's names have none.
fn lower(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| text.to_ascii_lowercase()).collect()
}

/// Up to three services with similar names: in the named namespace or a similarly named one, else in any.
fn near<'k>(key: &ServiceKey, says_where: bool, known: &'k [ServiceKey]) -> Vec<&'k ServiceKey> {
    let namespaces = known.iter().map(ServiceKey::namespace);
    let namespace = closest(key.namespace(), namespaces).filter(|_| says_where);
    let alike = |namespace: Option<&str>| {
        let known = known.iter();
        let known = known.filter(|k| namespace.is_none_or(|within| within == k.namespace()));
        let name = closest(key.name(), known.clone().map(ServiceKey::name));
        let alike = known.filter(|known| Some(known.name()) == name);
        alike.take(3).collect::<Vec<_>>()
    };
    let found = alike(namespace);
    match found.is_empty() {
        true => alike(None),
        false => found,
    }
}

/// Maps the user's text to a namespace; it may be a project name that is not a DNS label.
pub(crate) fn namespace(text: &str) -> String {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-');
    match text.contains('_') && text.chars().all(fits) {
        true => ServiceKey::namespace_of(text),
        false => text.to_owned(),
    }
}

/// Whether the text is a Compose or Swarm name that is not a valid service name in the cluster.
fn is_foreign(text: &str) -> bool {
    text.contains('_') && !text.contains('/')
}

fn spelled_out(text: &str, known: &[ServiceSummary]) -> Result<String, Failure> {
    if !is_foreign(text) {
        return Ok(text.to_owned());
    }
    let found = known.iter().filter(|service| is_swarms_name(text, service));
    if let Some(key) = only("service", text, found.map(|service| &service.service))? {
        return Ok(key.to_string());
    }
    let is_known = |name: &String| known.iter().any(|s| s.service.name() == name);
    // If the project has no such service, the daemon suggests similar names.
    let near = || {
        known.iter().find_map(|service| {
            let name = text.strip_prefix(ls::project(service))?.strip_prefix('_')?;
            Some(format!("{}/{}", service.service.namespace(), label(name)?))
        })
    };
    let name = label(text).filter(is_known).or_else(near);
    Ok(name.unwrap_or_else(|| text.to_owned()))
}

/// Whether the text is Swarm's name for the service: `PROJECT_NAME`, with the name from the Compose file.
fn is_swarms_name(text: &str, service: &ServiceSummary) -> bool {
    let name = text.strip_prefix(ls::project(service));
    let name = name.and_then(|rest| rest.strip_prefix('_'));
    name.and_then(label).as_deref() == Some(service.service.name())
}

/// The only match, or among several the one of the project in the current folder.
fn nearest<'a, K: Display>(
    (what, text): (&str, &str),
    same: &[&'a K],
    namespace: impl Fn(&K) -> &str,
) -> Result<Option<&'a K>, Failure> {
    let here = match same.len() {
        0 | 1 => None,
        _ => deploy::namespace_here(),
    };
    let own = here.and_then(|here| same.iter().find(|one| namespace(one) == here));
    match own {
        Some(own) => Ok(Some(*own)),
        None => only(what, text, same.iter().copied()),
    }
}

/// The only match; fails if there are several.
fn only<'a, K: Display>(
    what: &str,
    text: &str,
    mut found: impl Iterator<Item = &'a K>,
) -> Result<Option<&'a K>, Failure> {
    let (first, second) = (found.next(), found.next());
    let (Some(one), Some(other)) = (first, second) else {
        return Ok(first);
    };
    let names = [one, other].into_iter().chain(found);
    let names: Vec<String> = names.map(|key| format!("'{key}'")).collect();
    let message = format!("several {what}s are named '{text}': {}", names.join(", "));
    let body = ErrorBody::new(ErrorCode::Ambiguous, message)
        .with_hint("write the name in full, or choose a namespace with -n");
    Err(ClientError::Answered(body).into())
}
