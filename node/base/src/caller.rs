//! Callers and their rights.
//!
//! An operation takes a [`Call`], which exists only once its caller has been checked against the operation's row in the
//! table. Changes of the desired state and requests to other nodes check the caller again. Namespaces match exactly.
//! Lists that span several namespaces are not refused but filtered ([`Caller::sees`]).

use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_api::routes::Segments as _;
use dunlin_api::{ErrorBody, ErrorCode, Operation, Right};
use dunlin_state::desired::{Command, GrantKind, RolloutChange, Settings, TrustCommand};
use dunlin_state::model::Consent;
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
    /// The enabled plugins, unless the caller is an admin. The caller may not change their namespaces.
    plugins: Vec<ServiceKey>,
    /// Whether admission plugins have allowed the whole change of which this caller proposes parts.
    pub(crate) is_admitted: bool,
    /// The risks that the caller accepts with this request.
    pub consent: Consent,
}

#[derive(Debug, Clone)]
enum Rights {
    /// All rights of the daemon, for a local user with access to the socket.
    Local,
    /// The role in the caller's certificate.
    Role(Role),
    /// A followed tag or a webhook: it may renew the image of this service and run it.
    ImageTrigger(ServiceKey),
    /// A person who has proven an identity: they may begin and end logins, but not make users, roles or tokens.
    Login,
    /// It may write the records of git repositories, which operators of single namespaces must not write themselves.
    GitRecords,
    None(String),
}

impl Caller {
    /// A local user, identified by the kernel's peer credentials.
    pub fn local(author: String) -> Self {
        Self::keyless(author, Rights::Local)
    }

    /// A part of the daemon that only reads.
    pub fn viewer(name: &str) -> Self {
        Self::keyless(name.to_owned(), Rights::Role(Role::Viewer))
    }

    /// The writer of a service's specification has agreed to newer images of its tag, and to nothing else.
    pub fn image_trigger(service: ServiceKey, author: String) -> Self {
        Self::keyless(author, Rights::ImageTrigger(service))
    }

    pub fn git_records(author: String) -> Self {
        Self::keyless(author, Rights::GitRecords)
    }

    pub fn login(author: String) -> Self {
        Self::keyless(author, Rights::Login)
    }

    /// A node at its own work, with the rights of any member.
    pub fn member() -> Self {
        Self::keyless(String::new(), Rights::Role(Role::Node))
    }

    /// The owner of a git repository, who is not connected.
    pub(crate) fn absent(author: String, role: Role) -> Self {
        Self::keyless(author, Rights::Role(role))
    }

