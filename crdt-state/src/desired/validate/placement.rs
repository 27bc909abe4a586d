//! Validates placement constraints and preferences.

use std::collections::{BTreeMap, BTreeSet};

use super::{SpecFault, check_list, check_text};
use crate::model::{
    BackupPolicy, Constraint, Failover, NodeId, Placement, Policy, Preference, Preferred,
    ScoreWeights, SpreadRule, Standby, TagRange,
};
use crate::timetable::Timetable;

pub(super) fn check_placement(placement: &Placement) -> Result<(), SpecFault> {
    check_list("constraints", placement.constraints.len())?;
    check_list("anti-affinities", placement.anti_affinity.len())?;
    check_list("affinities", placement.affinity.len())?;
    check_list("preferences", placement.preferences.len())?;
    check_list("spreads", placement.spread.len())?;
    placement.needs().try_for_each(check_constraint)?;
    for preference in &placement.preferences {
        let most = Preference::MAX_WEIGHT;
        if preference.weight == 0 || !(-most..=most).contains(&preference.weight) {
            return Err(SpecFault::BadPreference(preference.weight));
        }
        match &preference.of {
            Preferred::Service(_) => {}
            Preferred::Constraint(constraint) => check_constraint(constraint)?,
        }
    }
    for rule in &placement.spread {
        check_key(&rule.key)?;
        if rule.weight == 0 || rule.weight > SpreadRule::MAX_WEIGHT {
            return Err(SpecFault::BadWeight("a spread", rule.weight));
        }
        if rule.max_skew == Some(0) {
            return Err(SpecFault::Zero("the skew of a spread"));
        }
    }
    let weights = placement.weights.all();
    if let Some(bad) = weights
        .iter()
        .chain(&placement.weights.network)
        .find(|w| **w > ScoreWeights::MAX_WEIGHT)
    {
        return Err(SpecFault::BadWeight("a resource", *bad));
    }
    if weights.iter().all(|w| *w == 0) {
        return Err(SpecFault::Zero("one weight of the score"));
    }
    if placement.max_per_node == Some(0) {
        return Err(SpecFault::Zero("the number of replicas per node"));
    }
    Ok(())
}

pub(super) fn check_policy(policy: &Policy, is_job: bool) -> Result<(), SpecFault> {
    let most = Policy::MAX_PRIORITY;
    if !(-most..=most).contains(&policy.priority) {
        return Err(SpecFault::BadPriority(policy.priority));
    }
    let voters: BTreeSet<&NodeId> = policy.voters.iter().collect();
    let count = policy.voters.len();
    if count > Policy::MAX_VOTERS || count.is_multiple_of(2) && count > 0 || voters.len() < count {
        return Err(SpecFault::BadVoters(count));
    }
    if policy
        .follow_ms
        .is_some_and(|ms| !Policy::FOLLOW_MS.contains(&ms))
    {
        return Err(SpecFault::BadFollow);
    }
    if let Some(range) = &policy.follow_tag {
        TagRange::new(range).map_err(SpecFault::BadTagRange)?;
    }
    if let Some(window) = &policy.update_window {
        crate::windows::check(std::slice::from_ref(window))
            .map_err(|fault| SpecFault::BadWindow(fault.to_string()))?;
    }
    check_backups(&policy.backups)?;
    if policy
        .max_pause_ms
        .is_some_and(|ms| !Policy::PAUSE_MS.contains(&ms))
    {
        return Err(SpecFault::BadPause);
    }
    for standby in policy.standby.values() {
        let is_good =
            standby.copies <= Standby::MAX_COPIES && Standby::EVERY_MS.contains(&standby.every_ms);
        if !is_good {
            return Err(SpecFault::BadStandby);
        }
        let is_to_choose = policy.chooses_voters && count == 0;
        let needs_voters = standby.failover == Failover::Auto && !is_job;
        if needs_voters && count < Standby::LEAST_VOTERS && !is_to_choose {
            return Err(SpecFault::FewVoters);
        }
    }
    match policy.stop_isolated_after_ms {
        Some(ms) if ms > Policy::MAX_ISOLATED_MS => Err(SpecFault::BadIsolation(ms)),
        Some(_) | None => Ok(()),
    }
}

fn check_backups(backups: &BTreeMap<String, BackupPolicy>) -> Result<(), SpecFault> {
    if backups.len() > BackupPolicy::MAX {
        return Err(SpecFault::TooLong {
            what: "the list of volumes with backups".to_owned(),
            len: backups.len(),
            max: BackupPolicy::MAX,
        });
    }
    for policy in backups.values() {
        Timetable::of(&policy.schedule)?;
        policy
            .verify
            .schedule
            .as_ref()
            .map(Timetable::of)
            .transpose()?;
        let commands = [&policy.before, &policy.after, &policy.verify.command];
        for argument in commands.into_iter().flatten() {
            super::check_no_nul("a command argument of a backup", argument)?;
        }
    }
    Ok(())
}

fn check_constraint(constraint: &Constraint) -> Result<(), SpecFault> {
    check_key(constraint.key())?;
    check_text("the value of a constraint", constraint.value())?;
    match constraint.fault() {
        Some((fault, fix)) => Err(SpecFault::BadConstraint { fault, fix }),
        None => Ok(()),
    }
}

fn check_key(key: &str) -> Result<(), SpecFault> {
    if !Constraint::is_known_key(key) {
        return Err(SpecFault::BadConstraintKey(key.chars().take(80).collect()));
    }
    check_text("a constraint", key)
}
