//! Gathers the information that a deploy needs until it can be decided.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_api::{AnswerChoice, ErrorBody, ErrorCode, PullWhen};
use dunlin_base::{Caller, Failure};
use dunlin_compose::Project;
use dunlin_deploy::{
    Deployment, Facts, Options, Pull, Refusal, Setting, Undecided, decide as decide_on,
};
use dunlin_images::operations as images;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ContentId, ItemKey, ItemKind};

use super::blocking;
use super::sent::Sent;
use crate::{Services, items, snapshot};

/// Maximum lookup rounds. The namespace, the images and the contents of secrets each need one; images need another if
/// their service's namespace was not yet known.
const MAX_ROUNDS: usize = 8;

/// A decided deploy, with its secrets and configs as they will be stored.
pub(super) struct Decided {
    pub(super) deployment: Deployment,
    pub(super) items: Vec<(ItemKind, ItemKey, NewItem)>,
    /// For each item, whether it is new or gets new content.
    pub(super) is_changed: BTreeMap<(ItemKind, ItemKey), bool>,
    /// The command that stores the project's files in the cluster.
    pub(super) files: Option<Command>,
}

pub(super) async fn decide(
    context: &Services,
    caller: &Caller,
    sent: &Arc<Sent>,
) -> Result<Decided, Failure> {
    let mut options = options(sent);
    let mut project = read(sent, sent.asked().namespace.clone()).await?;
    let mut facts = sent.facts(&project);
    let mut sealed = BTreeMap::new();
    for _ in 0..MAX_ROUNDS {
        let namespace = project.namespace.clone();
        let snapshot = snapshot::take(context, caller, Some(namespace)).await?;
        match decide_on(&project, &options, &facts, &snapshot) {
            Ok(deployment) => {
                let unsealed = deployment.project.items.iter();
                let unsealed: Vec<_> = unsealed
                    .filter(|item| item.kind == ItemKind::Secret && !sealed.contains_key(&item.key))
                    .collect();
                if unsealed.is_empty() {
                    sent.check_paths(&deployment.request)?;
                    let files = kept(context, caller, &deployment).await?;
                    return Ok(Decided {
                        files,
                        ..decided(deployment, sealed, &snapshot)
                    });
                }
                for item in unsealed {
                    caller.may_write(item.key.namespace())?;
                    let new = items::sealed(context, &item.key, &item.value).await?;
                    let content = ContentId::of(&new.stored);
                    facts.sealed.insert(item.key.clone(), content);
                    sealed.insert(item.key.clone(), new);
                }
            }
            Err(Undecided::Elsewhere(place)) => {
                options.is_moved = true;
                project = read(sent, Some(place)).await?;
                facts.paths = sent.facts(&project).paths;
            }
            Err(Undecided::Images(lookup)) => {
                // The lookup uses the namespace's registry credentials.
                caller.may_write(&lookup.namespace)?;
                let asked = lookup.questions.clone();
                let answers =
                    images::look_up_all(&context.images, &lookup.namespace, asked).await?;
                let answers = lookup
                    .questions
                    .into_iter()
                    .zip(answers.into_iter().map(Some));
                facts.images.extend(answers);
            }
            Err(Undecided::Builds(project)) => return Err(not_built(&project, &facts)),
            Err(Undecided::Refused(refusal)) => return Err(refused(&refusal)),
        }
    }
    let text = "the cluster kept changing while the deploy was planned";
    Err(Failure::new(ErrorCode::Busy, text))
}

async fn read(sent: &Arc<Sent>, namespace: Option<String>) -> Result<Project, Failure> {
    let sent = Arc::clone(sent);
    blocking(move || sent.read(namespace.as_deref())).await?
}

/// The command that stores the project's files as a secret.
async fn kept(
    context: &Services,
    caller: &Caller,
    deployment: &Deployment,
) -> Result<Option<Command>, Failure> {
    let Some(files) = &deployment.files else {
        return Ok(None);
    };
    caller.may_write(files.key.namespace())?;
    let new = NewItem {
        labels: Some(files.labels.clone()),
        ..items::sealed(context, &files.key, &files.value).await?
    };
    Ok(Some(Command::PutItem {
        kind: files.kind,
        item: files.key.clone(),
        new,
    }))
}

fn options(sent: &Sent) -> Options {
    let query = sent.asked();
    Options {
        is_named: query.project_name.is_some(),
        choice: sent.choice(),
        remove_orphans: query.remove_orphans,
        canary: query.canary,
        share_data: query.yes,
        pull: query.pull.map(|pull| match pull {
            PullWhen::Always => Pull::Always,
            PullWhen::Missing => Pull::Missing,
            PullWhen::Never => Pull::Never,
        }),
        is_look: query.dry_run,
        ..Options::default()
    }
}

fn decided(
    deployment: Deployment,
    mut sealed: BTreeMap<ItemKey, NewItem>,
    snapshot: &dunlin_api::Snapshot,
) -> Decided {
    let secrets = snapshot.secrets.iter().map(|item| (ItemKind::Secret, item));
    let configs = snapshot.configs.iter().map(|item| (ItemKind::Config, item));
    let known = secrets.chain(configs);
    let known: BTreeMap<_, _> = known
        .map(|(kind, item)| ((kind, &item.name), item.content))
        .collect();
    let mut items = Vec::new();
    let mut is_changed = BTreeMap::new();
    for item in &deployment.project.items {
        let new = match item.kind {
            ItemKind::Config => NewItem {
                stored: item.value.clone().into(),
                boxes: Default::default(),
                labels: None,
                existing: None,
            },
            // Skip a second secret with the same name.
            ItemKind::Secret => match sealed.remove(&item.key) {
                Some(new) => new,
                None => continue,
            },
        };
        let before = known.get(&(item.kind, &item.key));
        let changed = before != Some(&ContentId::of(&new.stored));
        is_changed.insert((item.kind, item.key.clone()), changed);
        let labels = Some(item.labels.clone());
        items.push((item.kind, item.key.clone(), NewItem { labels, ..new }));
    }
    Decided {
        items,
        is_changed,
        deployment,
        files: None,
    }
}

fn not_built(project: &Project, facts: &Facts) -> Failure {
    let services = project.services.iter();
    let open = services.filter(|s| s.build.is_some() && !facts.built.contains_key(&s.key));
    let names: Vec<&str> = open.map(|service| service.written.name.as_str()).collect();
    let text = format!(
        "{} has to be built first, which a node does not do; nothing was changed",
        names.join(", ")
    );
    let hint =
        "`dunlin deploy` builds; or push the image, and name it with `image:` instead of `build:`";
    Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
}

/// Converts a refusal to an API error. Its choices become parameters for a repeat of the request.
fn refused(refusal: &Refusal) -> Failure {
    let choices = refusal.choices.iter().map(|choice| {
        let (parameter, value) = match &choice.setting {
            Setting::Project(name) => ("project_name", name),
            Setting::Namespace(name) => ("namespace", name),
        };
        AnswerChoice {
            parameter: parameter.to_owned(),
            value: value.clone(),
            meaning: choice.meaning.clone(),
        }
    });
    Failure(ErrorBody {
        choices: choices.collect(),
        ..refusal.body()
    })
}