    fn keyless(author: String, rights: Rights) -> Self {
        let key = None;
        Self {
            author,
            rights,
            key,
            plugins: Vec::new(),
            is_admitted: false,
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

    pub fn certified(key: PublicKey, role: Role) -> Self {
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
    pub(crate) fn guarding_plugins(mut self, settings: &Settings, may_be_admin: bool) -> Self {
        let is_admin =
            may_be_admin && matches!(self.rights, Rights::Local | Rights::Role(Role::Admin));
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

    pub fn sees(&self, namespace: &str) -> bool {
        match &self.rights {
            Rights::Local | Rights::Role(Role::Admin | Role::Viewer) => true,
            Rights::Role(Role::Operator(Namespaces::All)) => true,
            Rights::Role(Role::Operator(Namespaces::Only(names))) => names.contains(namespace),
            Rights::Role(Role::Node)
            | Rights::ImageTrigger(_)
            | Rights::GitRecords
            | Rights::Login
            | Rights::None(_) => false,
        }
    }

    /// The namespaces that the caller may read; `None` if there is no restriction.
    pub fn confined(&self) -> Option<&BTreeSet<String>> {
        match &self.rights {
            Rights::Role(Role::Operator(Namespaces::Only(names))) => Some(names),
            Rights::Local
            | Rights::Role(_)
            | Rights::ImageTrigger(_)
            | Rights::GitRecords
            | Rights::Login
            | Rights::None(_) => None,
        }
    }

    pub fn may_read(&self, namespace: &str) -> Result<(), Failure> {
        match self.sees(namespace) {
            true => Ok(()),
            false => Err(self.refuse(&format!("read in namespace '{namespace}'"))),
        }
    }

    pub fn may_write(&self, namespace: &str) -> Result<(), Failure> {
        let allowed = match &self.rights {
            Rights::Local => true,
            Rights::Role(role) => role.may_write_in(namespace),
            Rights::ImageTrigger(_) | Rights::GitRecords | Rights::Login | Rights::None(_) => false,
        };
        match allowed {
            true => self.check_plugins(namespace),
            false => Err(self.refuse(&format!("change namespace '{namespace}'"))),
        }
    }

    /// Hides the values of variables, which often are passwords, from a caller who may not change the service.
    pub fn redact(&self, service: &ServiceKey, spec: &mut ServiceSpec) {
        if self.may_write(service.namespace()).is_ok() {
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
                Rights::ImageTrigger(own),
            ) if service == own => return self.check_plugins(own.namespace()),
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
            (Command::Trust(TrustCommand::Invite { role, .. }), Rights::Role(Role::Node))
                if self.key.is_none() && role == "node" =>
            {
                return Ok(());
            }
            _ => {}
        }
        match command {
            Command::Deploy { service, .. }
            | Command::Scale { service, .. }
            | Command::SetRunning { service, .. }
            | Command::Rollout { service, .. }
            | Command::Proven { service }
            | Command::RunsOn { service }
            | Command::AskRun { service, .. }
            | Command::CancelRun { service, .. }
            | Command::RecordRuns { service, .. }
            | Command::RecordEnds { service, .. }
            | Command::Remove { service } => self.may_write(service.namespace()),
            Command::PutItem { item, .. } | Command::RemoveItem { item, .. } => {
                self.may_write(item.namespace())
            }
            Command::SetAvailability { .. }
            | Command::SetLabels { .. }
            | Command::SetWindows { .. }
            | Command::SetRebalancing(_) => self.check(Right::Everywhere, None),
            Command::SetQuota { .. } | Command::Trust(_) => self.check(Right::Admin, None),
        }
    }

    pub fn check(&self, need: Right, namespace: Option<&str>) -> Result<(), Failure> {
        let allowed = match need {
            Right::Key => self.key.is_some(),
            Right::ReadIn => return self.may_read(namespace.unwrap_or_default()),
            Right::WriteIn => return self.may_write(namespace.unwrap_or_default()),
            Right::Read => matches!(
                self.rights,
                Rights::Local | Rights::Role(Role::Admin | Role::Operator(_) | Role::Viewer)
            ),
            Right::ReadAll => match &self.rights {
                Rights::Local => true,
                Rights::Role(role) => !matches!(role, Role::Node) && self.confined().is_none(),
                Rights::ImageTrigger(_) | Rights::GitRecords | Rights::Login | Rights::None(_) => {
                    false
                }
            },
            Right::Write => matches!(
                self.rights,
                Rights::Local | Rights::Role(Role::Admin | Role::Operator(_))
            ),
            Right::Everywhere => matches!(
                self.rights,
                Rights::Local | Rights::Role(Role::Admin | Role::Operator(Namespaces::All))
            ),
            Right::Admin => matches!(self.rights, Rights::Local | Rights::Role(Role::Admin)),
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
            Rights::Local | Rights::ImageTrigger(_) | Rights::GitRecords | Rights::Login => ErrorBody::new(ErrorCode::Forbidden, format!("you may not {action}")),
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
        caller.check(O::ROUTE.right, segments.first().map(String::as_str))?;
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
}

impl SavedCaller {
    pub fn of(caller: &Caller) -> Self {
        let role = match &caller.rights {
            Rights::Local => None,
            Rights::Role(role) => Some(role),
            Rights::ImageTrigger(_) | Rights::GitRecords | Rights::Login | Rights::None(_) => {
                Some(&Role::Node)
            }
        };
        Self {
            author: caller.author(),
            role: role.map(Role::to_string),
            key: caller.key.map(|key| key.0),
        }
    }

    pub fn restore(self, is_revoked: impl Fn(&PublicKey) -> bool) -> Caller {
        let key = self.key.map(PublicKey);
        let rights = match self.role {
            _ if key.as_ref().is_some_and(is_revoked) => {
                Rights::None("the caller was removed from the cluster".to_owned())
            }
            Some(role) => Rights::Role(role.parse().unwrap_or(Role::Node)),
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
