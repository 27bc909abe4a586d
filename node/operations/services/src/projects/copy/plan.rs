//! Decides which volumes a copy replaces, and refuses one that could not end well.

use dunlin_api::{CopiedVolume, DataCopyReport, ErrorBody, ErrorCode, Verb};
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::data::node_name;
use dunlin_core::data::project::{self, Pairing, ProjectData};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_data::project::{Manifest, Reading, Target, find, find_filled};
use dunlin_state::model::{ContentId, ProjectKey};

use super::passwords;
use crate::Services;
use crate::projects::with_data;

pub(super) enum Source {
    Project(ProjectKey),
    Archive(Manifest),
}

pub(super) struct Plan {
    pub(super) from: ProjectKey,
    pub(super) to: ProjectKey,
    pub(super) targets: Vec<Target>,
    pub(super) report: DataCopyReport,
}

impl Plan {
    pub(super) async fn make(
        context: &Services,
        caller: &Caller,
        to: ProjectKey,
        source: Source,
    ) -> Answer<Self> {
        let is_archive = matches!(source, Source::Archive(_));
        let planned = context.engine.ask(|engine| Self::of(engine, source, to));
        let mut plan = planned.await??;
        plan.report.services = with_data::services(context, &plan.to, true).await?;
        if !plan.report.services.is_empty() {
            caller.to(Verb::Scale).may_write(&plan.to.namespace)?;
        }
        if !is_archive || plan.from != plan.to {
            let from = (!is_archive).then_some(&plan.from);
            plan.report.passwords = passwords::other(context, from, &plan.targets).await?;
        }
        Ok(plan)
    }

    fn of(engine: &Engine, source: Source, to: ProjectKey) -> Answer<Self> {
        let is_archive = matches!(source, Source::Archive(_));
        let (from, theirs) = match source {
            Source::Project(from) => {
                let found = find_filled(engine, &from)?;
                (from, found)
            }
            Source::Archive(manifest) => {
                let found = ProjectData {
                    parts: manifest.volumes,
                    ..ProjectData::default()
                };
                (manifest.project, found)
            }
        };
        let own = find(engine, &to)?;
        let homes = own.parts.iter().map(|part| part.volume.clone()).collect();
        let homes = project::homes(engine, &homes);
        let pairing = Pairing::of(theirs.parts, own.parts);
        let mut left_out: Vec<String> = theirs.left_out.union(&own.left_out).cloned().collect();
        left_out.extend(pairing.uncopied.iter().map(|part| {
            format!(
                "{} is not copied, since {to} has no such volume",
                part.volume
            )
        }));
        left_out.extend(pairing.unchanged.iter().map(|part| {
            format!(
                "{} keeps its data, since {from} has none for it",
                part.volume
            )
        }));
        let mut targets = Vec::new();
        for pair in pairing.pairs {
            let volume = &pair.to.volume;
            let node = homes.get(volume).copied().unwrap_or(engine.me().node);
            if from != to && project::is_used_by(engine, volume, node, &from) {
                left_out.push(format!("{volume} keeps its data, since {from} uses it too"));
            } else {
                targets.push(Target { pair, node });
            }
        }
        if targets.is_empty() {
            let text = format!(
                "no volume of {to} can get data of {from}: {}",
                left_out.join("; ")
            );
            return Err(Failure::new(ErrorCode::Refused, text));
        }
        check(engine, &to, &targets)?;
        if !is_archive {
            let parts = targets.iter().map(|one| one.pair.from.clone());
            Reading::check(engine, parts.collect())?;
        }
        Ok(Self {
            report: report(engine, &targets, left_out),
            from,
            to,
            targets,
        })
    }
}

fn report(engine: &Engine, targets: &[Target], left_out: Vec<String>) -> DataCopyReport {
    let volumes = targets.iter().map(|one| CopiedVolume {
        from: one.pair.from.volume.clone(),
        to: one.volume().clone(),
        node_name: node_name(engine, one.node),
        replaces: one.line().is_some(),
    });
    let volumes: Vec<_> = volumes.collect();
    let pairs = volumes.iter().map(|one| format!("{} {}", one.from, one.to));
    let pairs: Vec<String> = pairs.collect();
    DataCopyReport {
        basis: ContentId::of(pairs.join(" ").as_bytes()).to_string(),
        volumes,
        left_out,
        ..DataCopyReport::default()
    }
}

/// Fails if these volumes could not take new data once their project is stopped.
pub(super) fn check(engine: &Engine, project: &ProjectKey, targets: &[Target]) -> Answer<()> {
    if let Some(title) = project::open_replacement(engine, &project.namespace) {
        let text = format!("{title} has not ended; nothing was changed");
        let hint = "try again when `dunlin status` no longer lists it";
        return Err(Failure(
            ErrorBody::new(ErrorCode::Busy, text).with_hint(hint),
        ));
    }
    for target in targets {
        let volume = target.volume();
        if engine.health(target.node) != NodeHealth::Alive {
            let name = node_name(engine, target.node);
            let text = format!("{volume} is on {name}, which does not answer; nothing was changed");
            return Err(Failure::new(ErrorCode::PeerUnreachable, text));
        }
        let services = &engine.desired().services;
        let mut users = project::running_users(engine, volume).into_iter();
        let other = users.find(|key| {
            services
                .get(key)
                .is_some_and(|own| !project.has(key, &own.spec))
        });
        if let Some(other) = other {
            let text =
                format!("{other} of another project also uses {volume}; nothing was changed");
            let hint = format!("stop it first: `dunlin stop {other}`");
            return Err(Failure(
                ErrorBody::new(ErrorCode::Refused, text).with_hint(hint),
            ));
        }
    }
    Ok(())
}
