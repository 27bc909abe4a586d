//! Takes over the engines' volumes that services of earlier releases mount. The data stays where it is, so their
//! replicas go on running.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::adoption::{Adoption, is_adopted, may_run};
use dunlin_core::data::{active_on, history, node_name, remove};
use dunlin_core::engine::Engine;
use dunlin_core::io::VolumeEvent;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::desired::Command;
use dunlin_state::model::{DockerRecord, Mode, NodeId};
use dunlin_swarm::{Migration, conflict};
use tokio::time::{Instant, sleep};

use crate::Docker;

const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A volume with a driver is never taken over, so a failed attempt is repeated seldom.
const RETRY: Duration = Duration::from_secs(600);

pub async fn run(front: &Docker) {
    let mut failed = BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let Ok(all) = due(front).await else { continue };
        failed.retain(|known, _| {
            all.iter()
                .any(|one| *known == (one.service.key.clone(), one.volume.clone()))
        });
        for one in all {
            let name = (one.service.key.clone(), one.volume.clone());
            if failed
                .get(&name)
                .is_some_and(|at: &Instant| at.elapsed() < RETRY)
            {
                continue;
            }
            if let Err(Failure(why)) = migrate(front, one).await
                && failed.insert(name.clone(), Instant::now()).is_none()
            {
                front.services.record(true, format!("{} keeps Docker's volume {}, which Dunlin neither moves nor backs up: {why}", name.0, name.1.name()));
            }
        }
    }
}

/// Also drops the records that this node had for the old mounts, which never had a directory.
async fn due(front: &Docker) -> Answer<Vec<Migration>> {
    let handle = &front.services.engine;
    let (unused, is_due) = handle
        .ask(|engine| {
            let own = engine
                .register(engine.me().node)
                .into_iter()
                .flat_map(|own| &own.report.volumes)
                .map(|held| &held.volume);
            let unused = own.filter(|volume| {
                volume.name().starts_with(DockerRecord::OF_ENGINE) && is_replaced(engine, volume)
            });
            let mut records = engine
                .desired()
                .services
                .values()
                .filter_map(|known| known.spec.policy.docker.as_ref());
            let is_due = records.any(|record| !record.engine_volumes.is_empty())
                && matches!(&*dunlin_base::nodes::own_role(engine), "admin" | "operator");
            (Vec::from_iter(unused.cloned()), is_due)
        })
        .await?;
    unused
        .into_iter()
        .try_for_each(|volume| handle.volume(VolumeEvent::Dropped(volume)))?;
    Ok(if is_due {
        front.look(&caller()).await?.migrations()
    } else {
        Vec::new()
    })
}

fn is_replaced(engine: &Engine, old: &dunlin_state::model::VolumeId) -> bool {
    let name = old.name().trim_start_matches(DockerRecord::OF_ENGINE);
    remove::users(engine, old).is_empty()
        && engine.volume_users(old).is_empty()
        && engine
            .volumes()
            .iter()
            .any(|copy| copy.held.volume.name() == name)
}

fn caller() -> Caller {
    Caller::local("upgrade".to_owned())
}

/// The nodes whose copies the service uses; `None` while the cluster is not ready for the step.
fn sources(engine: &Engine, one: &Migration) -> Answer<Option<BTreeSet<NodeId>>> {
    let Migration {
        service,
        volume,
        holders,
        spec,
    } = one;
    let is_unchanged = engine
        .desired()
        .services
        .get(&service.key)
        .is_some_and(|now| now.spec == service.service.spec);
    // A node that is cut off could overwrite a deploy that it has not seen.
    let has_majority = 2 * engine.reachable().count()
        > engine
            .observed()
            .filter(|one| {
                engine.health(one.node) != NodeHealth::Left
                    && !dunlin_base::views::is_removed(engine, one.node)
            })
            .count();
    let running = engine.observed().filter(|register| {
        register
            .report
            .claims
            .iter()
            .any(|claim| claim.slot.service == service.key)
    });
    let mut nodes: BTreeSet<_> = running.map(|register| register.node).collect();
    if nodes.is_empty() || spec.mode == Mode::Global {
        nodes.extend(
            holders
                .iter()
                .filter(|node| may_run(engine, (&service.key, spec), **node)),
        );
    }
    let is_able = |node: &NodeId| {
        engine.health(*node) == NodeHealth::Alive && engine.register(*node).is_some()
    };
    if !is_unchanged || !has_majority || nodes.is_empty() || !nodes.iter().all(is_able) {
        return Ok(None);
    }
    let takes_any = holders.len() > 1
        && spec
            .all_labels()
            .get("dunlin.share-data")
            .is_some_and(|value| value == "true");
    if spec.mode != Mode::Global && (nodes.len() > 1 || takes_any) {
        return Err(conflict("it may use the copy of any node; name one in a constraint").into());
    }
    if history::active(engine, volume).is_some()
        && !nodes.iter().any(|node| {
            is_adopted(engine, volume, *node) && active_on(engine, *node).contains(volume)
        })
    {
        return Err(conflict(format!("the cluster has other data under that name; export it if you need it, and run `dunlin volume rm {volume}`")).into());
    }
    Ok(Some(nodes))
}

async fn migrate(front: &Docker, one: Migration) -> Answer<()> {
    let (context, one) = (&front.services, std::sync::Arc::new(one));
    let orders = async || {
        let one = one.clone();
        context
            .engine
            .ask(move |engine| {
                let order = |node| Adoption {
                    written: 0,
                    volume: one.volume.clone(),
                    node,
                    node_name: node_name(engine, node),
                };
                Answer::Ok(Vec::from_iter(
                    sources(engine, &one)?.into_iter().flatten().map(order),
                ))
            })
            .await?
    };
    let planned = orders().await?;
    for order in &planned {
        dunlin_data::adoption::perform(&context.data, &caller(), order).await?;
    }
    // A revision does not cover all that a user may have changed meanwhile.
    if planned.is_empty() || orders().await? != planned {
        return Ok(());
    }
    let service = one.service.key.clone();
    let assumed = Assumed {
        revisions: [(service.clone(), Some(one.service.service.revision.clone()))].into(),
        ..Assumed::default()
    };
    let commands = vec![
        Command::RunsOn {
            service: service.clone(),
        },
        Command::Deploy {
            service,
            spec: Box::new(one.spec.clone()),
            replicas: None,
        },
    ];
    context
        .engine
        .propose_on(&caller().accepting("", true), commands, assumed)
        .await?;
    Ok(())
}
