//! Compares the cluster before and after a change, and names the harm that the change could do by mistake.
//!
//! The daemon proposes only a [`Checked`] change, so the answer is the same through every front.

mod closed;
mod data;
pub mod filters;
pub mod global;
mod labels;
mod networks;
mod passwords;
mod ports;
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
use dunlin_state::model::{
    Consent, HeldVolume, ItemKind, Mode, Risk, RiskKind, ServiceKey, ServiceSpec,
};

pub use self::successors::{co_writers, contemporaries};

/// Services that were removed within this many milliseconds of each other ran side by side. A project's services are
/// removed one after the other.
pub const TOGETHER_MS: u64 = 10 * 60_000;

/// The risks that a rollback accepts by itself: a user who goes back expects to lose the ports, routes, values and files
/// that came later. A rollback makes no backup, so it does not miss the one before an update either.
pub const OF_ROLLBACKS: &str =
    "closed-route,empty-variable,dropped-file,unenforced,fewer-copies:backup_before_update";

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
    pub accepted: BTreeSet<Risk>,
    /// Facts about the change that harm nothing, and that the user may still want to know.
    pub notes: BTreeSet<String>,
}

impl Assessment {
    /// Adds risks of the service that has this specification, whose labels may accept them.
    pub fn add(
        &mut self,
        risks: impl IntoIterator<Item = Risk>,
        spec: &ServiceSpec,
        consent: &Consent,
    ) {
        let consent = LazyCell::new(|| consent.clone().and_labels(spec));
        for risk in risks {
            if consent.allows(&risk) {
                self.accepted.insert(risk);
            } else {
                self.refused.insert(risk);
            }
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
    let mut consent = consent.clone();
    if commands.iter().any(goes_back) {
        consent = consent.and(OF_ROLLBACKS, false);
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
        if let Some(old) = change.predecessor(cluster, || &removed) {
            let mut compared = compare(&change, old, || &stored);
            if let Some(working) = change.before_failure() {
                forgive(&mut compared, &compare(&change, (key, working), || &stored));
            }
            risks.extend(compared.risks);
            found.notes.extend(compared.notes);
        } else {
            risks.extend(rules::bypassed(&change, None));
            risks.extend(data::beside(&change, || &stored));
            risks.extend(data::overlooked(&change, || &stored));
        }
        found.add(risks, &new.spec, &consent);
    }
    Ok(found)
}

fn goes_back(command: &Command) -> bool {
    matches!(
        command,
        Command::Hold { .. }
            | Command::Rollout {
                change: RolloutChange::Rollback { .. } | RolloutChange::Undo { .. },
                ..
            }
    )
}

/// What the comparison of a service with an earlier specification shows.
#[derive(Default)]
struct Comparison {
    risks: Vec<Risk>,
    notes: Vec<String>,
}

fn compare<'a>(
    change: &Change<'_>,
    old: Named<'_>,
    stored: impl Fn() -> &'a [HeldVolume],
) -> Comparison {
    let key = change.key;
    let new = &*change.new.spec;
    let mut found = Comparison::default();
    if !old.1.volumes.is_empty() || !new.volumes.is_empty() {
        found = data::compare(change, old, stored());
    }
    if old.0 != key {
        found
            .risks
            .extend(data::of_former_name(change, old, stored()));
    }
    found.risks.extend(routes::risks(key, old.1, new));
    found.risks.extend(rules::risks(key, old.1, new));
    found.risks.extend(rules::bypassed(change, Some(old.1)));
    found.risks.extend(ports::risks(key, old.1, new));
    found.risks.extend(closed::risk(change, old));
    found.risks.extend(passwords::risks(change, old, stored));
    found
}

/// What only a failed update has brought was never in use, so taking it back needs no consent. A port or route that it
/// has protected stays protected.
fn forgive(failed: &mut Comparison, working: &Comparison) {
    failed.risks.retain(|risk| {
        let is_same = |other: &Risk| other.kind == risk.kind && other.subject == risk.subject;
        matches!(risk.kind, RiskKind::OpenRoute | RiskKind::OtherData)
            || working.risks.iter().any(is_same)
    });
}

/// The risks that do not depend on the service's predecessor.
fn of_traffic_and_stages(cluster: &impl Before, change: &Change<'_>) -> Vec<Risk> {
    let mut risks = Vec::new();
    risks.extend(networks::risk(change));
    risks.extend(stages::risk(change));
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
        | Command::PartOf(_)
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

    /// The service's present specification, or that of the service which it replaces or continues.
    fn predecessor(
        &self,
        cluster: &impl Before,
        removed: impl Fn() -> &'a [RemovedService],
    ) -> Option<Named<'a>> {
        if let Some(old) = self.before.services.get(self.key) {
            return Some((self.key, &old.spec));
        }
        let project = self.new.spec.policy.project.as_ref();
        project.filter(|name| !name.is_empty())?;
        self.replaced()
            .or_else(|| self.last_removed(cluster, removed()))
    }

    /// The version that last worked, if the present one has failed in its update.
    fn before_failure(&self) -> Option<&'a ServiceSpec> {
        let rollout = &self.before.services.get(self.key)?.rollout;
        let has_failed = !rollout.is_rollback && rollout.failure().is_some();
        let earlier = rollout.previous.as_ref().filter(|_| has_failed)?;
        Some(&earlier.spec)
    }

    /// Whether the only replica has failed with an update, and returns to the mounts with which it last worked.
    fn undoes_failure(&self) -> bool {
        let old = self.before.services.get(self.key);
        old.is_some_and(|old| old.replicas == 1 && old.spec.mode == Mode::Replicated)
            && self
                .before_failure()
                .is_some_and(|earlier| earlier.volumes == self.new.spec.volumes)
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
