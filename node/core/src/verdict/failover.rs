//! Open risks of projects with standby copies: parts of them that would not go on after the loss of a host.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{Failover, Mode, NodeId, ProjectKey, ServiceKey, Standby, VolumeId};

use super::risks::risk_in;
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::volumes::{copied, copies, fences, setting};
use crate::placement::{NodeView, Reason, Verdict, judge};
use crate::services::places::needed_volumes;

type Member<'a> = (&'a ServiceKey, &'a Service);

/// Why a service would not start on another host, and what to do about it.
type Obstacle = (String, &'static str);

fn fails_over(standby: &Standby) -> bool {
    standby.copies > 0 && standby.failover != Failover::Never
}

pub(super) fn risks(view: &ClusterView) -> Vec<Fault> {
    let project =
        |(key, service): Member<'_>| ProjectKey::of(key, service.spec.policy.project.as_deref());
    let services = || {
        view.desired.services.iter().filter(|(_, service)| {
            !service.is_template()
                && service.jobs.run.is_none()
                && service.spec.mode == Mode::Replicated
        })
    };
    let asking =
        services().filter(|(_, service)| service.spec.policy.standby.values().any(fails_over));
    let mut projects = BTreeMap::from_iter(asking.filter_map(project).map(|key| (key, Vec::new())));
    if projects.is_empty() {
        return Vec::new();
    }
    for member in services() {
        if let Some(members) = project(member).and_then(|key| projects.get_mut(&key)) {
            members.push(member);
        }
    }
    let each = projects.iter().flat_map(|(project, members)| {
        split(view, project, members)
            .into_iter()
            .chain(stranded(view, project, members))
    });
    each.collect()
}

fn homes<'a>(
    view: &'a ClusterView,
    (key, service): Member<'a>,
) -> impl Iterator<Item = NodeId> + 'a {
    needed_volumes(&view.cluster, key, service)
        .filter_map(|volume| Some(view.cluster.atlas().home(&volume)?.0))
}

fn subject(project: &ProjectKey) -> String {
    format!("{}/{}", project.namespace, project.name)
}

