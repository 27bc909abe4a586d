//! One poll of a repository, and the deploy of its newest commit. It may be cancelled anywhere: the next one, on any
//! node, repeats a run that has no result.

mod proof;

use self::proof::Interruption;
use super::{log::Log, overlay::Overlay, previews};
use std::collections::BTreeMap;
use std::net::IpAddr;
use tokio::sync::Notify;

use dunlin_api::{Cause, ChangedSecrets, DeployedProject, ErrorBody, ErrorCode, ProjectQuery};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Caller, Failure, owner};
use dunlin_core::engine::Engine;
use dunlin_core::git::{self, Since};
use dunlin_outbound::{AddressFilter, Ceiling, Reach};
use dunlin_state::model::RiskKind;
use dunlin_state::model::rules::NamespaceRules;
use dunlin_state::model::{
    GitCommit, GitOwner, GitPhase, GitQuestion, GitRecord, GitSource, GitState, ItemKind,
    ProjectKey, alert_text,
};

use super::records::{self, Secrets};
use super::repository::LocalCopy;
use super::{build, poller, refused};
use crate::Services;
use crate::projects::checkout::ask_for_hosts;
use crate::projects::checkout::{Checkout, HOST_ACCESS};
use crate::projects::planner::{Files, Job};
use crate::projects::{self, Settled, Terms, approvals};

struct Attempt<'a> {
    context: &'a Services,
    source: &'a GitSource,
    secrets: &'a Secrets,
    caller: Caller,
    copy: LocalCopy<'a>,
    head: GitCommit,
    /// The branch's newest commit. It is `head`, unless a person has asked for another.
    newest: String,
    number: u64,
    wake: &'a Notify,
    log: &'a Log,
    warning: String,
}

/// An error means that the poll is to be repeated soon.
pub(super) async fn poll(
    context: &Services,
    project: &ProjectKey,
    worker: (&Notify, &Log),
) -> Answer<()> {
    let (mut source, before) = records::read(context, project).await?;
    let (is_wanted, mut source) = context
        .engine
        .ask(move |engine| (previews::inherit(engine, &mut source), source))
        .await?;
    let has_majority = context
        .engine
        .ask(|engine| engine.git_majority().is_alive());
    if !has_majority.await? && !source.goes_alone(&before) {
        return Err(refused(git::Majority::LACKING));
    }
    if !is_wanted {
        return previews::remove(context, project).await;
    }
    // An approval counts for the deploy that it has requested.
    if before.request == source.request {
        source.approved.clear();
        source.commit.clear();
    }
    let (secrets, mut state) = (previews::secrets(context, &source).await, before.clone());
    let fetched = match &secrets {
        Ok(secrets) => Attempt::fetch(context, &source, secrets, &mut state, worker).await,
        Err(failure) => Err(refused(&failure.0)),
    };
    let attempt = match fetched {
        Ok(attempt) => attempt,
        Err(failure) if source.preview_of.is_some() && failure.0.cause == Some(Cause::NoBranch) => {
            return previews::remove(context, project).await;
        }
        Err(failure) => {
            // Errors differ in their times and ports, and each change is replicated.
            let plain = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
            let reason = reason(&failure.0);
            if before.fault.as_ref().is_none_or(|(known, tried)| {
                *tried != source.request || plain(known) != plain(&reason)
            }) {
                state.fault = Some((reason, source.request));
                records::write_state(context, project, [&before, &state], None).await?;
            }
            return Err(failure);
        }
    };
    state.fault = None;
    if !source.previews.branches.is_empty() {
        attempt.look_at_server().await;
    }
    let known = state.clone();
    let since = context
        .engine
        .ask(move |engine| git::since(engine, &known))
        .await?;
    if git::is_due(&source, &state, &attempt.head, since) {
        Box::pin(attempt.run(&before, state, since)).await?;
        // The run may have taken a request that was meant for the next.
        worker.0.notify_one();
    } else if state != before {
        records::write_state(context, project, [&before, &state], None).await?;
    }
    Ok(())
}

/// The owner with the rights of this moment.
fn owner_of(context: &Services, source: &GitSource) -> Answer<Caller> {
    let caller = owner::caller(&context.authority, &source.owner)
        .filter(|caller| caller.may_write(&source.project.namespace).is_ok());
    caller.ok_or_else(|| refused(format!("{} may no longer deploy this project; whoever saves the repository's settings takes over", source.owner.name)))
}

