//! Withdraws the rules that earlier releases have stored in firewalld.

use std::net::Ipv4Addr;

use super::{Step, Zones, change, to_services};

impl Zones {
    /// Removes the rule for containers from the zones of neighbours.
    pub(in crate::commands::doctor) fn close(&self, first: Ipv4Addr) -> Vec<Step> {
        let rule = to_services(first);
        let wide = self
            .0
            .iter()
            .filter(|zone| !zone.has_only_bridges() && zone.rich_rules.contains(&rule));
        wide.flat_map(|zone| change(Some(&zone.name), &format!("--remove-rich-rule={rule}")))
            .collect()
    }
}
