//! The process that reads a project and decides its deploy.
//!
//! A Compose file has many ways to multiply itself. The parser refuses the known ones with a position; the kernel's
//! limits on this process stop all others. The planner asks the daemon for what it needs, in lines of JSON.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::process::ExitCode;

use dunlin_api::{
    AnswerChoice, DeployRequest, ErrorBody, ErrorCode, ImageContent, ImageQuestion, ProjectEdit,
    ProjectQuery, PullWhen, Snapshot, StoredFile, StoredObjects, VolumeInheritance,
};
use dunlin_base::Failure;
use dunlin_compose::{Project, ProjectItem};
use dunlin_deploy::{
    Deployment, EarlyHooks, Editable, Facts, Holdings, Kept, Options, Pull, Refusal, Setting,
    Undecided, adds_keys, decide, without_new_keys,
};
use dunlin_kubernetes::{Given, History, Stored};
use dunlin_state::desired::MAX_ITEMS;
use dunlin_state::model::{ItemKey, ItemKind, ProjectKey, ServiceKey};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::checkout::{BuildOrder, Checkout};
use super::objects::{Past, Texts};
use super::sent::Sent;
use super::{approvals, detached};

/// The hidden argument that makes the program a planner.
pub const SUBCOMMAND: &str = "__plan";

pub(super) const MAX_MEMORY: u64 = 128 << 20;

/// Processor time, so that a busy host refuses no more than an idle one.
pub(super) const MAX_SECONDS: u64 = 10;

/// Maximum lookup rounds. The namespace, the images and the contents of secrets each need one; images need another if
/// their service's namespace was not yet known.
const MAX_ROUNDS: usize = 8;

/// The daemon's first message.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) files: Files,
    pub(crate) query: ProjectQuery,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Files {
    /// The archive follows the message.
    Archive {
        length: usize,
        is_local: bool,
    },
    /// The stored files, if there are any, and a user's changes.
    Edited(Option<Box<Kept>>, Box<ProjectEdit>),
    Commit(Box<Checkout>),
    /// Stored files that are only to be shown.
    Shown(Box<Kept>),
    /// Stored files whose secrets and configs are wanted.
    Items(Box<Kept>),
    /// Stored versions of manifests, from which the present objects are wanted.
    Objects(Box<Past>),
    /// The stored objects of a project, without further ones.
    Merged(ProjectKey),
}

/// A question of the planner, or its result.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Snapshot(String),
    Former(String),
    Images(String, Vec<ImageQuestion>),
    /// Asks for the texts of a project's stored files.
    Stored(ProjectKey),
    /// Asks for the hooks that the deploy has run.
    HooksRun,
    /// Asks whether a secret has this value.
    Compare(ItemKey, Vec<u8>),
    Seal {
        key: ItemKey,
        value: Vec<u8>,
        /// Whether the stored keys keep their values.
        adds_keys: bool,
    },
    Items(Vec<ProjectItem>),
    /// The result of [`History::present`].
    Objects(Texts, BTreeMap<String, bool>),
    Decided(Box<Outcome>),
    Unbuilt(Vec<BuildOrder>),
    /// The files, and the names of the secret variables.
    Shown(Vec<StoredFile>, Vec<String>),
    Failed(ErrorBody),
}

/// The parts of a [`Deployment`] that the daemon writes.
#[derive(Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) project: String,
    pub(super) namespace: String,
    pub(super) hooks: Option<EarlyHooks>,
    pub(super) items: Vec<ProjectItem>,
    pub(super) files: Option<ProjectItem>,
    pub(super) request: DeployRequest,
    pub(super) stops: Vec<ServiceKey>,
    pub(super) copies: Vec<VolumeInheritance>,
    pub(super) orphans: Vec<ServiceKey>,
    pub(super) outdated: Vec<ItemKey>,
    pub(super) notes: Vec<String>,
}

impl From<Deployment> for Outcome {
    fn from(deployment: Deployment) -> Self {
        Self {
            project: deployment.project.name,
            namespace: deployment.project.namespace,
            hooks: deployment.hooks,
            items: deployment.project.items,
            files: deployment.files,
            request: deployment.request,
            stops: deployment.stops,
            copies: deployment.copies,
            orphans: deployment.orphans,
            outdated: deployment.outdated,
            notes: deployment.notes,
        }
    }
}

