//! Compares the cluster before and after a change, and names the harm that the change could do by mistake.
//!
//! The daemon proposes only a [`Checked`] change, so the answer is the same through every front.

mod data;
pub mod filters;
pub mod global;
mod labels;
mod networks;
mod routes;
pub(crate) mod rules;
mod secrets;
mod stages;
mod successors;
#[cfg(test)]
mod tests;
mod writers;

use std::cell::LazyCell;
use std::collections::BTreeSet;

use dunlin_state::desired::{
    Command, Desired, Fleet, HistoryEntry, MAX_COMMANDS, Rejection, RemovedService, RolloutChange,
    Service, mounted_items, preview,
};
use dunlin_state::model::{Consent, HeldVolume, ItemKind, Mode, Risk, ServiceKey, ServiceSpec};

pub use self::successors::{co_writers, contemporaries};

/// Services that were removed within this many milliseconds of each other ran side by side. A project's services are
/// removed one after the other.
pub const TOGETHER_MS: u64 = 10 * 60_000;

/// The cluster before a change.
pub trait Before {
    fn desired(&self) -> &Desired;
    /// The active copies that replicas have written to, also on nodes that are away.
    fn data(&self) -> Vec<HeldVolume>;
    fn history(&self, service: &ServiceKey) -> Vec<HistoryEntry>;
    fn removed(&self) -> Vec<RemovedService>;
    /// The members, with the labels that they have in this state.
    fn fleet(&self, _state: &Desired) -> Fleet {
        Fleet::clone(&self.desired().fleet)
    }
    /// The members that have reported their networks, also those that are away.
    fn hosts(&self) -> Vec<filters::Host> {
        Vec::new()
    }
    /// Whether a stopped service has a replica that has not ended yet, or whose node is away.
    fn may_still_run(&self, _service: &ServiceKey) -> bool {
        false
    }
    /// The commands with what the engine adds when it writes them, such as voters.
    fn completed(&self, commands: Vec<Command>) -> Vec<Command> {
        commands
    }
}

/// Commands whose risks are all accepted. Only [`check`] makes one that has any command.
#[derive(Debug, Default)]
pub struct Checked(Vec<Command>);

impl From<Checked> for Vec<Command> {
    fn from(checked: Checked) -> Self {
        checked.0
    }
}

#[derive(Debug, Default)]
pub struct Assessment {
    /// The risks that stop the change.
    pub refused: BTreeSet<Risk>,
    pub warnings: BTreeSet<Risk>,
}

impl Assessment {
    /// Docker's API has no flags, so the labels of a service give consent too.
    pub fn add(
        &mut self,
        risks: impl IntoIterator<Item = Risk>,
        spec: &ServiceSpec,
        consent: &Consent,
    ) {
        for risk in risks {
            let labels = spec.all_labels();
            let label = |name| labels.get(name).map_or("", String::as_str);
            let consent = consent
                .clone()
                .and(label("dunlin.accept"), label("dunlin.share-data") == "true");
            match consent.allows(&risk) {
                true => self.warnings.insert(risk),
                false => self.refused.insert(risk),
            };
        }
    }
}

/// The inner error has the risks that stop the change.
pub fn check(
    cluster: &impl Before,
    commands: Vec<Command>,
    consent: &Consent,
) -> Result<Result<Checked, BTreeSet<Risk>>, Rejection> {
    let refused = assess(cluster, &commands, consent)?.refused;
    Ok(if refused.is_empty() {
        Ok(Checked(commands))
    } else {
        Err(refused)
    })
}

/// Fails if the commands are invalid, since they have no result to compare then.
pub fn assess(
    cluster: &impl Before,
    commands: &[Command],
    consent: &Consent,
) -> Result<Assessment, Rejection> {
    let (before, mut found) = (cluster.desired(), Assessment::default());
    for command in commands {
        rules::check(before, command)?;
    }
    found.add(
        labels::risks(cluster, commands)?
            .into_iter()
            .chain(secrets::risks(before, commands)),
        &ServiceSpec::default(),
        consent,
    );
    let touched = all_touched(before, commands);
    if touched.is_empty() {
        return Ok(found);
    }
    let commands = cluster.completed(commands.to_vec());
    let mut parts = commands.chunks(MAX_COMMANDS);
    let first = preview(before, parts.next().unwrap_or_default())?;
    let after = &parts.try_fold(first, |state, part| preview(&state, part))?;
    // Both take time, and most changes need neither.
    let (stored, removed) = (
        LazyCell::new(|| cluster.data()),
        LazyCell::new(|| cluster.removed()),
    );
    for (key, new) in touched
        .iter()
        .filter_map(|key| after.services.get_key_value(key))
    {
        writers::check_voters(cluster, key, &new.spec)?;
        let change = Change {
            before,
            after,
            key,
            new,
            touched: &touched,
            is_unattended: consent.is_unattended,
        };
        let mut risks = writers::risks(cluster, &change);
        risks.extend(of_traffic_and_stages(cluster, &change));
        risks.extend(routes::added(cluster, &change, || &removed));
        let old = match before.services.get(key) {
            Some(old) => Some((key, &*old.spec)),
            None if new
                .spec
                .policy
                .project
                .as_ref()
                .is_none_or(String::is_empty) =>
            {
                None
            }
            None => change
                .replaced()
                .or_else(|| change.last_removed(cluster, &removed)),
        };
        if let Some(old) = old {
            risks.extend(routes::risks(key, old.1, &new.spec));
            risks.extend(rules::risks(key, old.1, &new.spec));
            if !old.1.volumes.is_empty() || !new.spec.volumes.is_empty() {
                risks.extend(data::risks(&change, old, &stored));
            }
        } else {
            risks.extend(data::beside(&change, || &stored));
            risks.extend(data::overlooked(&change, || &stored));
        }
        found.add(risks, &new.spec, consent);
    }
    Ok(found)
}

