//! The nodes of a fleet, summed up by site and by version.

use dunlin_api::{Node, NodeFilter, NodeGroup};
use maud::{Html, html};

use super::Nodes;
use crate::parts::command;
use crate::words;

/// Rows of a table. The filter finds the rest.
pub(super) const MAX_ROWS: usize = 100;

impl Nodes {
    fn admits(&self, node: &Node) -> bool {
        self.filter
            .split_whitespace()
            .all(|word| match word.parse::<NodeFilter>() {
                Ok(filter) => filter.admits(node),
                Err(_plain_word) => node.name.contains(word) || node.site().contains(word),
            })
    }

    pub(super) fn shown(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| self.admits(node))
    }

    pub(super) fn sites(&self) -> Html {
        let (mut sites, versions) = (
            NodeGroup::of(&self.nodes, Node::site),
            NodeGroup::of(&self.nodes, |node| &node.version),
        );
        sites.retain(|site| !site.name.is_empty());
        let (all, up) = (sites.len(), sites.iter().filter(|site| site.up > 0).count());
        let shown = std::collections::BTreeSet::from_iter(self.shown().map(Node::site));
        sites.retain(|site| shown.contains(site.name.as_str()));
        html! {
            @if all > 2 || self.nodes.len() > MAX_ROWS {
                section aria-labelledby="sites" {
                    div.bar {
                        h2 #sites { "Sites" }
                        p {
                            (up) " of " (all) " answer."
                            @for version in &versions { " Dunlin " (version.name) " is on " (words::count(version.nodes, "node")) "." }
                        }
                        form role="search" {
                            input type="search" name="q" value=(self.filter) aria-label="Filter sites and nodes" placeholder="Name, state=down";
                        }
                    }
                    table.list {
                        thead { tr { th scope="col" { "Site" } th scope="col" { "Nodes" } th scope="col" { "Replicas" } th scope="col" { "Version" } } }
                        tbody {
                            @for site in sites.iter().take(MAX_ROWS) {
                                tr {
                                    th scope="row" { (site.name) }
                                    td { @if site.up == 0 { strong { "does not answer" } } @else { (site.up) " of " (site.nodes) " up" } }
                                    td { (site.replicas) }
                                    td { (Vec::from_iter(site.versions.iter().map(String::as_str)).join(", ")) }
                                }
                            }
                        }
                    }
                    p.note.soft { "The tables show up to " (MAX_ROWS) " rows; " (command("dunlin nodes --by site")) " lists all sites." }
                }
            }
        }
    }
}
