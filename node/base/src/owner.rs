//! Remembers a person, so that later deploys from git have the rights that the person has then.

use dunlin_state::desired::{NoAccess, openid_role};
use dunlin_state::model::GitOwner;
use dunlin_trust::{Namespaces, Role};

use crate::Caller;
use crate::gate::GateAuthority;

/// The owner outlasts the caller's login.
pub fn of(authority: &GateAuthority, caller: &Caller) -> GitOwner {
    let (view, author) = (authority.directory.view(), caller.author());
    let grant = caller
        .key()
        .and_then(|key| Some(&view.trust.grants.records.get(&key)?.grant));
    GitOwner {
        name: author.split(" (").next().unwrap_or_default().to_owned(),
        grant: grant
            .and_then(|grant| grant.user())
            .or(caller.key())
            .map(|id| id.to_string()),
        account: grant.and_then(|grant| grant.account.clone()),
    }
}

/// `None` if the owner may no longer deploy.
pub fn caller(authority: &GateAuthority, owner: &GitOwner) -> Option<Caller> {
    let view = authority.directory.view();
    let role = match (&owner.account, &owner.grant) {
        (Some(account), _) => openid_role(view.provider()?, account)?,
        (None, Some(id)) => {
            let id = id
                .parse()
                .ok()
                .filter(|id| !authority.has_lost_access(id))?;
            match view.role(&id) {
                Err(NoAccess::Unknown) => view
                    .trust
                    .grants
                    .certified
                    .get(&id)?
                    .role
                    .as_ref()?
                    .parse()
                    .ok()?,
                role => role.ok()?,
            }
        }
        (None, None) => Role::Admin,
    };
    // Operators of all namespaces can write the record, so it must not make an admin.
    let namespaces = match role {
        Role::Admin => Namespaces::All,
        Role::Operator(namespaces) => namespaces,
        Role::Viewer | Role::Node => return None,
    };
    Some(Caller::absent(
        owner.name.clone(),
        Role::Operator(namespaces),
    ))
}