fn split(view: &ClusterView, project: &ProjectKey, members: &[Member<'_>]) -> Option<Fault> {
    let automatic = members.iter().filter(|(_, service)| {
        let policy = &service.spec.policy;
        let is_with_others =
            |standby: &Standby| standby.failover == Failover::Auto && !standby.alone;
        service.replicas == 1
            && policy.quorum.is_none()
            && policy.standby.values().any(is_with_others)
    });
    let hosts = BTreeSet::from_iter(automatic.flat_map(|member| homes(view, *member)));
    let ProjectKey { namespace, name } = project;
    (hosts.len() > 1).then(|| {
        risk_in(
            namespace,
            (rule::SPLIT_DATA, &subject(project)),
            format!(
                "the data of {name} is on several hosts, and an automatic failover would take only a part of it back in time"
            ),
            format!(
                "`dunlin volume move {namespace} --node NODE` unites it; 'standby: {{alone: true}}' marks a volume that need not fit the others"
            ),
        )
    })
}

/// The first service that would not start elsewhere after the loss of a host with data of its project.
fn stranded(view: &ClusterView, project: &ProjectKey, members: &[Member<'_>]) -> Option<Fault> {
    let copied = members.iter().flat_map(|(key, service)| {
        needed_volumes(&view.cluster, key, service).filter(|volume| {
            let own = setting(volume, key, &service.spec);
            own.map_or_else(
                || copied::is_copied(&view.cluster, &view.desired, volume),
                |one| fails_over(&one),
            )
        })
    });
    let copied = BTreeSet::from_iter(copied);
    let hosts = BTreeSet::from_iter(members.iter().flat_map(|member| homes(view, *member)));
    // Only its peers know all nodes that could replace a host.
    hosts
        .into_iter()
        .filter(|host| view.is_peer(*host))
        .find_map(|lost| {
            let mut rehearsal = Rehearsal {
                view,
                lost,
                copied: &copied,
                nodes: BTreeMap::new(),
            };
            let mut running = members.iter().filter(|(_, service)| service.running);
            let (key, (why, next)) =
                running.find_map(|member| Some((member.0, rehearsal.place(*member).err()?)))?;
            let title = format!(
                "after a loss of {}, {key} would not start on another host",
                view.name(lost)
            );
            let mut fault = risk_in(
                &project.namespace,
                (rule::NO_FAILOVER, &subject(project)),
                title,
                next.to_owned(),
            );
            fault.finding.reason = why;
            Some(fault)
        })
}

/// Places the services of a project as if a host were lost.
struct Rehearsal<'a> {
    view: &'a ClusterView,
    lost: NodeId,
    copied: &'a BTreeSet<VolumeId>,
    /// The nodes that were tried, with the replicas that they would have got so far.
    nodes: BTreeMap<NodeId, NodeView>,
}

impl Rehearsal<'_> {
    fn place(&mut self, (key, service): Member<'_>) -> Result<(), Obstacle> {
        let (view, lost, spec) = (self.view, self.lost, &service.spec);
        let is_lost = |volume: &VolumeId| {
            view.cluster
                .atlas()
                .home(volume)
                .is_some_and(|(home, _)| home == lost)
        };
        let volumes = Vec::from_iter(needed_volumes(&view.cluster, key, service).filter(is_lost));
        // Such replicas keep copies of each other's data.
        if spec.policy.quorum.is_some()
            || service.replicas > 1 && volumes.iter().any(|one| one.replica().is_some())
        {
            return Ok(());
        }
        self.check_data((key, service), &volumes)?;
        let claims = |node: NodeId| {
            let all = view
                .cluster
                .register(node)
                .into_iter()
                .flat_map(|of| &of.report.claims);
            all.filter(|claim| claim.slot.service == *key).count()
        };
        let others = || {
            view.cluster
                .peers()
                .map(|(node, _)| node)
                .filter(|node| *node != lost)
        };
        let (replicas, has_copies) = (claims(lost), |node: &NodeId| {
            volumes
                .iter()
                .all(|volume| copies::standby_on(&view.cluster, *node, volume).is_some())
        });
        if volumes.is_empty() && (replicas == 0 || others().any(|node| claims(node) > 0)) {
            return Ok(());
        }
        // Without a node that has the copies there is no refusal: the volumes report that themselves.
        let mut refusal = None;
        for node in others().filter(has_copies) {
            match self.try_on(node, (key, service)) {
                Ok(()) => return Ok(()),
                Err(why) => drop(refusal.get_or_insert(format!("on {}: {why}", view.name(node)))),
            }
        }
        refusal.map_or(Ok(()), |why| {
            Err((
                why,
                "`dunlin explain` of the service shows what each node lacks",
            ))
        })
    }

    /// Checks that a service's data on the lost host would be elsewhere, and usable there.
    fn check_data(&self, (key, service): Member<'_>, volumes: &[VolumeId]) -> Result<(), Obstacle> {
        let (view, lost, spec) = (self.view, self.lost, &service.spec);
        if let Some(mount) = spec
            .host_files()
            .next()
            .filter(|_| spec.files_node() == Some(lost))
        {
            return Err((
                format!("it mounts {}, which has no standby copy", mount.source),
                "write 'x-dunlin: {standby: {}}' at the top of the file; a large folder also needs 'x-dunlin: {protect: [PATH]}' in its service",
            ));
        }
        if let Some(volume) = volumes.iter().find(|volume| !self.copied.contains(volume)) {
            let mut wholes = spec.host_volumes();
            let why = match wholes.find(|whole| whole.name == volume.name()) {
                Some(whole) => format!("it mounts {}, which has no standby copy", whole.path),
                None => format!("its volume {volume} has no standby copy"),
            };
            return Err((
                why,
                "write 'x-dunlin: {standby: {}}' at the top of the file, or give that volume 'allow_empty: true' if it is a cache",
            ));
        }
        let is_automatic = |volume: &&VolumeId| {
            setting(volume, key, spec).is_some_and(|one| one.failover == Failover::Auto)
        };
        for volume in volumes.iter().filter(is_automatic) {
            if let Some(user) = fences::unfenced_user(&view.desired, volume) {
                return Err((
                    format!(
                        "no votes keep {user} from writing to {volume}, so the failover waits for a person"
                    ),
                    "a service gets votes with 'failover: auto', and a job by sharing a volume with such a service",
                ));
            }
        }
        Ok(())
    }

    fn try_on(&mut self, node: NodeId, (key, service): Member<'_>) -> Result<(), Box<Reason>> {
        let (cluster, desired) = (&self.view.cluster, &self.view.desired);
        let register = cluster.register(node).ok_or(Box::new(Reason::Gone))?;
        let there = self.nodes.entry(node);
        let there = there.or_insert_with(|| {
            NodeView::of_report(node, &register.report, cluster.health(node), desired)
        });
        // The services that it needs beside it come along.
        let stands = |why: &Reason| !why.is_transient() && !matches!(why, Reason::Affinity(_));
        if let Verdict::Refused(reasons) = judge(&service.spec, key, there)
            && let Some(why) = reasons.into_iter().find(stands)
        {
            return Err(Box::new(why));
        }
        if !service.is_job() {
            there.add_replica(key, &service.spec);
        }
        Ok(())
    }
}
