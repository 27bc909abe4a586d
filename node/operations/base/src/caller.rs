//! Callers and their rights.
//!
//! An operation takes a [`Call`], which exists only once its caller has been checked against the operation's row in the
//! table. Changes of the desired state and requests to other nodes check the caller again. Namespaces match exactly.
//! Lists that span several namespaces are not refused but filtered ([`Caller::sees`]).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use dunlin_api::routes::Segments as _;
use dunlin_api::{ErrorBody, ErrorCode, Operation, Right};
use dunlin_state::desired::{Bounds, Desired, Permit, Rejection, is_own_namespace};
use dunlin_state::desired::{Command, GrantKind, Removal, RolloutChange, Settings, TrustCommand};
use dunlin_state::model::Verb;
use dunlin_state::model::names_namespace;
use dunlin_state::model::{Consent, RiskKind};
use dunlin_state::model::{EntryValue, GitRecord, ServiceKey, ServiceSpec};
use dunlin_trust::{Namespaces, PublicKey, Role};
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

use crate::Answer;
use crate::failure::Failure;

#[derive(Debug, Clone)]
pub struct Caller {
    author: String,
    rights: Rights,
    key: Option<PublicKey>,
    /// The verb that the changes of the present operation need.
    verb: Verb,
    /// The enabled plugins, unless the caller is an admin. The caller may not change their namespaces.
    plugins: Vec<ServiceKey>,
    /// Whether admission plugins have allowed the whole change of which this caller proposes parts.
    pub(crate) is_admitted: bool,
    /// Whether its deploys restore an earlier version.
    pub(crate) is_going_back: bool,
    /// The operation to which its removals belong. Without one, each change is an operation of its own.
    removal: Option<Arc<Removal>>,
    /// What the steps of its request have to tell it; `None` if its front shows no notes.
    notes: Option<Arc<Mutex<Vec<String>>>>,
    /// The risks that the caller accepts with this request.
    pub consent: Consent,
}

#[derive(Debug, Clone)]
enum Rights {
    /// All rights of the daemon, for a local user with access to the socket.
    Local,
    Role(Permit),
    /// A followed tag or a webhook: it may renew the image of this service and run it. It may also deploy the jobs that
    /// the service waits for.
    ImageTrigger {
        own: ServiceKey,
        jobs: BTreeSet<ServiceKey>,
    },
    /// A person who has proven an identity: they may begin and end logins, but not make users, roles or tokens.
    Login,
    /// It may write the records of git repositories, which operators of single namespaces must not write themselves.
    GitRecords,
    None(String),
}

/// A removal with an id of its own.
pub fn new_removal() -> Removal {
    Removal {
        id: getrandom::u64().unwrap_or_else(|_unavailable| crate::clock::wall_millis()),
        ..Removal::default()
    }
}

impl Caller {
    /// The same caller, for whom [notes](Self::tell) are kept.
    #[must_use]
    pub fn listening(&self) -> Self {
        Self {
            notes: Some(Arc::default()),
            ..self.clone()
        }
    }

    pub fn tell(&self, note: String) {
        if let Some(notes) = &self.notes {
            notes
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(note);
        }
    }

    pub fn take_notes(&self) -> Vec<String> {
        let notes = self.notes.iter();
        let taken = notes
            .map(|all| std::mem::take(&mut *all.lock().unwrap_or_else(PoisonError::into_inner)));
        taken.flatten().collect()
    }

    /// A local user, identified by the kernel's peer credentials.
    pub fn local(author: String) -> Self {
        Self::keyless(author, Rights::Local)
    }

    /// A part of the daemon that only reads.
    pub fn viewer(name: &str) -> Self {
        Self::keyless(name.to_owned(), Rights::Role(Permit::preset(Role::Viewer)))
    }

    /// The writer of a service's specification has agreed to newer images of its tag, and to nothing else.
    pub fn image_trigger(service: ServiceKey, author: String) -> Self {
        let rights = Rights::ImageTrigger {
            own: service,
            jobs: BTreeSet::new(),
        };
        Self::keyless(author, rights)
    }

    /// Lets an image trigger repeat the jobs that precede each update of its service.
    #[must_use]
    pub fn with_awaited_jobs(mut self, awaited: BTreeSet<ServiceKey>) -> Self {
        if let Rights::ImageTrigger { jobs, .. } = &mut self.rights {
            *jobs = awaited;
        }
        self
    }