pub fn main() -> ExitCode {
    let result = limit().map_err(broken).and_then(|()| work());
    let result = result.unwrap_or_else(|Failure(error)| Message::Failed(error));
    send(&result).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn limit() -> rustix::io::Result<()> {
    for (resource, most) in [(Resource::Data, MAX_MEMORY), (Resource::Cpu, MAX_SECONDS)] {
        let known = getrlimit(resource);
        let current = Some(known.current.map_or(most, |current| current.min(most)));
        setrlimit(resource, Rlimit { current, ..known })?;
    }
    // Both limits end the process with a core dump, which would hold the project's secrets.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
}

fn work() -> Result<Message, Failure> {
    let Job { files, query } = receive()?;
    let deployment = match files {
        Files::Archive { length, is_local } => {
            let mut archive = vec![0; length];
            io::stdin().read_exact(&mut archive).map_err(broken)?;
            plan(&Sent::unpack(&archive, &query, is_local)?)?.0
        }
        Files::Edited(stored, edit) => {
            let files = detached::edited(stored.map(|kept| *kept), &edit)?;
            let sent = match edit.files.is_empty() {
                true => Sent::unedited(files, &query),
                false => Sent::kept(files, &query),
            };
            plan(&sent)?.0
        }
        Files::Commit(checkout) => {
            let kept = checkout.read()?;
            let (adaptation, sent) = (
                kept.adaptation.clone(),
                Sent::kept(Editable::new(kept), &query),
            );
            let orders = checkout.builds(&sent.read(query.namespace.as_deref())?, &adaptation)?;
            if !orders.is_empty() {
                return Ok(Message::Unbuilt(orders));
            }
            let (deployment, snapshot) = plan(&sent)?;
            approvals::check(&checkout, &deployment, &snapshot)?;
            checkout.confine(&deployment.request)?;
            deployment
        }
        Files::Items(kept) => {
            let sent = Sent::unedited(Editable::new(*kept), &query);
            return Ok(Message::Items(
                sent.read(sent.asked().namespace.as_deref())?.items,
            ));
        }
        Files::Objects(past) => return Ok(present(*past)),
        Files::Merged(project) => merge(&project, &query)?,
        Files::Shown(kept) => {
            let mut opened = Editable::open(*kept);
            return Ok(Message::Shown(
                opened.files(),
                opened.withheld.variables().keys().cloned().collect(),
            ));
        }
    };
    Ok(Message::Decided(Box::new(deployment.into())))
}

fn present(past: Past) -> Message {
    let history = History {
        newest: past.newest,
        sides: past.sides,
        undone: past.undone,
        configs: past.configs,
    };
    let (texts, unmerged) =
        history.present(&Given::nothing(&past.project.name, &past.project.namespace));
    Message::Objects(texts, unmerged)
}

fn merge(project: &ProjectKey, query: &ProjectQuery) -> Result<Deployment, Failure> {
    let given = Given::nothing(&project.name, &project.namespace);
    let stored = stored(&given)?.ok_or_else(|| {
        Failure::new(
            ErrorCode::Refused,
            "this node cannot read the stored objects",
        )
    })?;
    let read = given.apply(&Kept::default().files(), &[], &[], &stored, false);
    let read = read.map_err(|faults| super::sent::refused(&faults))?;
    Ok(plan_project(&Sent::kept(Editable::new(Kept::default()), query), read)?.0)
}

fn plan(sent: &Sent) -> Result<(Deployment, Snapshot), Failure> {
    let readable = |given: &Given| {
        let found = stored(given)?;
        if found.is_none() {
            let snapshot = ask(&Message::Snapshot(given.namespace.clone()))?;
            let project = (given.project.as_str(), given.namespace.as_str());
            Holdings::check_unread(project, &options(sent), &snapshot)
                .map_err(|refusal| refused(&refusal))?;
        }
        Ok(found)
    };
    let project = match sent.merged(readable)? {
        Some(project) => project,
        None => sent.read(sent.asked().namespace.as_deref())?,
    };
    plan_project(sent, project)
}

fn plan_project(sent: &Sent, mut project: Project) -> Result<(Deployment, Snapshot), Failure> {
    let mut options = options(sent);
    let mut facts = sent.facts(&project);
    let mut mounts = project.services.iter().flat_map(|one| &one.spec.volumes);
    if facts.is_kept && mounts.any(|mount| mount.is_bind() && !mount.read_only) {
        facts.former = ask(&Message::Former(project.namespace.clone()))?;
    }
    if project.origin.is_manifests {
        facts.hooks_run = ask(&Message::HooksRun)?;
    }
    for _ in 0..MAX_ROUNDS {
        let snapshot = ask(&Message::Snapshot(project.namespace.clone()))?;
        match decide(&project, &options, &facts, &snapshot) {
            Ok(deployment) => {
                if !seal(&deployment.project.items, &options, &snapshot, &mut facts)? {
                    sent.check_paths(&deployment.request, &snapshot)?;
                    return Ok((deployment, snapshot));
                }
            }
            Err(Undecided::Elsewhere(place)) => {
                options.is_moved = true;
                project = sent.read(Some(&place))?;
                facts.paths = sent.facts(&project).paths;
            }
            Err(Undecided::Images(lookup)) => {
                let answers: Vec<ImageContent> =
                    ask(&Message::Images(lookup.namespace, lookup.questions.clone()))?;
                let answers = answers.into_iter().map(Some);
                facts
                    .images
                    .extend(lookup.questions.into_iter().zip(answers));
            }
            Err(Undecided::Builds(project)) => return Err(not_built(&project, &facts)),
            Err(Undecided::Refused(refusal)) => return Err(sent.explain(refused(&refusal), &facts)),
        }
    }
    let text = "the cluster kept changing while the deploy was planned";
    Err(Failure::new(ErrorCode::Busy, text))
}

/// The stored objects of the project; `None` if the node cannot read them.
fn stored(given: &Given) -> Result<Option<Stored>, Failure> {
    let holdings = || {
        let snapshot = ask(&Message::Snapshot(given.namespace.clone()))?;
        Ok::<_, Failure>(Holdings::of(&given.project, &given.namespace, &snapshot))
    };
    let texts = |project| ask::<Option<(Texts, StoredObjects)>>(&Message::Stored(project));
    let Some((files, state)) = holdings()?
        .own
        .map_or(Ok(Some(Default::default())), texts)?
    else {
        return Ok(None);
    };
    // An earlier snapshot could lack a workload of these files, which would then count as removed.
    let holdings = holdings()?;
    let mut neighbours = Vec::new();
    for project in holdings.neighbours {
        neighbours.extend(texts(project)?.map(|(files, _)| files));
    }
    Ok(Some(Stored {
        files,
        neighbours,
        services: holdings.services,
        configs: holdings.configs,
        basis: Some(state.basis),
        unmerged: state.unmerged,
    }))
}

/// Has the daemon seal the secrets that it has not seen yet. Returns whether there were any.
fn seal(
    items: &[ProjectItem],
    options: &Options,
    snapshot: &Snapshot,
    facts: &mut Facts,
) -> Result<bool, Failure> {
    let is_new = |item: &&ProjectItem| {
        item.kind == ItemKind::Secret && !facts.sealed.contains_key(&item.key)
    };
    let new: Vec<_> = items.iter().filter(is_new).collect();
    if new.len() > MAX_ITEMS {
        let text = format!("the project has more than {MAX_ITEMS} secrets");
        return Err(Failure::new(ErrorCode::TooLarge, text));
    }
    for item in &new {
        if let Some(value) = without_new_keys(item, snapshot)
            && ask(&Message::Compare(item.key.clone(), value))?
        {
            facts.extended.insert(item.key.clone());
        }
        let content = ask(&Message::Seal {
            key: item.key.clone(),
            value: item.value.clone(),
            adds_keys: adds_keys(item, options, snapshot),
        })?;
        facts.sealed.insert(item.key.clone(), content);
    }
    Ok(!new.is_empty())
}

fn ask<T: DeserializeOwned>(question: &Message) -> Result<T, Failure> {
    send(question).map_err(broken)?;
    receive()
}

fn send(message: &Message) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    serde_json::to_writer(&mut out, message)?;
    out.write_all(b"\n")?;
    out.flush()
}

