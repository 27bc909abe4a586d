//! Tells whether a change of rules forbids a call that was allowed.

use super::{CallerRule, Destination, EgressRule, RuleList, ServiceRules, matches_name};

impl ServiceRules {
    /// Whether these rules drop a call that the earlier ones pass. In doubt they do: a rule counts as kept only if a
    /// single new rule covers it.
    pub fn tighten(&self, earlier: &Self) -> bool {
        let own = self.service.namespace();
        let anybody = Vec::from_iter("*/*".parse::<CallerRule>());
        let anywhere = Vec::from_iter(
            ["0.0.0.0/0", "::/0"]
                .map(str::parse::<EgressRule>)
                .into_iter()
                .flatten(),
        );
        let of_callers = |wide: &CallerRule, narrow: &CallerRule| wide.covers(narrow, own);
        narrows(&self.callers, &earlier.callers, &anybody, of_callers)
            || narrows(&self.egress, &earlier.egress, &anywhere, EgressRule::covers)
    }
}

/// A call passes all lists, so a new list changes nothing if it covers one of the earlier lists.
fn narrows<T>(
    lists: &[RuleList<T>],
    earlier: &[RuleList<T>],
    everything: &[T],
    covers: impl Fn(&T, &T) -> bool,
) -> bool {
    lists.iter().any(|list| {
        let is_kept = |rule: &T| list.rules.iter().any(|wide| covers(wide, rule));
        let mut bounds = earlier.iter().map(|old| &old.rules[..]).chain([everything]);
        !bounds.any(|rules| rules.iter().all(is_kept))
    })
}

impl CallerRule {
    fn covers(&self, other: &Self, own: &str) -> bool {
        let namespace = other.namespace.as_deref().unwrap_or(own);
        (self.namespace == other.namespace || self.reaches_into(own, namespace))
            && (self.name.is_none() || self.name == other.name)
            && (self.labels.iter()).all(|(key, value)| other.labels.get(key) == Some(value))
            && self.ports.common(other.ports) == Some(other.ports)
    }
}

impl EgressRule {
    fn covers(&self, other: &Self) -> bool {
        let has_place = match (&self.to, &other.to) {
            (Destination::Range(wide), Destination::Range(narrow)) => {
                wide.prefix() <= narrow.prefix() && wide.contains(narrow.address())
            }
            (Destination::Name(wide), Destination::Name(narrow)) => matches_name(wide, narrow),
            (Destination::Public, Destination::Range(range)) => {
                !Destination::not_public().any(|closed| closed.overlaps(range))
            }
            (wide, narrow) => wide == narrow,
        };
        has_place && self.ports.common(other.ports) == Some(other.ports)
    }
}