    pub fn git_records(author: String) -> Self {
        Self::keyless(author, Rights::GitRecords)
    }

    pub fn login(author: String) -> Self {
        Self::keyless(author, Rights::Login)
    }

    /// A node at its own work, with the rights of any member.
    pub fn member() -> Self {
        Self::keyless(String::new(), Rights::Role(Permit::preset(Role::Node)))
    }

    /// The owner of a git repository, who is not connected.
    pub(crate) fn absent(author: String, role: Permit) -> Self {
        Self::keyless(author, Rights::Role(role))
    }

    fn keyless(author: String, rights: Rights) -> Self {
        let key = None;
        Self {
            author,
            rights,
            key,
            verb: Verb::Deploy,
            plugins: Vec::new(),
            is_admitted: false,
            is_going_back: false,
            removal: None,
            notes: None,
            consent: Consent::default(),
        }
    }

    /// A node that passes on a user's request keeps its own rights; only the name is the user's.
    pub fn named(self, author: String) -> Self {
        Self { author, ..self }
    }

    #[must_use]
    pub fn accepting(&self, accept: &str, share_data: bool) -> Self {
        Self {
            consent: self.consent.clone().and(accept, share_data),
            ..self.clone()
        }
    }

    /// For a request that names its change, which is consent to these risks.
    #[must_use]
    pub fn accepting_kinds(&self, kinds: &[RiskKind]) -> Self {
        Self {
            consent: self.consent.clone().and_kinds(kinds),
            ..self.clone()
        }
    }

    /// For an automatic rollback, and for other steps that take back what has failed: no person could answer them.
    #[must_use]
    pub fn needing_no_consent(self) -> Self {
        self.accepting_kinds(&RiskKind::ALL)
    }

    /// A rollback makes no backup. That would hold what the undone update has written, and pass for the one from before it.
    /// The size of the cluster's state does not limit it either, nor a recovery.
    #[must_use]
    pub fn going_back(self) -> Self {
        Self {
            is_going_back: true,
            consent: self.consent.and(dunlin_core::risks::OF_ROLLBACKS, false),
            ..self
        }
    }

    /// One rollback brings back all that this caller removes.
    #[must_use]
    pub fn removing(&self, removal: Removal) -> Self {
        Self {
            removal: Some(removal.into()),
            ..self.clone()
        }
    }

    /// The command that records what these commands remove.
    pub(crate) fn record_of(&self, commands: &[Command]) -> Option<Command> {
        let removes = |command: &Command| {
            matches!(command, Command::Remove { .. } | Command::RemoveItem { .. })
        };
        let removal = || self.removal.as_deref().cloned().unwrap_or_else(new_removal);
        commands
            .iter()
            .any(removes)
            .then(|| Command::PartOf(removal()))
    }

    pub fn certified(key: PublicKey, role: Role) -> Self {
        Self::permitted(key, Permit::preset(role))
    }

    pub fn permitted(key: PublicKey, role: Permit) -> Self {
        let author = format!("{} ({role})", key.short());
        Self {
            key: Some(key),
            ..Self::keyless(author, Rights::Role(role))
        }
    }

    /// A caller without any rights; `reason` says why.
    pub fn anonymous(key: Option<PublicKey>, reason: impl Into<String>) -> Self {
        Self {
            key,
            ..Self::keyless("nobody".to_owned(), Rights::None(reason.into()))
        }
    }

    /// Keeps a caller out of the namespaces of enabled plugins, unless it is an admin and its node may be one.
    #[must_use]
    pub fn guarding_plugins(mut self, settings: &Settings, may_be_admin: bool) -> Self {
        let is_admin = may_be_admin && self.check(Right::Admin, None).is_ok();
        self.plugins = settings
            .plugins()
            .filter(|_| !is_admin)
            .map(|approval| approval.service.clone())
            .collect();
        self
    }

    fn check_plugins(&self, namespace: &str) -> Result<(), Failure> {
        match self
            .plugins
            .iter()
            .find(|plugin| plugin.namespace() == namespace)
        {
            Some(plugin) => Err(Failure::new(
                ErrorCode::Forbidden,
                format!(
                    "only admins may change namespace '{namespace}' while its plugin {} is enabled",
                    plugin.name()
                ),
            )),
            None => Ok(()),
        }
    }

