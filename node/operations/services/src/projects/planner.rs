//! The process that reads a project and decides its deploy.
//!
//! A Compose file has many ways to multiply itself. The parser refuses the known ones with a position; the kernel's
//! limits on this process stop all others. The planner asks the daemon for what it needs, in lines of JSON.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::process::ExitCode;

use dunlin_api::{
    AnswerChoice, DeployRequest, ErrorBody, ErrorCode, FileWarning, ImageContent, ImageQuestion,
    ProjectEdit, ProjectQuery, PullWhen, Seed, Snapshot, StoredFile, StoredObjects,
    SubmissionAnswer, VolumeInheritance,
};
use dunlin_base::Failure;
use dunlin_compose::{Project, ProjectItem};
use dunlin_deploy::{
    Deployment, EarlyHooks, Editable, Edits, Facts, Holdings, Kept, Options, Pull, Refusal,
    Setting, Undecided, adds_keys, decide, needs_new_home, without_new_keys,
};
use dunlin_kubernetes::{Given, History, Stored};
use dunlin_state::desired::MAX_ITEMS;
use dunlin_state::model::{ItemKey, ItemKind, PathOffer, ProjectKey, Risk, ServiceKey};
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

/// What a planner may take.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) memory: u64,
    /// Processor time, so that a busy host refuses no more than an idle one.
    pub(super) seconds: u64,
    /// Bytes of all its messages.
    pub(super) output: u64,
}

impl Job {
    pub(super) fn limits(&self) -> Limits {
        match self.files {
            // The command line has read these files within the parser's own limits, and may send a thousand services.
            Files::Submitted { .. } => Limits {
                memory: 1 << 30,
                seconds: 120,
                output: 64 << 20,
            },
            // The output is twice the desired state of a whole cluster.
            _ => Limits {
                memory: 128 << 20,
                seconds: 10,
                output: 16 << 20,
            },
        }
    }
}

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
    /// A [`Submission`](dunlin_deploy::Submission) follows the message.
    Submitted {
        length: usize,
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
    /// Asks whether the caller lacks access to hosts in a namespace.
    IsConfined(String),
    /// Asks whether a node has a directory.
    HasDirectory(String, String),
    Paths(String, Vec<PathOffer>),
    Images(String, Vec<ImageQuestion>),
    /// Asks for the texts of a project's stored files.
    Stored(ProjectKey),
    /// Asks which files a project was deployed with.
    FileRecord(ProjectKey),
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
    /// What the command line gets in place of a decision.
    Reply(SubmissionAnswer),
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
    pub(super) warnings: Vec<FileWarning>,
    /// See [`Terms::is_merge`](super::Terms::is_merge).
    pub(super) is_merge: bool,
    pub(super) folders: Vec<String>,
    pub(super) seeds: Vec<Seed>,
    pub(super) edits: Edits,
    /// All risks that only the files show, also those of `edits`.
    pub(super) risks: Vec<Risk>,
    pub(super) images: Vec<(ImageQuestion, Option<ImageContent>)>,
}

