//! Sends a project to the daemon, which decides its deploy, and answers the daemon's questions.

mod question;

use std::collections::BTreeSet;
use std::path::PathBuf;

use dunlin_api::client::ClientError;
use dunlin_api::{
    Decision, DeployedProject, ErrorBody, SubmissionAnswer, SubmissionQuery, SubmissionStep,
};
use dunlin_compose::{Project, ProjectService, Recording, folded};
use dunlin_deploy::{Kind, Options, Source, Submission};

use super::file::{self, FileArgs};
use super::takeover::Takeover;
use super::{build, files, logins, seeds};
use crate::commands::operation;
use crate::commands::sharing::Accepted;
use crate::context::Context;
use crate::environment::{compose_home, variables};
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Paths, builds and logins each need one round. A cluster that changes meanwhile may ask again.
const MAX_ROUNDS: usize = 10;

pub(in crate::commands) struct Draft {
    pub(super) submission: Submission,
    pub(super) file: FileArgs,
    /// As this machine has read it. Absent for manifests, which the daemon completes with the stored objects.
    pub(super) project: Option<Project>,
    /// The notes that the user has seen.
    shown: BTreeSet<String>,
}

impl Draft {
    pub(in crate::commands) fn of_file(
        file: FileArgs,
        options: Options,
        context: &mut Context,
    ) -> Result<Self, Failure> {
        let (named, disk, project) = file::record(&file, context)?;
        if project.is_some() && options.secrets.is_some() {
            return Err(Failure::usage(
                "--keep-secrets and --replace-secrets are for Kubernetes' manifests",
            ));
        }
        let mut options = Options {
            is_named: named.project.is_some(),
            choice: file.choice.clone(),
            listing: file.listing.clone(),
            ..options
        };
        if let Some(project) = &project
            && matches!(options.kind, Kind::Project)
        {
            let folder = project.origin.directory.as_deref();
            options.checkout = super::identity::checkout(folder);
            options.listing.within = folder.and_then(super::identity::within);
        }
        let submission = Submission::new(Source::Files(named), options, disk, file.variables());
        Ok(Self {
            file,
            ..Self::of(submission, project, context)
        })
    }

    /// For a source that is no file.
    pub(in crate::commands) fn new(
        source: Source,
        options: Options,
        project: Option<Project>,
        context: &Context,
    ) -> Self {
        Self::of(
            Submission::new(source, options, Recording::default(), variables()),
            project,
            context,
        )
    }

    fn of(mut submission: Submission, project: Option<Project>, context: &Context) -> Self {
        // A Unix socket means that the daemon runs on this host.
        submission.is_node = context.client.host().socket().is_some();
        submission.home = compose_home();
        submission.has_logins = !submission.options.is_look && logins::are_any();
        submission.paths = files::look_at(
            project
                .iter()
                .flat_map(|project| submission.unknown_paths(project)),
        );
        if matches!(submission.options.kind, Kind::Project) {
            submission.checkouts = project
                .as_ref()
                .map(super::checkout::read)
                .unwrap_or_default();
        }
        Self {
            submission,
            file: FileArgs::default(),
            project,
            shown: BTreeSet::new(),
        }
    }

    /// Has the daemon decide the deploy, and prints its notes. Nothing changes but the images and logins of the nodes.
    pub(in crate::commands) async fn decide(
        &mut self,
        context: &mut Context,
    ) -> Result<Decision, Failure> {
        self.decide_if_any(context).await?.ok_or_else(unexpected)
    }

    /// Like [`Self::decide`]. `None` if the project has none of the objects to delete.
    pub(super) async fn decide_if_any(
        &mut self,
        context: &mut Context,
    ) -> Result<Option<Decision>, Failure> {
        let mut decision = self.ask_decision(context).await?;
        if let Some(first) = &decision
            && Box::pin(self.borrow_images(first, context)).await?
        {
            decision = self.ask_decision(context).await?;
        }
        let Some(decision) = decision else {
            return Ok(None);
        };
        self.submission.images.clone_from(&decision.images);
        let stopped = decision.request.services.iter().filter(|one| one.stopped);
        self.submission.announced = Some(stopped.map(|one| one.service.clone()).collect());
        context.plain.insert(decision.project.namespace.clone());
        // A plan's own notes come after it.
        let of_plan = Vec::from_iter(decision.project.plan.iter().flat_map(|plan| &plan.notes));
        self.show(
            decision
                .project
                .notes
                .iter()
                .filter(|note| !of_plan.contains(note)),
            context,
        )?;
        Ok(Some(decision))
    }