    pub fn is_anonymous(&self) -> bool {
        matches!(self.rights, Rights::None(_))
    }

    /// Whether the caller is a user of this host.
    pub fn is_local(&self) -> bool {
        matches!(self.rights, Rights::Local)
    }

    /// The caller's name in the change history.
    pub fn author(&self) -> String {
        self.author.clone()
    }

    /// The public key that the caller proved on this connection.
    pub fn key(&self) -> Option<PublicKey> {
        self.key
    }

    pub(crate) fn permit(&self) -> Option<&Permit> {
        match &self.rights {
            Rights::Role(permit) => Some(permit),
            _ => None,
        }
    }

    /// Whether the caller is local, or has such a role.
    fn is(&self, fits: impl FnOnce(&Permit) -> bool) -> bool {
        self.is_local() || self.permit().is_some_and(fits)
    }

    pub fn has(&self, verb: Verb) -> bool {
        self.is(|permit| permit.verbs.contains(&verb))
    }

    pub fn require(&self, verb: Verb) -> Result<(), Failure> {
        match self.has(verb) {
            true => Ok(()),
            false => Err(self.refuse(&format!("do this: it needs the verb '{verb}'"))),
        }
    }

    /// The same caller, whose changes need this verb.
    #[must_use]
    pub fn to(&self, verb: Verb) -> Self {
        Self {
            verb,
            ..self.clone()
        }
    }

    /// The same caller without host access, for a commit that lacks approval for it.
    #[must_use]
    pub fn without_hosts(mut self) -> Self {
        if let Rights::Role(permit) = &mut self.rights {
            permit.has_hosts = false;
            permit.verbs.remove(&Verb::Host);
        }
        self
    }

    /// The same caller, with only those rights that the other has too.
    #[must_use]
    pub fn limited_by(mut self, other: &Self) -> Self {
        if let (Rights::Role(own), Some(other)) = (&mut self.rights, other.permit()) {
            *own = own.common_with(other);
        }
        self
    }

    /// The same person as an operator of one namespace, if they may write there.
    pub fn confined_to(&self, namespace: &str) -> Result<Self, Failure> {
        self.may_write(namespace)?;
        let role = Role::Operator(Namespaces::Only([namespace.to_owned()].into()));
        Ok(Self {
            rights: Rights::Role(Permit::preset(role)),
            ..self.clone()
        })
    }

    /// `None` if the rights of namespaces do not bind the caller.
    pub fn bounds(&self) -> Option<Bounds> {
        self.permit()?.bounds()
    }

    /// Checks that the commands stay within the caller's bounds.
    pub fn check_bounds(&self, desired: &Desired, commands: &[Command]) -> Result<(), Rejection> {
        self.bounds()
            .map_or(Ok(()), |bounds| bounds.check(desired, commands))
    }

    pub fn sees(&self, namespace: &str) -> bool {
        self.has(Verb::Read)
            && self
                .confined()
                .is_none_or(|names| names_namespace(names, namespace))
    }

    /// The namespaces that the caller may read; `None` if there is no restriction.
    pub fn confined(&self) -> Option<&BTreeSet<String>> {
        match &self.permit()?.role {
            Role::Operator(Namespaces::Only(names)) => Some(names),
            _ => None,
        }
    }

    pub fn may_read(&self, namespace: &str) -> Result<(), Failure> {
        match self.sees(namespace) {
            true => Ok(()),
            false => Err(self.refuse(&format!("read in namespace '{namespace}'"))),
        }
    }

    pub fn may_write(&self, namespace: &str) -> Result<(), Failure> {
        let allowed = self.is(|permit| {
            permit.role.may_write_in(namespace)
                && (!is_own_namespace(namespace)
                    || permit.role.is_confined()
                    || permit.has_all_verbs())
        });
        match allowed {
            true => self
                .require(self.verb)
                .and_then(|()| self.check_plugins(namespace)),
            false => Err(self.refuse(&format!("change namespace '{namespace}'"))),
        }
    }

    pub fn reads_variables(&self, namespace: &str) -> bool {
        self.to(Verb::Variables).may_write(namespace).is_ok()
    }

