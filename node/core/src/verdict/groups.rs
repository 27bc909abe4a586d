//! Gathers the faults that share a cause outside the services: a failing registry, public HTTPS being off, or a
//! project's backups and copies.
//!
//! Such a fault is caused by `RULE/SUBJECT@NAMESPACE`, and that by `RULE/SUBJECT`. So a user or receiver of one
//! namespace gets one incident too, and learns nothing of the other namespaces.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Desired;
use dunlin_state::model::{Finding, ImageRef, Phrase};

use super::{Fault, Faults, rule, split};
use crate::services::updates::is_missing_tag;

/// Bytes of a group's name, so that it fits into an alert's name together with a namespace.
const MAX_NAME: usize = 180;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cause {
    name: String,
    title: String,
}

/// Even a single fault gets its group, so that the alert keeps its name when others join it.
pub(super) fn gather(desired: &Desired, faults: &mut Faults) {
    group(faults, 1, |finding| {
        let (subject, title) = match finding.rule() {
            rule::REGISTRY => {
                let image = image(desired, finding)?;
                let source = match is_missing_tag(&finding.reason) {
                    true => format!("{}:{}", image.repository(), image.tag.unwrap_or("latest")),
                    false => image.registry(),
                };
                let title = format!("no updates come from {source}");
                (source, title)
            }
            rule::CERTIFICATE_ENDING | rule::CERTIFICATE_INVALID
                if Phrase::EnableHttps.is_in(finding.next.as_ref()?) =>
            {
                ("https-off".to_owned(), "public HTTPS is off".to_owned())
            }
            _ => return None,
        };
        let name = format!("{}/{subject}", finding.rule());
        Some(Cause { name, title })
    });
}

/// Gathers the outages of services whose images one registry does not deliver. Alerts do not use this group: each has to
/// last until its own service is well.
pub(super) fn gather_pulls(desired: &Desired, faults: &mut Faults) {
    group(faults, 2, |finding| {
        let is_pull =
            rule::OUTAGES.contains(&finding.rule()) && Phrase::PullFailed.is_in(&finding.reason);
        let registry = image(desired, finding).filter(|_| is_pull)?.registry();
        Some(Cause {
            name: format!("{}/{registry}", rule::PULLS),
            title: format!("images cannot be pulled from {registry}"),
        })
    });
}

/// Gathers the volumes of a project that lack protection, which is usually set for all of them at once.
pub(super) fn gather_lapses(faults: &mut Faults) {
    group(faults, 2, |finding| {
        let (rule::UNPROTECTED, volume) = split(&finding.name) else {
            return None;
        };
        let (namespace, _) = volume.split_once('/')?;
        Some(Cause {
            name: format!("{}/{namespace}", rule::UNPROTECTED),
            title: format!("several volumes of {namespace} are at risk"),
        })
    });
}

fn image<'a>(desired: &'a Desired, finding: &Finding) -> Option<ImageRef<'a>> {
    let service = desired.services.get(finding.services.first()?)?;
    Some(ImageRef::new(&service.spec.image))
}

fn group(faults: &mut Faults, least: usize, cause_of: impl Fn(&Finding) -> Option<Cause>) {
    let mut groups: BTreeMap<Cause, BTreeMap<String, Vec<&mut Fault>>> = BTreeMap::new();
    for fault in faults.values_mut() {
        if fault.finding.cause.is_none()
            && fault.finding.level.is_wrong()
            && let Some(cause) = cause_of(&fault.finding)
            && let Some(namespace) = fault.namespace.clone()
        {
            groups
                .entry(cause)
                .or_default()
                .entry(namespace)
                .or_default()
                .push(fault);
        }
    }
    groups.retain(|_, namespaces| namespaces.values().flatten().count() >= least);
    let mut added = Vec::new();
    for (Cause { mut name, title }, namespaces) in groups {
        name.truncate(name.floor_char_boundary(MAX_NAME));
        let parts = namespaces.into_iter().filter_map(|(namespace, members)| {
            let mut part = merge(&format!("{name}@{namespace}"), &title, members)?;
            part.namespace = Some(namespace);
            Some(part)
        });
        let mut parts: Vec<Fault> = parts.collect();
        added.extend(merge(&name, &title, parts.iter_mut().collect()));
        added.extend(parts);
    }
    faults.extend(
        added
            .into_iter()
            .map(|fault| (fault.finding.name.clone(), fault)),
    );
}

/// Creates the cause of the members, with the reason and the next step of the worst.
pub(super) fn merge(name: &str, title: &str, members: Vec<&mut Fault>) -> Option<Fault> {
    let worst = members
        .iter()
        .map(|member| &member.finding)
        .min_by_key(|finding| finding.level)?;
    let mut merged = Fault::new(name.to_owned(), worst.level, title.to_owned());
    merged.finding.reason = worst.summary().to_owned();
    merged.finding.set_next_step(worst.next_step());
    merged.after = members.iter().filter_map(|member| member.after).min();
    let mut affected = BTreeSet::new();
    for Fault { finding, .. } in members {
        finding.cause = Some(name.to_owned());
        affected.extend(finding.services.iter().chain(&finding.affects).cloned());
    }
    merged.finding.affects = affected.into_iter().collect();
    Some(merged)
}
