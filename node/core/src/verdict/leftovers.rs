//! Open risks of what removed nodes and people still have. Each names the command that ends it.

use std::collections::BTreeMap;

use dunlin_state::desired::{Desired, Item, Leftovers, is_own_namespace};
use dunlin_state::model::{GitRecord, ItemKey};

use super::risks::{risk, some};
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::secrets::kinds::SecretKind;
use crate::services::git;

/// One thing that several removed nodes, or several removed people, may have.
struct Kept {
    /// Follows their names.
    what: String,
    remedy: String,
    namespace: Option<String>,
}

pub(super) fn risks(view: &ClusterView, now: u64) -> Vec<Fault> {
    let (desired, mut faults) = (&*view.desired, Vec::new());
    for is_person in [false, true] {
        let all = Vec::from_iter(
            desired
                .trust
                .settings
                .leftovers()
                .filter(|(_, left)| left.is_person == is_person),
        );
        let mut found = secrets(desired, &all);
        for (id, left) in &all {
            let own = tokens(desired, left, now)
                .chain(tickets(desired, left, now))
                .chain(commands(view, left))
                .chain(identities(desired, (id, left), now));
            for (subject, kept) in own {
                found
                    .entry(subject)
                    .or_insert((kept, Vec::new()))
                    .1
                    .push(left);
            }
        }
        faults.extend(
            found
                .into_iter()
                .map(|(subject, (kept, holders))| fault(&subject, kept, &holders)),
        );
    }
    faults
}

fn fault(subject: &str, kept: Kept, holders: &[&Leftovers]) -> Fault {
    let (names, first) = (some(holders.iter().map(|left| &left.name)), holders[0]);
    let (rule, kind, reason) = match first.is_person {
        true => (rule::REMOVED_USER, "user", "to keep it"),
        false => (rule::REMOVED_NODE, "node", "if its disk is erased"),
    };
    let next = format!(
        "{}; {reason}, `dunlin {kind} forget {}`",
        kept.remedy, first.name
    );
    Fault {
        namespace: kept.namespace,
        ..risk(
            rule,
            subject,
            format!("the removed {kind} {names} {}", kept.what),
            next,
        )
    }
}

type Found<'a> = BTreeMap<String, (Kept, Vec<&'a Leftovers>)>;

/// The secrets of applications are one risk for each namespace, since an admin's node has had them all.
fn secrets<'a>(desired: &Desired, all: &[(&str, &'a Leftovers)]) -> Found<'a> {
    let mut by_mark = BTreeMap::<_, Vec<_>>::new();
    for (_, left) in all {
        left.secrets
            .iter()
            .for_each(|mark| by_mark.entry(mark).or_default().push(*left));
    }
    let (mut found, mut plain) = (Found::new(), BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
    for (key, item) in desired.items.secrets.iter().filter(|_| !by_mark.is_empty()) {
        let Some(holders) = by_mark.get(&Leftovers::mark(key, item)) else {
            continue;
        };
        if let Some((what, remedy)) = setting(desired, key, item) {
            let namespace = Some(key.namespace().to_owned()).filter(|name| !is_own_namespace(name));
            found.insert(
                key.to_string(),
                (
                    Kept {
                        what,
                        remedy,
                        namespace,
                    },
                    holders.clone(),
                ),
            );
        } else {
            let (keys, known) = plain.entry(key.namespace()).or_default();
            keys.push(key);
            known.extend(holders);
        }
    }
    for (namespace, (keys, holders)) in plain {
        let kept = Kept {
            what: format!(
                "knows these secrets of {namespace}: {}",
                some(keys.iter().map(|key| key.name()))
            ),
            remedy: format!(
                "give each a new value, as in `dunlin secret update {} FILE`",
                keys[0]
            ),
            namespace: Some(namespace.to_owned()),
        };
        found.insert(namespace.to_owned(), (kept, holders));
    }
    found
}