    /// Hides the values of variables, which often are passwords, from a caller without that verb.
    pub fn redact(&self, service: &ServiceKey, spec: &mut ServiceSpec) {
        if self.reads_variables(service.namespace()) {
            return;
        }
        spec.policy.docker = None;
        if let Some(pod) = &mut spec.pod {
            for variable in &mut pod.variables {
                if let EntryValue::Text(text) = &mut variable.value {
                    "(hidden)".clone_into(text);
                }
            }
            for companion in &mut pod.companions {
                self.redact(service, &mut companion.spec);
            }
        }
        let hooks = spec
            .container
            .as_deref_mut()
            .into_iter()
            .flat_map(|options| options.post_start.iter_mut().chain(&mut options.pre_stop));
        let of_hooks = hooks.flat_map(|hook| hook.environment.values_mut());
        for value in spec.environment.values_mut().chain(of_hooks) {
            "(hidden)".clone_into(value);
        }
    }

    pub(crate) fn may_propose(&self, command: &Command) -> Result<(), Failure> {
        match (command, &self.rights) {
            (
                Command::Deploy { service, .. }
                | Command::AskRun { service, .. }
                | Command::Rollout {
                    service,
                    change: RolloutChange::Unattended | RolloutChange::Withdrawn,
                    ..
                },
                Rights::ImageTrigger { own, .. },
            ) if service == own => return self.check_plugins(own.namespace()),
            (Command::Deploy { service, .. }, Rights::ImageTrigger { jobs, .. })
                if jobs.contains(service) =>
            {
                return self.check_plugins(service.namespace());
            }
            (
                Command::PutItem { item, .. } | Command::RemoveItem { item, .. },
                Rights::GitRecords,
            ) if GitRecord::of(item).is_some() => return Ok(()),
            (Command::Trust(TrustCommand::Grant { grant, .. }), Rights::Login)
                if grant.kind.is_login() || matches!(grant.kind, GrantKind::Ticket(_)) =>
            {
                return Ok(());
            }
            (
                Command::Trust(TrustCommand::End { .. } | TrustCommand::Use { .. }),
                Rights::Login,
            ) => return Ok(()),
            (
                Command::Trust(TrustCommand::Invite { role, .. }),
                Rights::Role(Permit {
                    role: Role::Node, ..
                }),
            ) if self.key.is_none() && role == "node" => {
                return Ok(());
            }
            // The record names the owner whose rights a commit gets.
            (
                Command::PutItem { item, .. },
                Rights::Role(Permit {
                    has_hosts: false, ..
                }),
            ) if GitRecord::of(item).is_some() => {
                return Err(self.refuse("write the records of repositories"));
            }
            _ => {}
        }
        self.role_allows(command)
    }

    fn role_allows(&self, command: &Command) -> Result<(), Failure> {
        match command {
            Command::Deploy { service, .. }
            | Command::Scale { service, .. }
            | Command::SetRunning { service, .. }
            | Command::RestartInstance { service }
            | Command::Rollout { service, .. }
            | Command::Proven { service }
            | Command::RunsOn { service }
            | Command::AskRun { service, .. }
            | Command::CancelRun { service, .. }
            | Command::RecordRuns { service, .. }
            | Command::RecordEnds { service, .. }
            | Command::Remove { service } => self.may_write(service.namespace()),
            // A hold chooses the code that runs with the project's secrets.
            Command::Hold { service, .. } | Command::Release { service } => {
                self.may_write(service.template().namespace())
            }
            Command::PutItem { item, .. } | Command::RemoveItem { item, .. } => {
                self.may_write(item.namespace())
            }
            Command::SetAvailability { .. }
            | Command::SetLabels { .. }
            | Command::SetWindows { .. }
            | Command::SetRebalancing(_) => self.to(Verb::Nodes).check(Right::Everywhere, None),
            Command::SetQuota { .. }
            | Command::Trust(_)
            | Command::Restores
            | Command::PartOf(_) => self.check(Right::Admin, None),
        }
    }