    async fn ask_decision(&mut self, context: &mut Context) -> Result<Option<Decision>, Failure> {
        let step = if self.submission.options.is_look {
            SubmissionStep::Plan
        } else {
            SubmissionStep::Decide
        };
        let query = SubmissionQuery {
            step,
            ..SubmissionQuery::default()
        };
        match self.send(query, context).await? {
            SubmissionAnswer::Decided(decision) => Ok(Some(*decision)),
            SubmissionAnswer::Absent => Ok(None),
            _ => Err(unexpected()),
        }
    }

    /// Adds the [borrowed images](build::borrowed) that this machine has, and returns whether there are any.
    async fn borrow_images(
        &mut self,
        decision: &Decision,
        context: &mut Context,
    ) -> Result<bool, Failure> {
        let options = &self.submission.options;
        let names = match &self.project {
            Some(project) => build::borrowed::names(project, options)?,
            None => Vec::new(),
        };
        if names.is_empty() {
            return Ok(false);
        }
        let whole = file::read_all(&self.file, &decision.project.namespace, context)?;
        let decided = &decision.request.services;
        let images = build::borrowed::images(&whole, &names, decided, options, context).await?;
        let are_any = !images.is_empty();
        self.submission.built.extend(images);
        Ok(are_any)
    }

    /// The Compose project with the specifications that the daemon would write.
    pub(super) fn as_decided(&self, decision: &Decision) -> Option<Project> {
        let project = self.project.as_ref()?;
        let decided = |own: ProjectService| {
            let mut all = decision.request.services.iter();
            let one = all.find(|one| !one.stopped && one.service.name() == own.key.name())?;
            Some(ProjectService {
                key: one.service.clone(),
                spec: one.spec.clone(),
                ..own
            })
        };
        Some(Project {
            namespace: decision.project.namespace.clone(),
            services: folded(&project.services)
                .into_iter()
                .filter_map(decided)
                .collect(),
            ..project.clone()
        })
    }

    /// Creates the folders and sends the files that the services need. The caller goes on with `takeover`.
    pub(in crate::commands) async fn prepare(
        &mut self,
        decision: &Decision,
        takeover: &Takeover,
        context: &mut Context,
    ) -> Result<(), Failure> {
        if takeover.is_any() || !decision.seeds.is_empty() {
            self.ask_before_data(decision, takeover, context).await?;
        }
        for folder in &decision.folders {
            // If the user may not create the folder, the engine does; it runs as root.
            let _not_permitted = std::fs::create_dir_all(self.own_path(folder)?);
        }
        for seed in &decision.seeds {
            seeds::send(seed, &self.own_path(&seed.path)?, context).await?;
        }
        Ok(())
    }

    /// Deploys. If the daemon names risks and the user confirms them, it tries once more.
    pub(in crate::commands) async fn write(
        &mut self,
        wait: &WaitArgs,
        context: &mut Context,
    ) -> Result<SubmissionAnswer, Failure> {
        let query = SubmissionQuery {
            step: SubmissionStep::Write,
            at_once: wait.detach,
            timeout_ms: Some(operation::millis(wait.timeout())),
            ..SubmissionQuery::default()
        };
        let answer = match self.send(query.clone(), context).await {
            Err(Failure::Client(ClientError::Answered(body)))
                if body.risks().is_some() && !self.accepted().covers(&body) =>
            {
                self.confirm(body, context)?;
                self.send(query, context).await?
            }
            answer => answer?,
        };
        if let SubmissionAnswer::Written(project) = &answer {
            self.show(&project.notes, context)?;
        }
        Ok(answer)
    }

    /// Prepares and writes a deploy that has no hooks.
    pub(in crate::commands) async fn finish(
        &mut self,
        decision: &Decision,
        wait: &WaitArgs,
        context: &mut Context,
    ) -> Result<DeployedProject, Failure> {
        self.prepare(decision, &Takeover::default(), context)
            .await?;
        written(self.write(wait, context).await?)
    }