impl From<Deployment> for Outcome {
    fn from(deployment: Deployment) -> Self {
        let notes = BTreeMap::from_iter(deployment.notes.iter().zip(0..));
        let warnings = deployment.project.warnings.into_iter().filter_map(|one| {
            Some(FileWarning {
                note: *notes.get(&one.to_string())?,
                file: one.file,
                line: one.at.line,
                text: one.text,
            })
        });
        Self {
            warnings: warnings.collect(),
            folders: deployment
                .folders
                .iter()
                .map(|path| path.display().to_string())
                .collect(),
            seeds: deployment.seeds,
            risks: [deployment.risks, deployment.edits.risks.clone()].concat(),
            edits: deployment.edits,
            images: Vec::new(),
            is_merge: false,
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
    let result = work().unwrap_or_else(|Failure(error)| Message::Failed(error));
    send(&result).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn limit(limits: Limits) -> rustix::io::Result<()> {
    // If the host runs out of memory first, the kernel kills only this process.
    let _no_proc = std::fs::write("/proc/self/oom_score_adj", "1000");
    for (resource, most) in [
        (Resource::Data, limits.memory),
        (Resource::Cpu, limits.seconds),
    ] {
        let known = getrlimit(resource);
        let current = Some(known.current.map_or(most, |current| current.min(most)));
        setrlimit(resource, Rlimit { current, ..known })?;
    }
    // Both limits end the process with a core dump, which would hold the project's secrets.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
}

fn work() -> Result<Message, Failure> {
    let job: Job = receive()?;
    limit(job.limits()).map_err(broken)?;
    let Job { files, query } = job;
    let deployment = match files {
        Files::Archive { length, is_local } => {
            plan(&Sent::unpack(&upload(length)?, &query, is_local)?)?.0
        }
        Files::Submitted { length } => return super::submitted::plan(&upload(length)?),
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
            let adaptation = kept.adaptation.clone();
            let sent = Sent::committed(kept, &query);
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

fn upload(length: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = vec![0; length];
    io::stdin().read_exact(&mut bytes).map_err(broken)?;
    Ok(bytes)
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
    let project = match sent.merged(|given| readable(given, &options(sent)))? {
        Some(project) => project,
        None => sent.read(sent.asked().namespace.as_deref())?,
    };
    plan_project(sent, project)
}

/// Like [`stored`], but fails if the deploy would replace objects that the node cannot read.
pub(super) fn readable(given: &Given, options: &Options) -> Result<Option<Stored>, Failure> {
    let found = stored(given)?;
    if found.is_none() {
        let snapshot = ask(&Message::Snapshot(given.namespace.clone()))?;
        Holdings::check_unread((&given.project, &given.namespace), options, &snapshot)
            .map_err(|refusal| refused(&refusal))?;
    }
    Ok(found)
}

fn plan_project(sent: &Sent, project: Project) -> Result<(Deployment, Snapshot), Failure> {
    let mut facts = sent.facts(&project);
    let read = |namespace: &str| sent.read(Some(namespace));
    match gather(project, (options(sent), &mut facts), &read, true)? {
        Ok((deployment, snapshot)) => {
            sent.check_paths(&deployment.request, &snapshot)?;
            Ok((deployment, snapshot))
        }
        Err(Undecided::Builds(project)) => Err(not_built(&project, &facts)),
        Err(Undecided::Refused(refusal)) => Err(sent.explain(&refusal)),
        Err(Undecided::Elsewhere(_) | Undecided::Images(_)) => {
            Err(broken("it has not asked the daemon"))
        }
    }
}

/// Asks the daemon for facts until the deploy is decided, or needs something that the daemon cannot give. `read` reads
/// the project again for another namespace.
pub(super) fn gather(
    mut project: Project,
    (mut options, facts): (Options, &mut Facts),
    read: &dyn Fn(&str) -> Result<Project, Failure>,
    may_look_up: bool,
) -> Result<Result<(Deployment, Snapshot), Undecided>, Failure> {
    if project.origin.is_manifests {
        facts.hooks_run = ask(&Message::HooksRun)?;
    }
    let mut knows_hosts = false;
    for _ in 0..MAX_ROUNDS {
        let snapshot = ask(&Message::Snapshot(project.namespace.clone()))?;
        if !std::mem::replace(&mut knows_hosts, true) {
            ask_about_hosts(&project, facts, &snapshot)?;
            if let Some(key) = compared_project(&project, &options, facts) {
                facts.record = ask(&Message::FileRecord(key))?;
            }
        }
        match decide(&project, &options, facts, &snapshot) {
            Ok(deployment) => {
                let has_compared = compare(&deployment, facts)?;
                if !seal(&deployment.project.items, &options, &snapshot, facts)? && !has_compared {
                    return Ok(Ok((deployment, snapshot)));
                }
            }
            Err(Undecided::Elsewhere(place)) => {
                (options.is_moved, knows_hosts) = (true, false);
                project = read(&place)?;
            }
            Err(Undecided::Images(lookup)) if may_look_up => {
                let answers: Vec<ImageContent> =
                    ask(&Message::Images(lookup.namespace, lookup.questions.clone()))?;
                facts.images.extend(
                    lookup
                        .questions
                        .into_iter()
                        .zip(answers.into_iter().map(Some)),
                );
            }
            Err(open) => return Ok(Err(open)),
        }
    }
    let text = "the cluster kept changing while the deploy was planned";
    Err(Failure::new(ErrorCode::Busy, text))
}

/// The project with whose recorded files those of the deploy are compared, if they are.
fn compared_project(project: &Project, options: &Options, facts: &Facts) -> Option<ProjectKey> {
    let is_compared = matches!(options.kind, dunlin_deploy::Kind::Project)
        && !project.origin.is_manifests
        && (!facts.is_kept || facts.is_commit);
    let key = ProjectKey::new(&project.namespace, &project.name).ok();
    key.filter(|_| is_compared)
}

fn has_binds(project: &Project) -> bool {
    project
        .services
        .iter()
        .any(|one| one.spec.own_binds().next().is_some())
}

/// Adds the facts that decide where the project's bind mounts are.
fn ask_about_hosts(
    project: &Project,
    facts: &mut Facts,
    snapshot: &Snapshot,
) -> Result<(), Failure> {
    if !has_binds(project) {
        return Ok(());
    }
    let namespace = || project.namespace.clone();
    facts.former = ask(&Message::Former(namespace()))?;
    facts.is_confined = ask(&Message::IsConfined(namespace()))?;
    if let Some(directory) = project
        .origin
        .directory
        .as_ref()
        .filter(|_| needs_new_home(project, facts, snapshot))
    {
        facts.node_has_directory |= ask::<bool>(&Message::HasDirectory(
            namespace(),
            directory.display().to_string(),
        ))?;
    }
    Ok(())
}

/// Has the nodes compare the mounted paths, unless they have. Returns whether they were asked.
fn compare(deployment: &Deployment, facts: &mut Facts) -> Result<bool, Failure> {
    if facts.answers.is_some() || !has_binds(&deployment.project) {
        return Ok(false);
    }
    let mut offers = deployment.edits.offers.clone();
    offers
        .iter_mut()
        .flat_map(|offer| &mut offer.checkout.folder)
        .for_each(|folder| folder.contents.clear());
    facts.answers = Some(ask(&Message::Paths(
        deployment.project.namespace.clone(),
        offers,
    ))?);
    Ok(true)
}

/// The stored objects of the project; `None` if the node cannot read them.
pub(super) fn stored(given: &Given) -> Result<Option<Stored>, Failure> {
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
    let (mut out, mut line) = (io::stdout().lock(), serde_json::to_vec(message)?);
    line.push(b'\n');
    out.write_all(&line)?;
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
        listing: sent.listing(),
        remove_orphans: query.remove_orphans,
        canary: query.canary.clone(),
        share_data: query.yes,
        accept: query.accept.clone(),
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
pub(super) fn refused(refusal: &Refusal) -> Failure {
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
