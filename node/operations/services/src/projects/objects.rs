//! The stored objects of a project of manifests: which of them count, and the commands that replace them.

use std::collections::BTreeMap;

use dunlin_api::{DeployRequest, ErrorBody, ErrorCode, ProjectQuery, StoredObjects};
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::{Assumed, Unanswered};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_deploy::{Kept, Marks, Versions};
use dunlin_state::desired::Command;
use dunlin_state::model::{ContentId, ItemKey, ItemKind, ProjectFiles, ProjectKey};
use serde::{Deserialize, Serialize};

use super::parts;
use super::planner::{Files, Job, Message, broken};
use super::process::Planner;
use super::stored::{self, Stored};
use crate::Services;

/// The names and texts of files.
pub(super) type Texts = Vec<(String, String)>;

/// A [`dunlin_kubernetes::History`] on its way to the planner.
#[derive(Serialize, Deserialize)]
pub(crate) struct Past {
    pub(super) project: ProjectKey,
    pub(super) newest: Texts,
    pub(super) sides: Vec<Texts>,
    pub(super) undone: Vec<(Vec<String>, Texts)>,
    pub(super) configs: BTreeMap<String, ContentId>,
}

/// The services that were rolled back, by the objects with which they had their present specifications.
fn undone(stored: &Stored, sides: &[&Versions]) -> Vec<(Vec<String>, Texts)> {
    let mut found = BTreeMap::<(usize, usize), (Vec<String>, &Kept)>::new();
    for (key, service) in &stored.services {
        let marks = Marks::from_iter(
            stored
                .marks
                .get(key)
                .map(|mark| (key.clone(), mark.clone())),
        );
        let version = sides.iter().enumerate().find_map(|(side, versions)| {
            let index = versions.of_each(&marks).next()?.1?;
            Some(((side, index), versions.get(index)?))
        });
        // After concurrent deploys, a service may have an earlier specification only because that one has won.
        let is_undone = |index: usize| match sides.len() {
            1 => index > 0,
            _ => service.rollout.is_rollback,
        };
        if let Some((place, kept)) = version.filter(|((_, index), _)| is_undone(*index)) {
            let entry = found.entry(place).or_insert((Vec::new(), kept));
            entry.0.push(key.name().to_owned());
        }
    }
    let all = found.into_values();
    all.map(|(services, kept)| (services, kept.texts()))
        .collect()
}

fn unreadable(project: &ProjectKey) -> Failure {
    let text = format!(
        "objects were applied to {project} on several nodes at the same time, and this node cannot decrypt all of them"
    );
    Failure(
        ErrorBody::new(ErrorCode::Conflict, text)
            .with_hint("try again in a moment, or ask another admin's node"),
    )
}

/// The newest objects with those of concurrent deploys, and with the earlier object of each workload that was rolled
/// back; or why there are none. The caller must hold a turn, since a planner may have to read them.
pub(super) async fn present(
    context: &Services,
    stored: &Stored,
) -> Answer<Result<(Box<Kept>, StoredObjects), &'static str>> {
    let newest = match stored.files(0)? {
        Ok(newest) => newest,
        Err(lack) => return Ok(Err(lack)),
    };
    let mut state = StoredObjects {
        basis: stored.basis.clone(),
        is_concurrent: stored.is_concurrent,
        // The next deploy writes them anew from the objects.
        unmerged: (stored.services.iter())
            .filter(|(_, service)| service.rollout.has_concurrent_rules)
            .map(|(key, _)| (key.name().to_owned(), false))
            .collect(),
    };
    let others = stored.others.iter().map(Option::as_ref);
    let sides: Option<Vec<&Versions>> =
        [Some(&stored.versions)].into_iter().chain(others).collect();
    let sides = sides.ok_or_else(|| unreadable(&stored.project))?;
    let undone = undone(stored, &sides);
    if !stored.has_objects() || sides.len() == 1 && undone.is_empty() {
        return Ok(Ok((newest, state)));
    }
    let heads = sides.iter().filter_map(|side| side.get(0));
    let heads = Vec::from_iter(heads.filter(|head| !head.compose.is_empty()));
    let namespace = stored.project.namespace.clone();
    let configs = move |engine: &Engine| {
        let all = engine.desired().items.configs.iter();
        all.filter(|(key, _)| key.namespace() == namespace)
            .map(|(key, item)| (key.name().to_owned(), item.content))
            .collect::<BTreeMap<_, _>>()
    };
    let past = Past {
        project: stored.project.clone(),
        newest: Kept::merged(&heads),
        sides: heads
            .iter()
            .filter(|_| sides.len() > 1)
            .map(|head| head.texts())
            .collect(),
        undone,
        configs: context.engine.ask(configs).await?,
    };
    let job = Job {
        files: Files::Objects(Box::new(past)),
        query: ProjectQuery::default(),
    };
    match Planner::start(&job, &[]).await?.receive().await? {
        Message::Objects(texts, unmerged) => {
            state.unmerged.extend(unmerged);
            Ok(Ok((Box::new(newest.with_texts(texts)), state)))
        }
        Message::Failed(error) => Err(Failure(error)),
        _ => Err(broken("it does not show the objects")),
    }
}

