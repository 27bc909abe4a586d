//! The filters and sums with which `nodes` and `status` show a fleet.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use dunlin_api::Exit;
use dunlin_api::{Node, NodeFilter, NodeGroup};
use dunlin_state::model::{
    ClusterStatus, Finding, Level, ServiceKey, instance_namespace, template_namespace,
};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

#[derive(Debug, Args)]
pub struct Selection {
    /// Only nodes with site=NAME, version=VERSION, state=alive, state=down or label=KEY[=VALUE]; all filters must hold
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<NodeFilter>,
    /// One row for each site, or for each version of Dunlin
    #[arg(long, conflicts_with = "quiet")]
    pub by: Option<Grouping>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    Site,
    Version,
}

impl Selection {
    /// The row of a site counts all of its nodes, if one of them passes the filters.
    pub(super) fn apply(&self, nodes: &mut Vec<Node>) {
        let passes = |node: &Node| self.filter.iter().all(|filter| filter.admits(node));
        let sites = BTreeSet::from_iter(
            nodes
                .iter()
                .filter(|node| self.by == Some(Grouping::Site) && passes(node))
                .map(|node| node.site().to_owned()),
        );
        nodes.retain(|node| passes(node) || sites.contains(node.site()));
    }
}

pub(super) fn sum_up(nodes: &[Node], by: Grouping, context: &mut Context) -> Result<Exit, Failure> {
    let (groups, first, other) = match by {
        Grouping::Site => (NodeGroup::of(nodes, Node::site), "SITE", "VERSIONS"),
        Grouping::Version => (
            NodeGroup::of(nodes, |node| &node.version),
            "VERSION",
            "SITES",
        ),
    };
    if context.json {
        context.out.json(&groups)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new([first, "UP", "REPLICAS", other, "LAST SEEN"]);
    for group in groups {
        table.row([
            Cell::from(if group.name.is_empty() {
                "-"
            } else {
                &group.name
            }),
            Cell::toned(
                format!("{}/{}", group.up, group.nodes),
                if group.up == group.nodes {
                    Tone::Good
                } else {
                    Tone::Bad
                },
            ),
            Cell::from(group.replicas.to_string()),
            Cell::from(if by == Grouping::Site {
                Vec::from_iter(group.versions).join(",")
            } else {
                group.sites.len().to_string()
            }),
            Cell::from(
                group
                    .last_seen
                    .map(dunlin_state::windows::in_words)
                    .unwrap_or_default(),
            ),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

/// Keeps the instances at one site, and at its nodes. Without a site, a template stands for those of its instances that need no attention.
pub(super) fn narrow(
    status: &mut ClusterStatus,
    site: Option<(&str, &[Node])>,
    keeps_all: bool,
) -> Result<(), Failure> {
    let Some((site, nodes)) = site else {
        let listed = BTreeSet::from_iter(
            status
                .services
                .iter()
                .map(|verdict| verdict.service.clone()),
        );
        status.services.retain(|verdict| {
            keeps_all
                || !verdict.service.is_instance()
                || verdict.level < Level::Unknown
                || !listed.contains(&verdict.service.template())
        });
        return Ok(());
    };
    let hosts = nodes
        .iter()
        .filter(|node| node.site().eq_ignore_ascii_case(site));
    let places = Vec::from_iter(
        hosts
            .map(|node| node.name.clone())
            .chain([site.to_ascii_lowercase()]),
    );
    let is_own = |namespace: &str| {
        places
            .iter()
            .any(|place| namespace == instance_namespace(template_namespace(namespace), place))
    };
    let is_there = |key: &ServiceKey| is_own(key.namespace());
    status.services.retain(|verdict| is_there(&verdict.service));
    let worst = status.services.iter().map(|verdict| verdict.level).min();
    status.level = worst.ok_or_else(|| {
        Failure::usage(format!(
            "site '{site}' has no instances; `dunlin nodes --by site` lists the sites"
        ))
    })?;
    // The alert of a user's rule names its replica, and changes no service's verdict.
    let is_of_rule = |incident: &Finding| {
        incident.rule().starts_with("rule.") && incident.name.split('/').any(is_own)
    };
    status.incidents.retain(|incident| {
        is_of_rule(incident) || status.level == Level::Unknown && incident.rule() == "sites-lost"
    });
    let levels = status.incidents.iter().map(|incident| incident.level);
    status.level = levels.fold(status.level, Level::min);
    status.incidents.extend(
        status
            .services
            .iter()
            .flat_map(|verdict| &verdict.findings)
            .filter(|finding| finding.level.is_wrong())
            .cloned(),
    );
    status
        .risks
        .retain(|risk| risk.services.iter().chain(&risk.affects).any(is_there));
    Ok(())
}
