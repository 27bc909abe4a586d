//! Callers and their permissions.
//!
//! Every request passes [`authorize`] before its body is read. One table, [`need`], maps route templates to
//! permissions. It lists the read-only routes and the namespaced routes, and requires an admin for all others, so a new
//! route that is missing from the table is closed by default. Namespaces match exactly. Lists that span several
//! namespaces are not refused but filtered to the entries that the caller may read ([`Caller::sees`]).

use std::collections::BTreeSet;

use axum::Extension;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{MatchedPath, RawPathParams, Request};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dunlin_api::{ErrorBody, ErrorCode, routes};
use dunlin_trust::{Namespaces, PublicKey, Role};

use super::failure::Failure;

#[derive(Debug, Clone)]
pub(crate) struct Caller {
    author: String,
    rights: Rights,
    key: Option<PublicKey>,
}

#[derive(Debug, Clone)]
enum Rights {
    /// All rights of the daemon, for a local user with access to the socket.
    Local,
    /// The role in the caller's certificate.
    Role(Role),
    None(String),
}

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// No permission, because the route reveals nothing.
    Nothing,
    /// A key that the connection has proven; the handler checks the ticket.
    Key,
    /// To read in some namespace; the handler filters out the other namespaces.
    Read,
    /// To read in all namespaces.
    ReadAll,
    /// To read in the namespace of the path.
    ReadIn,
    /// To write in the namespace of the path.
    WriteIn,
    /// To write somewhere; the handler checks the namespaces of the body.
    Write,
    /// To change what concerns all namespaces, such as nodes.
    Everywhere,
    /// To change cluster membership.
    Admin,
}

impl Caller {
    /// A local user, identified by the kernel's peer credentials.
    pub(crate) fn local(author: String) -> Self {
        Self {
            author,
            rights: Rights::Local,
            key: None,
        }
    }

    pub(crate) fn certified(key: PublicKey, role: Role) -> Self {
        Self {
            author: format!("{} ({role})", key.short()),
            rights: Rights::Role(role),
            key: Some(key),
        }
    }

    /// A caller without any rights; `reason` says why.
    pub(crate) fn anonymous(key: Option<PublicKey>, reason: impl Into<String>) -> Self {
        Self {
            author: "nobody".to_owned(),
            rights: Rights::None(reason.into()),
            key,
        }
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.rights, Rights::None(_))
    }

    /// Whether the caller is a user of this host.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.rights, Rights::Local)
    }

    /// The caller's name in the change history.
    pub(crate) fn author(self) -> String {
        self.author
    }

    /// The public key that the caller proved on this connection.
    pub(crate) fn key(&self) -> Option<PublicKey> {
        self.key
    }

    pub(crate) fn sees(&self, namespace: &str) -> bool {
        match &self.rights {
            Rights::Local | Rights::Role(Role::Admin | Role::Viewer) => true,
            Rights::Role(Role::Operator(Namespaces::All)) => true,
            Rights::Role(Role::Operator(Namespaces::Only(names))) => names.contains(namespace),
            Rights::Role(Role::Node) | Rights::None(_) => false,
        }
    }

    /// The namespaces that the caller may read; `None` if there is no restriction.
    pub(crate) fn confined(&self) -> Option<&BTreeSet<String>> {
        match &self.rights {
            Rights::Role(Role::Operator(Namespaces::Only(names))) => Some(names),
            Rights::Local | Rights::Role(_) | Rights::None(_) => None,
        }
    }

    pub(crate) fn may_read(&self, namespace: &str) -> Result<(), Failure> {
        match self.sees(namespace) {
            true => Ok(()),
            false => Err(self.refuse(&format!("read in namespace '{namespace}'"))),
        }
    }

    pub(crate) fn may_write(&self, namespace: &str) -> Result<(), Failure> {
        let allowed = match &self.rights {
            Rights::Local => true,
            Rights::Role(role) => role.may_write_in(namespace),
            Rights::None(_) => false,
        };
        match allowed {
            true => Ok(()),
            false => Err(self.refuse(&format!("change namespace '{namespace}'"))),
        }
    }

    fn check(&self, need: Need, namespace: Option<&str>) -> Result<(), Failure> {
        let allowed = match need {
            Need::Nothing => true,
            Need::Key => self.key.is_some(),
            Need::ReadIn => return self.may_read(namespace.unwrap_or_default()),
            Need::WriteIn => return self.may_write(namespace.unwrap_or_default()),
            Need::Read => !matches!(self.rights, Rights::None(_) | Rights::Role(Role::Node)),
            Need::ReadAll => match &self.rights {
                Rights::Local => true,
                Rights::Role(role) => !matches!(role, Role::Node) && self.confined().is_none(),
                Rights::None(_) => false,
            },
            Need::Write => matches!(
                self.rights,
                Rights::Local | Rights::Role(Role::Admin | Role::Operator(_))
            ),
            Need::Everywhere => matches!(
                self.rights,
                Rights::Local | Rights::Role(Role::Admin | Role::Operator(Namespaces::All))
            ),
            Need::Admin => matches!(self.rights, Rights::Local | Rights::Role(Role::Admin)),
        };
        match (allowed, need) {
            (true, _) => Ok(()),
            (false, Need::Nothing | Need::Key | Need::Read | Need::ReadIn | Need::ReadAll) => {
                Err(self.refuse("read this"))
            }
            (false, Need::Write | Need::WriteIn) => Err(self.refuse("change services")),
            (false, Need::Everywhere) => Err(self.refuse("change nodes")),
            (false, Need::Admin) => Err(self.refuse("perform admin operations")),
        }
    }

    fn refuse(&self, action: &str) -> Failure {
        let body = match &self.rights {
            Rights::None(reason) => ErrorBody::new(ErrorCode::Forbidden, reason),
            Rights::Role(role) => ErrorBody::new(
                ErrorCode::Forbidden,
                format!("your certificate is for the role '{role}', which may not {action}"),
            )
            .with_hint(
                "ask an admin for a ticket (`dunlin ticket --role ROLE`) and add it with `dunlin context add`",
            ),
            // Unreachable in practice: local users may do everything.
            Rights::Local => ErrorBody::new(ErrorCode::Forbidden, format!("you may not {action}")),
        };
        Failure(body)
    }
}