/// For a secret that holds a setting: what its holder can do, and the remedy.
fn setting(desired: &Desired, key: &ItemKey, item: &Item) -> Option<(String, String)> {
    let name = key.name();
    let dunlin = match is_own_namespace(key.namespace()) {
        true => "dunlin".to_owned(),
        false => format!("dunlin -n {}", key.namespace()),
    };
    let project = |record: GitRecord| {
        git::sources(desired)
            .map(|source| source.project)
            .find(|project| record.key(project) == *key)
    };
    let git = |record| {
        let project = project(record)?;
        Some((format!("dunlin -n {} git", project.namespace), project))
    };
    Some(match SecretKind::of(key, item) {
        SecretKind::BackupTarget => (
            format!("can read and delete all backups in {name}, also later ones"),
            format!(
                "take its access to the storage away, and run `dunlin backup target rekey {name} --to NEW-ADDRESS`"
            ),
        ),
        SecretKind::Receiver(name) => (
            format!("knows the address of the alert receiver {name}"),
            format!("`{dunlin} alert add {name} NEW-ADDRESS`"),
        ),
        SecretKind::LogTarget(name) => (
            format!("knows the address of the log target {name}"),
            format!("`{dunlin} ship add {name} NEW-ADDRESS`"),
        ),
        SecretKind::RegistryLogin(registry) => (
            format!("knows the login to {registry}"),
            format!("change it there, and run `{dunlin} login {registry}`"),
        ),
        SecretKind::Webhook(service) => (
            format!("can call the webhook of {service}"),
            format!("`dunlin webhook create {service}`"),
        ),
        SecretKind::GitWebhook => {
            let (git, project) = git(GitRecord::Webhook)?;
            (
                format!("can call the webhook of the repository of {project}"),
                format!("`{git} webhook {}`", project.name),
            )
        }
        SecretKind::Git => {
            let (git, project) = git(GitRecord::of(key)?)?;
            (
                format!("knows the credentials and variables of the repository of {project}"),
                format!("give it new ones with `{git} update {}`", project.name),
            )
        }
        SecretKind::LoginProvider => (
            "knows the panel's secret at its login provider".to_owned(),
            "change it there, and repeat `dunlin panel login`".to_owned(),
        ),
        SecretKind::Application => return None,
    })
}

fn tickets(desired: &Desired, left: &Leftovers, now: u64) -> impl Iterator<Item = (String, Kept)> {
    let open = desired
        .trust
        .open_invites(now / 1_000)
        .map(|(id, _)| id.short());
    open.filter(|id| left.tickets.contains(id)).map(|id| {
        let kept = Kept {
            what: format!("has the ticket {id}, which admits hosts"),
            remedy: format!("`dunlin ticket rm {id}`"),
            namespace: None,
        };
        (format!("ticket/{id}"), kept)
    })
}

fn tokens(desired: &Desired, left: &Leftovers, now: u64) -> impl Iterator<Item = (String, Kept)> {
    let grants = &desired.trust.grants;
    let records = grants.records.iter().filter(|_| !left.tokens.is_empty());
    let valid = records
        .filter(move |(id, _)| left.tokens.contains(&id.short()) && grants.valid(id, now).is_ok());
    valid.map(|(_, record)| {
        let (kind, name) = (record.grant.kind.as_str(), &record.grant.name);
        let kept = Kept {
            what: format!("has created the {kind} {name}, and may still act under that name"),
            remedy: format!("`dunlin {kind} rm {name}`"),
            namespace: None,
        };
        (format!("{kind}/{name}"), kept)
    })
}

/// Removing a person ends their `exec` commands. Background programs that those started run until the replica restarts.
fn commands(view: &ClusterView, left: &Leftovers) -> impl Iterator<Item = (String, Kept)> {
    let touched = left.commands.iter().filter(|(service, at)| {
        view.cluster
            .all_claims(service)
            .iter()
            .any(|(node, claim)| {
                view.cluster.health(*node).holds_claims()
                    && !claim.phase.has_ended()
                    && claim.started_at.is_some_and(|started| started <= **at)
            })
    });
    touched.map(|(service, _)| {
        let kept = Kept {
            what: format!("has run commands in {service}, which may go on in the background"),
            remedy: format!("`dunlin restart --no-pull {service}`"),
            namespace: Some(service.namespace().to_owned()),
        };
        (format!("exec/{service}"), kept)
    })
}

fn identities(
    desired: &Desired,
    (id, left): (&str, &Leftovers),
    now: u64,
) -> Option<(String, Kept)> {
    let is_trusted = || {
        desired
            .trust
            .settings
            .issuers()
            .any(|(_, issuer)| issuer.since <= left.at)
    };
    (now < left.identities_until && is_trusted()).then(|| {
        let kept = Kept {
            what: "has valid certificates of services, and can pose as them".to_owned(),
            remedy: format!(
                "`dunlin node rm --force --revoke-identities {id}` renews the authorities"
            ),
            namespace: None,
        };
        ("identities".to_owned(), kept)
    })
}
