//! Remembers a person, so that later deploys from git have the rights that the person has then.

use dunlin_state::desired::Permit;
use dunlin_state::desired::{NoAccess, openid_role};
use dunlin_state::model::GitOwner;
use dunlin_state::model::OpenIdAccount;
use dunlin_trust::{Namespaces, Role};

use crate::Caller;
use crate::access::AccessView;
use crate::clock::wall_millis;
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
        (Some(account), _) => openid_role(
            view.provider()?,
            present_claims(&view, &owner.name, account)?,
            &view.trust.settings,
        )?,
        (None, Some(id)) => {
            let id = id
                .parse()
                .ok()
                .filter(|id| !authority.has_lost_access(id))?;
            match view.role(&id) {
                Err(NoAccess::Unknown) => {
                    let role = view.trust.grants.certified.get(&id)?.role.as_ref()?;
                    Permit::preset(role.parse().ok()?).grandfathered(&view.trust.settings)
                }
                role => role.ok()?,
            }
        }
        (None, None) => Permit::preset(Role::Admin),
    };
    // Operators of all namespaces can write the record, so it must not make an admin.
    let namespaces = match role.role.clone() {
        Role::Admin => Namespaces::All,
        Role::Operator(namespaces) => namespaces,
        Role::Viewer | Role::Node => return None,
    };
    Some(Caller::absent(
        owner.name.clone(),
        Permit {
            role: Role::Operator(namespaces),
            ..role
        },
    ))
}

/// Only a login shows that a person is still in a group or domain. A rule that names the person needs none.
fn present_claims<'a>(
    view: &'a AccessView,
    name: &str,
    stored: &'a OpenIdAccount,
) -> Option<&'a OpenIdAccount> {
    const WEEK_MS: u64 = 7 * 24 * 3_600_000;
    if view.provider()?.own_role(stored).is_some() {
        return Some(stored);
    }
    let grants = &view.trust.grants;
    let logins = grants
        .records
        .iter()
        .filter(|(_, login)| login.grant.name == name && login.grant.account.is_some());
    let (id, last) = logins.max_by_key(|(_, login)| login.at)?;
    last.grant
        .account
        .as_ref()
        .filter(|_| !grants.has_ended(id) && last.at.saturating_add(WEEK_MS) > wall_millis())
}