    fn accepted(&self) -> Accepted {
        let options = &self.submission.options;
        Accepted::new(options.share_data, options.accept.clone())
    }

    fn confirm(&mut self, question: ErrorBody, context: &mut Context) -> Result<(), Failure> {
        let (accepted, options) = (
            self.accepted().confirm(question, context)?,
            &mut self.submission.options,
        );
        (options.share_data, options.accept) = (accepted.share_data, accepted.risks);
        Ok(())
    }

    fn show<'a>(
        &mut self,
        notes: impl IntoIterator<Item = &'a String>,
        context: &mut Context,
    ) -> Result<(), Failure> {
        let mut new = notes
            .into_iter()
            .filter(|note| self.shown.insert((*note).clone()));
        Ok(new.try_for_each(|note| context.out.note(note))?)
    }

    /// A node must not have this machine read or create anything but what the user's own files mount.
    fn own_path(&self, path: &str) -> Result<PathBuf, Failure> {
        let is_named = match &self.project {
            Some(project) => project
                .services
                .iter()
                .flat_map(|one| &one.spec.volumes)
                .any(|mount| mount.source == path),
            None => self
                .submission
                .disk
                .contents()
                .any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(path)),
        };
        is_named.then(|| path.into()).ok_or_else(unexpected)
    }

    /// Repeats the request until the daemon has no question left.
    async fn send(
        &mut self,
        query: SubmissionQuery,
        context: &mut Context,
    ) -> Result<SubmissionAnswer, Failure> {
        let options = &self.submission.options;
        let query = SubmissionQuery {
            remove_orphans: options.remove_orphans,
            fresh: options.is_fresh,
            keeps_failed: context.is_compose,
            ..query
        };
        for _ in 0..MAX_ROUNDS {
            // The user may have accepted more in the last round.
            let accepted = self.accepted();
            let query = SubmissionQuery {
                yes: accepted.share_data,
                accept: accepted.risks,
                ..query.clone()
            };
            let body = serde_json::to_vec(&self.submission).map_err(ClientError::Unwritable)?;
            let answer = operation::patient(&context.client)
                .submit(&query, body)
                .await;
            match answer.map_err(|error| file::refused(error, &self.submission.source, context))? {
                SubmissionAnswer::Paths(paths) => {
                    // Stored manifests may mount further paths, which are none of this machine's business.
                    let (own, others): (Vec<_>, Vec<_>) = paths
                        .into_iter()
                        .partition(|path| self.own_path(path).is_ok());
                    self.submission.paths.extend(files::look_at(own));
                    self.submission.paths.extend(
                        others
                            .into_iter()
                            .map(|path| (path, dunlin_deploy::OnDisk::Other)),
                    );
                }
                SubmissionAnswer::Builds {
                    namespace,
                    services,
                } => {
                    self.ask_before_builds(context).await?;
                    let project = file::read_all(&self.file, &namespace, context)?;
                    let options = &self.submission.options;
                    let built = build::images(&project, &services, options, context);
                    let built = Box::pin(built).await?;
                    self.submission.built.extend(built);
                }
                SubmissionAnswer::Logins {
                    namespace,
                    registries,
                } => {
                    logins::bring(&registries, (&namespace, &self.owner()), context).await?;
                    self.submission.has_logins = false;
                }
                answer => return Ok(answer),
            }
        }
        Err(unexpected())
    }

    /// The project with which the user's logins are removed.
    pub(super) fn owner(&self) -> String {
        match (&self.submission.options.kind, &self.project) {
            (Kind::Single, _) => String::new(),
            (_, Some(project)) => project.name.clone(),
            (_, None) => file::given(&self.submission)
                .map(|given| given.project)
                .unwrap_or_default(),
        }
    }
}

pub(super) fn written(answer: SubmissionAnswer) -> Result<DeployedProject, Failure> {
    match answer {
        SubmissionAnswer::Written(project) => Ok(*project),
        SubmissionAnswer::Halted(halted) => Err(Failure::Ended(format!(
            "the hook {} has not succeeded: {}",
            halted.hook, halted.why
        ))),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> Failure {
    Failure::Ended("the node's answer does not match the files that were sent".to_owned())
}