    pub fn check(&self, need: Right, namespace: Option<&str>) -> Result<(), Failure> {
        let allowed = match need {
            Right::Key => self.key.is_some(),
            Right::ReadIn => return self.may_read(namespace.unwrap_or_default()),
            Right::WriteIn => return self.may_write(namespace.unwrap_or_default()),
            Right::Read => self.has(Verb::Read),
            Right::ReadAll => self.has(Verb::Read) && self.confined().is_none(),
            Right::Write => self.has(self.verb) && self.is(|permit| permit.role != Role::Viewer),
            Right::Everywhere if self.verb == Verb::Nodes => {
                self.has(Verb::Nodes) && self.confined().is_none()
            }
            Right::Everywhere => self.is(Permit::has_all_verbs),
            Right::Admin => self.is(|permit| permit.role == Role::Admin),
        };
        match (allowed, need) {
            (true, _) => Ok(()),
            (false, Right::Key | Right::Read | Right::ReadIn | Right::ReadAll) => {
                Err(self.refuse("read this"))
            }
            (false, Right::Write | Right::WriteIn) => Err(self.refuse("change services")),
            (false, Right::Everywhere) => Err(self.refuse("change nodes")),
            (false, Right::Admin) => Err(self.refuse("perform admin operations")),
        }
    }

    fn refuse(&self, action: &str) -> Failure {
        let body = match &self.rights {
            Rights::None(reason) => ErrorBody::new(ErrorCode::Forbidden, reason),
            Rights::Role(role) => ErrorBody::new(
                ErrorCode::Forbidden,
                format!("you have the role '{role}', which may not {action}"),
            )
            .with_hint(
                "ask an admin for another role (`dunlin user update NAME --role ROLE`) or another token",
            ),
            Rights::Local | Rights::ImageTrigger { .. } | Rights::GitRecords | Rights::Login => ErrorBody::new(ErrorCode::Forbidden, format!("you may not {action}")),
        };
        Failure(body)
    }
}

/// A request whose caller has the right that the table demands for the operation `O`.
#[non_exhaustive]
pub struct Call<O: Operation, Body = <O as Operation>::Body> {
    pub caller: Caller,
    pub target: O::Target,
    pub query: O::Query,
    pub body: Body,
}

/// A call whose body arrives while the operation runs.
pub type Upload<O> = Call<O, ByteStream>;

pub type ByteStream = BoxStream<'static, std::io::Result<Bytes>>;

impl<O: Operation, Body> Call<O, Body> {
    pub fn new(caller: Caller, target: O::Target, query: O::Query, body: Body) -> Answer<Self> {
        let segments = target.segments();
        let caller = caller.to(O::ROUTE.verb.unwrap_or(Verb::Deploy));
        caller.check(O::ROUTE.right, segments.first().map(String::as_str))?;
        O::ROUTE.verb.map_or(Ok(()), |verb| caller.require(verb))?;
        Ok(Self {
            caller,
            target,
            query,
            body,
        })
    }
}

/// A caller on this node's disk, for an operation that outlives the daemon.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedCaller {
    author: String,
    /// `None` for a local user.
    role: Option<String>,
    key: Option<[u8; 32]>,
    /// Absent if the role has all verbs of its preset and keeps the hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    verbs: Option<BTreeSet<Verb>>,
}

impl SavedCaller {
    pub fn of(caller: &Caller) -> Self {
        let role = match &caller.rights {
            Rights::Local => None,
            Rights::Role(permit) => Some(&permit.role),
            Rights::ImageTrigger { .. } | Rights::GitRecords | Rights::Login | Rights::None(_) => {
                Some(&Role::Node)
            }
        };
        Self {
            author: caller.author(),
            role: role.map(Role::to_string),
            key: caller.key.map(|key| key.0),
            verbs: caller
                .permit()
                .filter(|permit| !permit.has_hosts)
                .map(|permit| permit.verbs.clone()),
        }
    }

    pub fn restore(self, is_revoked: impl Fn(&PublicKey) -> bool) -> Caller {
        let key = self.key.map(PublicKey);
        let rights = match self.role {
            _ if key.as_ref().is_some_and(is_revoked) => {
                Rights::None("the caller was removed from the cluster".to_owned())
            }
            Some(role) => {
                let preset = Permit::preset(role.parse().unwrap_or(Role::Node));
                Rights::Role(match self.verbs {
                    Some(verbs) => Permit { verbs, ..preset },
                    None => preset.grandfathered(&Settings::default()),
                })
            }
            None => Rights::Local,
        };
        Caller {
            key,
            ..Caller::keyless(self.author, rights)
        }
    }
}
#[cfg(test)]
mod tests;