/// One line without the file's content, since viewers and receivers of alerts read it.
fn reason(error: &ErrorBody) -> String {
    let text = match error.faults.first() {
        Some(fault) if fault.line > 0 => {
            format!("{} has an error in line {}", fault.file, fault.line)
        }
        Some(fault) => format!("{} cannot be used", fault.file),
        None => error.message.clone(),
    };
    alert_text(&text.replace(char::is_control, " "))
}

fn rules_of(context: &Services, project: &ProjectKey) -> NamespaceRules {
    let trust = context.authority.directory.view().trust;
    trust.settings.rights(&project.namespace).rules().clone()
}

/// Every address within the ceiling, but those of the cluster and of this host.
pub(super) async fn outside(context: &Services, rules: NamespaceRules) -> Answer<Reach> {
    let denied = context
        .engine
        .ask(addresses)
        .await?
        .into_iter()
        .map(|ip| ip..=ip)
        .collect();
    Ok(Reach::Filtered(AddressFilter {
        denied,
        allowed: Default::default(),
        ceiling: Some(Ceiling(std::sync::Arc::new(move |host, to| {
            rules.lets_call(
                host,
                to.ip(),
                (dunlin_state::model::Protocol::Tcp, to.port()),
            )
        }))),
    }))
}

/// Limits a preview to its own namespace, because anyone who can push a branch controls its files. For the same reason, a
/// chosen commit gets no more than the rights of its `chooser`.
fn deployer(context: &Services, source: &GitSource, chooser: Option<&GitOwner>) -> Answer<Caller> {
    let mut owner = owner_of(context, source)?;
    if let Some(chooser) = chooser {
        let caller = owner::caller(&context.authority, chooser)
            .filter(|caller| caller.may_write(&source.project.namespace).is_ok());
        let text = format!(
            "{} has chosen this commit, and may no longer deploy this project; choose it again",
            chooser.name
        );
        owner = owner.limited_by(&caller.ok_or_else(|| refused(text))?);
    }
    match &source.preview_of {
        Some(project) if rules_of(context, project).max_egress.is_some() => Err(refused(format!(
            "the namespace {} has an egress ceiling, which would not bind a preview in a namespace of its own; turn previews off",
            project.namespace
        ))),
        Some(_) => owner.confined_to(&source.project.namespace),
        None => Ok(owner),
    }
}

fn addresses(engine: &Engine) -> Vec<IpAddr> {
    let reports = engine.observed().map(|register| &register.report);
    let all = reports.flat_map(|report| {
        let replicas = report
            .claims
            .iter()
            .flat_map(|claim| &claim.endpoints)
            .map(|endpoint| endpoint.address);
        replicas.chain(report.address)
    });
    all.map(|address| address.ip().to_canonical()).collect()
}

impl<'a> Attempt<'a> {
    async fn fetch(
        context: &'a Services,
        source: &'a GitSource,
        secrets: &'a Secrets,
        state: &mut GitState,
        (wake, log): (&'a Notify, &'a Log),
    ) -> Answer<Self> {
        let caller = owner_of(context, source)?;
        let reach = match caller.confined() {
            Some(_) => Some(outside(context, rules_of(context, &source.project)).await?),
            None => None,
        };
        let folder = poller::folder(context).join(GitRecord::id(&source.project));
        let _turn = context.git.fetches.take(&caller).await;
        let copy = LocalCopy::open(&folder, (source, secrets), &state.known_hosts, reach)
            .await
            .map_err(refused)?;
        let head = copy.fetch().await?;
        state.known_hosts = copy.known_hosts().await;
        Ok(Self {
            context,
            source,
            secrets,
            caller: deployer(context, source, None)?,
            copy,
            newest: head.id.clone(),
            head,
            number: 0,
            wake,
            log,
            warning: String::new(),
        })
    }

