//! Finds constraints that no node can meet together.
//!
//! Only constraints on the same key can contradict each other. If one of them lists the values it accepts, each value
//! is tested against all the others. Otherwise the check looks for an upper bound below a lower bound. Two patterns can
//! also contradict each other, but that is not detected.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::{Constraint, ConstraintOp};

/// The first set of constraints that no node can meet together, reduced to as few as show the contradiction.
pub fn contradiction(constraints: &[Constraint]) -> Option<Vec<&Constraint>> {
    let mut by_key: BTreeMap<&str, Vec<&Constraint>> = BTreeMap::new();
    for constraint in constraints {
        by_key.entry(&constraint.key).or_default().push(constraint);
    }
    by_key.into_values().find_map(|group| {
        let pairs = group.iter().enumerate().flat_map(|(index, first)| {
            let later = group.iter().skip(index + 1);
            later.map(move |second| [*first, *second])
        });
        let mut pairs = pairs.filter(|pair| excludes(pair));
        let pair = pairs.next().map(|pair| pair.to_vec());
        pair.or_else(|| excludes(&group).then_some(group))
    })
}

/// Whether no value meets all constraints of `group`, which share one key.
fn excludes(group: &[&Constraint]) -> bool {
    let all = |value: &str| group.iter().all(|c| c.holds(Some(value)));
    let naming = group.iter().find(|c| match c.op {
        ConstraintOp::Equal | ConstraintOp::In => true,
        ConstraintOp::NotEqual
        | ConstraintOp::NotIn
        | ConstraintOp::Matches
        | ConstraintOp::MatchesNot
        | ConstraintOp::Less
        | ConstraintOp::AtMost
        | ConstraintOp::Greater
        | ConstraintOp::AtLeast => false,
    });
    if let Some(naming) = naming {
        return !naming.values().any(all);
    }
    let lower = group.iter().filter_map(|c| bound(c, true));
    lower.into_iter().any(|(low, low_open)| {
        let mut upper = group.iter().filter_map(|c| bound(c, false));
        upper.any(
            |(high, high_open)| match low.order(&low.value, &high.value) {
                Some(Ordering::Greater) => true,
                Some(Ordering::Equal) => low_open || high_open,
                Some(Ordering::Less) | None => false,
            },
        )
    })
}

/// The constraint as a lower or upper bound, and whether the bound is exclusive.
fn bound<'a>(constraint: &&'a Constraint, lower: bool) -> Option<(&'a Constraint, bool)> {
    match (constraint.op, lower) {
        (ConstraintOp::Greater, true) | (ConstraintOp::Less, false) => Some((constraint, true)),
        (ConstraintOp::AtLeast, true) | (ConstraintOp::AtMost, false) => Some((constraint, false)),
        _ => None,
    }
}