fn receive<T: DeserializeOwned>() -> Result<T, Failure> {
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(broken)?;
    // `from_str` would compile a second reader for every type of the state.
    serde_json::from_slice(line.as_bytes()).map_err(broken)
}

pub(super) fn broken(error: impl std::fmt::Display) -> Failure {
    let text = format!("the process that reads the project failed: {error}");
    Failure::new(ErrorCode::Internal, text)
}

fn options(sent: &Sent) -> Options {
    let query = sent.asked();
    Options {
        is_named: query.project_name.is_some(),
        choice: sent.choice(),
        remove_orphans: query.remove_orphans,
        canary: query.canary.clone(),
        share_data: query.yes,
        pull: query.pull.map(|pull| match pull {
            PullWhen::Always => Pull::Always,
            PullWhen::Missing => Pull::Missing,
            PullWhen::Never => Pull::Never,
        }),
        is_look: query.dry_run,
        secrets: query.secrets,
        ..Options::default()
    }
}

fn not_built(project: &Project, facts: &Facts) -> Failure {
    let services = project.services.iter();
    let open = services.filter(|s| s.build.is_some() && !facts.built.contains_key(&s.key));
    let names: Vec<&str> = open.map(|service| service.written.name.as_str()).collect();
    let text = format!(
        "{} has to be built first, which a node does only for a git repository; nothing was changed",
        names.join(", ")
    );
    let hint = "deploy it from git, or with `dunlin deploy`; or push the image, and name it with `image:` instead of `build:`";
    Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
}

/// Converts a refusal to an API error. Its choices become parameters for a repeat of the request.
fn refused(refusal: &Refusal) -> Failure {
    let choices = refusal.choices.iter().map(|choice| {
        let (parameter, value) = match &choice.setting {
            Setting::Project(name) => ("project_name", name),
            Setting::Secrets(verb) => ("secrets", verb),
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