    async fn run(mut self, before: &GitState, mut state: GitState, since: Since) -> Answer<()> {
        let (context, source, project) = (self.context, self.source, &self.source.project);
        let given = self.choose_commit(&state).await;
        let is_cancelled = self.begin(&mut state);
        let content = records::write_state(context, project, [before, &state], None).await?;
        let mut begun = state.clone();
        let deployed = state.deployed.as_ref();
        let ancestry = self.copy.ancestry(&self.head, deployed).await;
        // A node that has taken over has changed the state, and may have deployed a newer commit.
        let terms = Terms {
            unchanged: Some((ItemKind::Config, GitRecord::State.key(project), content)),
            repository: Some(project.clone()),
            ..Terms::default()
        };
        let running = context
            .engine
            .ask(|engine| engine.desired().clone())
            .await?;
        let (result, question) = match (
            given,
            git::question(source, &state, (&self.head, ancestry), since),
        ) {
            _ if is_cancelled => (Err(Interruption::Cancelled.into()), None),
            (Err(why), _) => (Err(refused(why)), None),
            (Ok(()), Some((question, why))) => (Err(refused(why)), Some(question)),
            (Ok(()), None) => (self.deploy(&terms, &state).await, None),
        };
        let is_overtaken =
            matches!(&result, Err(Failure(error)) if error.cause == Some(Cause::NewerCommit));
        if let Ok(deployed) = &result {
            self.log_notes(deployed).await;
        }
        self.conclude(&mut state, &running, result, question);
        if state.runs[0].phase == GitPhase::Running
            || is_cancelled
                && !state.on_trial.is_empty()
                && state.deployed.as_ref() == Some(&self.head)
        {
            records::write_state(context, project, [&begun, &state], None).await?;
            begun = state.clone();
            self.prove(&mut state).await?;
        }
        self.warn_of_rules(&mut state).await?;
        let phase = state.runs[0].phase;
        if phase.has_result() {
            state.request = source.request;
        }
        records::write_state(
            context,
            project,
            [&begun, &state],
            Some((self.number, &self.log.from(0).text)),
        )
        .await?;
        context.record(
            matches!(phase, GitPhase::Failed | GitPhase::Waiting),
            format!(
                "commit {} of {project}: {}",
                self.head.short(),
                phase.word()
            ),
        );
        if phase.has_result() {
            Ok(())
        } else {
            if is_overtaken {
                self.wake.notify_one();
            }
            Err(refused("the deploy was interrupted"))
        }
    }

    /// Adds a run, unless the last one was cancelled and has no result yet. Returns whether it was.
    fn begin(&mut self, state: &mut GitState) -> bool {
        let (context, source) = (self.context, self.source);
        state.passed_over = Some(self.newest.clone()).filter(|newest| *newest != self.head.id);
        // A cancellation holds for the commit, also if its node was lost before it could act.
        let is_cancelled = state.runs.first().is_some_and(|last| {
            last.number == source.cancelled && !last.phase.has_result() && last.commit == self.head
        });
        self.number = if is_cancelled {
            source.cancelled
        } else {
            git::begin(
                source,
                state,
                self.head.clone(),
                context.name.clone(),
                wall_millis(),
            )
        };
        let number = self.number;
        self.log.begin(number);
        self.log
            .line(format!("commit {}: {}", self.head.id, self.head.subject));
        is_cancelled
    }

    async fn choose_commit(&mut self, state: &GitState) -> Result<(), String> {
        if let Some(name) = git::chosen(self.source, state, &self.newest) {
            self.head = GitCommit {
                id: name.to_owned(),
                ..GitCommit::default()
            };
            self.head = self.copy.find(name).await?;
            self.caller = deployer(self.context, self.source, self.chooser())
                .map_err(|failure| failure.0.message)?;
        }
        Ok(())
    }