/// The permission that a route requires. `GET` is a read; unlisted routes require an admin.
fn need(method: &Method, template: &str) -> Need {
    let read = matches!(*method, Method::GET | Method::HEAD);
    if template.contains("/{namespace}/") {
        return if read { Need::ReadIn } else { Need::WriteIn };
    }
    match (template, read) {
        (routes::HEALTH, true) => Need::Nothing,
        (routes::REDEEM, false) => Need::Key,
        (
            routes::VERSION
            | routes::OPENAPI
            | routes::NODE
            | routes::NODES
            | routes::SERVICES
            | routes::NAMESPACES
            | routes::SECRETS
            | routes::CONFIGS
            | routes::VOLUMES
            | routes::BACKUPS
            | routes::BACKUP_TARGETS
            | routes::REPLICAS
            | routes::JOBS
            | routes::CONVERGENCE
            | routes::ROUTES
            | routes::SNAPSHOT
            | routes::METRICS
            | routes::STATS
            | routes::EVENTS
            | routes::ALERTS,
            true,
        ) => Need::Read,
        (routes::DOCTOR | routes::REBALANCE | routes::STORED_IMAGES, true) => Need::ReadAll,
        (
            routes::DEPLOY | routes::PLAN | routes::PROJECTS | routes::REMOVE | routes::UNDO,
            false,
        ) => Need::Write,
        (
            routes::NODE_AVAILABILITY
            | routes::NODE_LABELS
            | routes::NODE_MAINTENANCE
            | routes::BACKUP_TARGET
            | routes::BACKUP_CHECK
            | routes::REBALANCE
            | routes::STORED_IMAGES,
            false,
        ) => Need::Everywhere,
        (_, _) => Need::Admin,
    }
}

/// Refuses a request that its caller may not make, before its body is read.
pub(super) async fn authorize(
    Extension(caller): Extension<Caller>,
    path: Option<MatchedPath>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let namespace = params.ok().and_then(|params| {
        let mut named = params.iter().filter(|(name, _)| *name == "namespace");
        named.next().map(|(_, value)| value.to_owned())
    });
    let need = match &path {
        Some(path) => need(request.method(), path.as_str()),
        // No route matches. Only callers with read access get the "not found" response.
        None => Need::Read,
    };
    match caller.check(need, namespace.as_deref()) {
        Ok(()) => next.run(request).await,
        Err(failure) => failure.into_response(),
    }
}

#[cfg(test)]
mod tests;