/// The risks that do not depend on the service's predecessor.
fn of_traffic_and_stages(cluster: &impl Before, change: &Change<'_>) -> Vec<Risk> {
    let mut risks = Vec::new();
    risks.extend(networks::risk(change));
    risks.extend(stages::risk(change));
    risks.extend(rules::bypassed(change));
    risks.extend(filters::opened(change, &cluster.hosts()));
    risks.extend(routes::outdated(change));
    risks
}

/// The data of a template is in its instances, so those count too.
fn all_touched<'a>(before: &'a Desired, commands: &'a [Command]) -> BTreeSet<&'a ServiceKey> {
    let named = commands.iter().flat_map(|command| touched(before, command));
    named
        .flat_map(|key| {
            before
                .instances_of(key)
                .map(|(instance, _)| instance)
                .chain([key])
        })
        .collect()
}

/// The services that a command can put at risk. A new command needs a decision here.
fn touched<'a>(before: &'a Desired, command: &'a Command) -> Vec<&'a ServiceKey> {
    match command {
        Command::Deploy { service, .. }
        | Command::Scale { service, .. }
        | Command::Hold { service, .. }
        | Command::Release { service }
        | Command::SetRunning {
            service,
            running: true,
        }
        | Command::Rollout {
            service,
            change: RolloutChange::Rollback { .. } | RolloutChange::Undo { .. },
            ..
        } => vec![service],
        Command::PutItem {
            kind: ItemKind::Secret,
            item,
            ..
        } => {
            let users = before.services.iter().filter(|(key, known)| {
                mounted_items(&known.spec, key.namespace(), ItemKind::Secret)
                    .any(|used| used == *item)
            });
            users.map(|(key, _)| key).collect()
        }
        Command::SetRunning { .. }
        | Command::RestartInstance { .. }
        | Command::Rollout { .. }
        | Command::PutItem { .. }
        | Command::Proven { .. }
        | Command::RunsOn { .. }
        | Command::Restores
        | Command::AskRun { .. }
        | Command::CancelRun { .. }
        | Command::RecordRuns { .. }
        | Command::RecordEnds { .. }
        | Command::Remove { .. }
        | Command::RemoveItem { .. }
        | Command::SetAvailability { .. }
        | Command::SetLabels { .. }
        | Command::SetWindows { .. }
        | Command::SetQuota { .. }
        | Command::SetRebalancing(_)
        | Command::Trust(_) => Vec::new(),
    }
}

/// What a change does to one service.
struct Change<'a> {
    before: &'a Desired,
    after: &'a Desired,
    key: &'a ServiceKey,
    new: &'a Service,
    /// All services that the change names.
    touched: &'a BTreeSet<&'a ServiceKey>,
    is_unattended: bool,
}

type Named<'a> = (&'a ServiceKey, &'a ServiceSpec);

impl<'a> Change<'a> {
    fn is_of_project(&self, (key, spec): Named<'_>) -> bool {
        key.namespace() == self.key.namespace()
            && spec.policy.project == self.new.spec.policy.project
    }

    /// Whether this may be the same service under another name.
    fn is_like(&self, other @ (_, spec): Named<'_>) -> bool {
        self.is_of_project(other) && successors::is_same_program(spec, &self.new.spec)
    }

    /// Whether the only replica has failed with an update, and returns to the mounts with which it last worked.
    fn undoes_failure(&self) -> bool {
        self.before.services.get(self.key).is_some_and(|old| {
            let earlier = old
                .rollout
                .previous
                .as_ref()
                .filter(|_| !old.rollout.is_rollback);
            old.replicas == 1
                && old.spec.mode == Mode::Replicated
                && old.rollout.failure().is_some()
                && earlier.is_some_and(|earlier| earlier.spec.volumes == self.new.spec.volumes)
        })
    }

    /// How well an earlier service fits as this one's predecessor.
    fn shared_mounts(&self, spec: &ServiceSpec) -> usize {
        spec.volumes
            .iter()
            .filter(|mount| self.new.spec.volumes.contains(mount))
            .count()
    }

    /// The service that this new one replaces within the change.
    fn replaced(&self) -> Option<Named<'a>> {
        let all = self
            .before
            .services
            .iter()
            .map(|(key, known)| (key, &*known.spec));
        let gone = all.filter(|old| self.is_like(*old) && !self.after.services.contains_key(old.0));
        gone.max_by_key(|(_, spec)| self.shared_mounts(spec))
    }

    /// The workload that stays behind one of this new one's Services, as after a chart has renamed it.
    fn stands_beside(&self) -> Option<Named<'a>> {
        let own = &self.new.spec.traffic.endpoints;
        let mut all = self
            .before
            .services
            .iter()
            .map(|(key, known)| (key, &*known.spec));
        all.find(|old| {
            old.1
                .traffic
                .endpoints
                .keys()
                .any(|name| own.contains_key(name))
                && self.is_like(*old)
        })
    }

    /// The removed service that this new one continues.
    fn last_removed(
        &self,
        cluster: &impl Before,
        removed: &'a [RemovedService],
    ) -> Option<Named<'a>> {
        let fitting = removed.iter().filter(|old| {
            let named = (&old.service, &*old.spec);
            match old.service == *self.key {
                true => self.is_of_project(named),
                false => self.is_like(named) && !self.after.services.contains_key(&old.service),
            }
        });
        let last = contemporaries(cluster, fitting)
            .into_iter()
            .max_by_key(|old| {
                old.at
                    .saturating_add(TOGETHER_MS * u64::from(old.service == *self.key))
            })?;
        Some((&last.service, &last.spec))
    }
}