    fn chooser(&self) -> Option<&'a GitOwner> {
        self.source
            .chooser
            .as_ref()
            .filter(|_| self.head.id != self.newest)
    }

    async fn log_notes(&self, deployed: &DeployedProject) {
        deployed.notes.iter().for_each(|note| self.log.line(note));
        let now = self.context.engine.ask(|engine| engine.desired().clone());
        let Ok(now) = now.await else {
            return;
        };
        // An orphan stays until its successor works.
        let orphans = deployed.orphans.iter();
        for key in orphans.filter(|key| !now.services.contains_key(*key)) {
            self.log
                .line(format!("removed {key}, which the commit does not have"));
        }
    }

    /// Writes the result into the state and the log. The run goes on if services have to prove that they work.
    fn conclude(
        &self,
        state: &mut GitState,
        before: &dunlin_state::desired::Desired,
        result: Answer<DeployedProject>,
        question: Option<GitQuestion>,
    ) {
        let run = &mut state.runs[0];
        match result {
            Ok(deployed) => {
                self.log
                    .line(if deployed.changed || !deployed.orphans.is_empty() {
                        "the rollout has begun"
                    } else {
                        "the commit changes no service"
                    });
                let last = state.deployed.replace(self.head.clone());
                if state.on_trial.is_empty() {
                    state.proven = last;
                }
                let (changed, same): (Vec<_>, Vec<_>) =
                    deployed.services.into_iter().partition(|one| {
                        let known = before.services.get(&one.service);
                        state.on_trial.contains(&one.service)
                            || known.is_none_or(|known| known.revision != one.revision)
                    });
                run.reason.clone_from(&self.warning);
                if changed.len() > MAX_WATCHED {
                    run.reason = format!(
                        "the commit changes {} services, and only {MAX_WATCHED} are watched: see `dunlin status`",
                        changed.len()
                    );
                }
                state.on_trial = changed
                    .iter()
                    .take(MAX_WATCHED)
                    .map(|one| one.service.clone())
                    .collect();
                let watched = changed.into_iter().chain(same).take(MAX_WATCHED);
                state.revisions = watched.map(|one| (one.service, one.revision)).collect();
                if state.on_trial.is_empty() {
                    run.phase = GitPhase::Deployed;
                }
            }
            Err(Failure(error)) => {
                (run.question, run.reason) =
                    (question.or_else(|| question_of(&error)), reason(&error));
                if run.question == Some(GitQuestion::Secrets) {
                    run.reason += "; an approval stores the new values";
                }
                run.phase = match error.code {
                    _ if run.question.is_some() => GitPhase::Waiting,
                    _ if error.cause == Some(Cause::Cancelled) => GitPhase::Cancelled,
                    ErrorCode::Busy | ErrorCode::Unavailable | ErrorCode::NotDurable => {
                        GitPhase::Interrupted
                    }
                    _ => GitPhase::Failed,
                };
                let hint = error.hint.iter().filter(|_| run.question.is_none());
                [&error.message]
                    .into_iter()
                    .chain(hint)
                    .for_each(|line| self.log.line(line));
            }
        }
    }

    async fn deploy(&mut self, terms: &Terms, state: &GitState) -> Answer<DeployedProject> {
        let source = self.source;
        let reach = outside(self.context, rules_of(self.context, &source.project)).await?;
        let (tree, mut unfetched) = self
            .copy
            .check_out(&self.head, &reach, self.log)
            .await
            .map_err(refused)?;
        let _overlay =
            Overlay::lay(&tree, source, self.secrets, &mut unfetched).map_err(refused)?;
        if let Some(warning) = unfetched.warning() {
            self.warning = alert_text(&warning.replace(char::is_control, " "));
            self.log.line(format!("warning: {}", self.warning));
        }
        let mut checkout = Checkout {
            project: source.project.clone(),
            tree,
            unfetched,
            path: source.path.clone(),
            variables: self.secrets.variables.clone(),
            built: BTreeMap::new(),
            commit: self.head.id.clone(),
            sealed: self.secrets.files.keys().cloned().collect(),
            adaptation: dunlin_deploy::Adaptation {
                starts_first: true,
                preview: source
                    .preview_of
                    .as_ref()
                    .map(|_| source.previews.host(&source.project)),
                ..Default::default()
            },
            has_deployed: !state.revisions.is_empty(),
            approved: source
                .approved
                .iter()
                .filter(|(commit, _)| *commit == self.head.id)
                .map(|(_, question)| *question)
                .collect(),
            // No approval helps an owner who has no such access: the deploy itself is refused.
            host_access: source.host_access
                || self.caller.bounds().is_some_and(|bounds| !bounds.host),
        };
        let orders = match self.settle(&checkout, terms).await? {
            Settled::Unbuilt(orders) => orders,
            other => return other.deployed(),
        };
        checkout.built = tokio::select! {
            built = build::all(self.context, &self.caller, (source, &orders), self.log) => built?,
            interruption = self.interruption() => return Err(interruption.into()),
        };
        // This node may have been cut off during the build, while another has deployed a newer commit.
        match self.copy.fetch().await {
            Ok(head) if head.id == self.newest || !source.commit.is_empty() => {
                self.settle(&checkout, terms).await?.deployed()
            }
            Ok(head) => Err(Failure::new(
                ErrorCode::Busy,
                format!("commit {} came during the build", head.short()),
            )),
            Err(Failure(error)) => Err(Failure::new(ErrorCode::Busy, error.message)),
        }
    }

    async fn settle(&self, checkout: &Checkout, terms: &Terms) -> Answer<Settled<DeployedProject>> {
        let source = self.source;
        let mut caller = deployer(self.context, source, self.chooser())?.named(git::author(
            &self.head,
            source,
            self.chooser(),
        ));
        caller.consent.is_unattended = true;
        let is_approved = |question| source.approves(&self.head, question);
        let approved: Vec<&str> = QUESTIONS
            .iter()
            .filter(|(_, question)| is_approved(*question) || is_approved(GitQuestion::Risks))
            .map(|(risk, _)| risk.name())
            .collect();
        if source.preview_of.is_some() {
            // Neither the data of a preview nor its addresses are worth a question.
            caller = caller.accepting_kinds(&[RiskKind::ChangedPassword, RiskKind::ClosedRoute]);
        }
        let query = ProjectQuery {
            project_name: Some(source.project.name.clone()),
            namespace: Some(source.project.namespace.clone()),
            remove_orphans: true,
            accept: approved.join(","),
            secrets: source
                .approves(&self.head, GitQuestion::Secrets)
                .then_some(ChangedSecrets::Replace),
            ..ProjectQuery::default()
        };
        let job = Job {
            files: Files::Commit(Box::new(checkout.clone())),
            query,
        };
        let interruption = Box::pin(async { Failure::from(self.interruption().await) });
        if checkout.host_access {
            return projects::deploy_unless(self.context, &caller, &job, terms, interruption).await;
        }
        projects::deploy_unless(
            self.context,
            &caller.without_hosts(),
            &job,
            terms,
            interruption,
        )
        .await
        .map_err(
            |Failure(error)| match error.cause == Some(Cause::HostAccess) {
                true => ask_for_hosts(&error.message),
                false => Failure(error),
            },
        )
    }
}