/// The texts of the [`present`] objects; `None` if this node cannot read them.
pub(super) async fn texts(
    context: &Services,
    project: &ProjectKey,
) -> Answer<Option<(Texts, StoredObjects)>> {
    let stored = Stored::read(context, project).await?;
    let present = present(context, &stored).await?.ok();
    Ok(present.map(|(kept, state)| (kept.texts(), state)))
}

pub(super) async fn basis(context: &Services, files: &ItemKey) -> Answer<String> {
    let files = files.clone();
    let basis = move |engine: &Engine| engine.desired().items.basis(&files);
    Ok(context.engine.ask(basis).await?)
}

/// Fails if the objects into which a deploy was merged have changed. Its other faults and risks may come from that alone.
pub(crate) async fn check_basis(context: &Services, request: &DeployRequest) -> Answer<()> {
    let assumed = Assumed::by(request);
    let changed = move |engine: &Engine| assumed.changed_objects(engine.desired());
    match context.engine.ask(changed).await? {
        Some(project) => Err(Unanswered::Outdated(project).into()),
        None => Ok(()),
    }
}

/// The commands that store the packed files of a deploy, together with the earlier versions.
pub(crate) async fn store(
    context: &Services,
    caller: &Caller,
    (key, mut packed): (&ItemKey, Vec<u8>),
    (labels, existing): (Option<BTreeMap<String, String>>, Option<bool>),
    restored: Option<usize>,
) -> Answer<Vec<Command>> {
    if labels
        .iter()
        .any(|labels| labels.contains_key(ProjectFiles::OBJECTS_LABEL))
    {
        let read = parts::read_all(context, key).await?;
        let node = context
            .engine
            .ask(|engine| engine.me().node.to_string())
            .await?;
        let following = move || {
            let first = read.first.and_then(|first| first.value);
            let versions = first.iter().chain(read.others.iter().flatten());
            let versions = Vec::from_iter(versions.filter_map(|packed| Kept::unpack(packed)));
            let node = format!("{node:.12}");
            Kept::following(&packed, &Vec::from_iter(&versions), &node, wall_millis())
                .unwrap_or(packed)
        };
        packed = tokio::task::spawn_blocking(following)
            .await
            .map_err(broken)?;
    }
    let packed = super::file_list::attributed(context, caller, key, packed).await?;
    let packed = stored::with_earlier(context, caller, key, packed, restored).await?;
    parts::write(context, key, &packed, labels, existing).await
}

/// The commands that remove a project's files.
pub(super) async fn remove(context: &Services, key: &ItemKey) -> Answer<Vec<Command>> {
    let mut all = Vec::from_iter(ProjectFiles::parts(key).chain([key.clone()]));
    let present = context.engine.ask(move |engine| {
        all.retain(|item| engine.desired().items.secrets.contains_key(item));
        all
    });
    let kind = ItemKind::Secret;
    Ok(Vec::from_iter(
        present
            .await?
            .into_iter()
            .map(|item| Command::RemoveItem { kind, item }),
    ))
}