/// Most services whose revisions the record of a deploy has.
const MAX_WATCHED: usize = 100;

/// The approval that accepts each kind of risk.
const QUESTIONS: [(RiskKind, GitQuestion); 11] = [
    (RiskKind::RotatedSecret, GitQuestion::Secrets),
    (RiskKind::OtherNetwork, GitQuestion::OtherNetwork),
    (RiskKind::OtherData, GitQuestion::Data),
    (RiskKind::FewerCopies, GitQuestion::Data),
    (RiskKind::OpenRoute, GitQuestion::OpenRoute),
    (RiskKind::SharedData, GitQuestion::SharedData),
    (RiskKind::Unenforced, GitQuestion::OpenRoute),
    (RiskKind::ClosedRoute, GitQuestion::Risks),
    (RiskKind::EmptyVariable, GitQuestion::Risks),
    (RiskKind::DroppedFile, GitQuestion::Risks),
    (RiskKind::ChangedPassword, GitQuestion::Risks),
];

/// One approval accepts all risks of a refusal.
fn question_of_risks(risks: &str) -> Option<GitQuestion> {
    let of_risk = |risk| {
        let mut all = QUESTIONS.into_iter();
        all.find_map(|(kind, question)| (RiskKind::of(risk) == Some(kind)).then_some(question))
    };
    let mut questions = risks.split(',').filter_map(of_risk);
    let first = questions.next()?;
    Some(if questions.all(|other| other == first) {
        first
    } else {
        GitQuestion::Risks
    })
}

fn question_of(error: &ErrorBody) -> Option<GitQuestion> {
    match error.risks() {
        Some(risks) => question_of_risks(risks),
        None => error
            .choices
            .iter()
            .find_map(|choice| match choice.parameter.as_str() {
                HOST_ACCESS => Some(GitQuestion::HostAccess),
                approvals::QUESTION => serde_json::from_str(&choice.value).ok(),
                "secrets" => Some(GitQuestion::Secrets),
                _ => None,
            }),
    }
}
