//! Asks the nodes about mounted paths, for deploys, rollbacks, restarts and backups.

use std::collections::BTreeSet;

use dunlin_api::{Coverage, ErrorBody, ErrorCode, Snapshot, Volume, op};
use dunlin_base::handle::risks;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::risks::Assessment;
use dunlin_core::verdict::rule;
use dunlin_data::operations::volumes;
use dunlin_data::paths;
use dunlin_deploy::{Edits, PathAnswers};
use dunlin_state::model::{
    DataOperation, FolderRollback, HostVolume, PathComparison, PathOffer, Risk, RiskKind,
    ServiceKey, ServiceSpec, VolumeId,
};
use dunlin_storage::VolumeRoot;

use crate::{Services, snapshot};

pub async fn coverage(context: &Services, call: Call<op::Coverage>) -> Answer<Coverage> {
    let (caller, query) = (call.caller, call.query);
    let mut saved = BTreeSet::new();
    if matches!(
        query.operation,
        DataOperation::Restore | DataOperation::Verify
    ) {
        saved = dunlin_data::operations::backups::saved_volumes(&context.data).await?;
        saved.retain(|volume| caller.sees(volume.namespace()));
    }
    let mut snapshot = snapshot::take(context, &caller, None).await?;
    if query.operation == DataOperation::Promote {
        let copied = |engine: &Engine| volumes::only_copied(engine, &volumes::all(engine));
        let copied = context.engine.ask(copied).await?.into_iter();
        let seen =
            copied.filter(|one| !one.standbys.is_empty() && caller.sees(one.volume.namespace()));
        snapshot.volumes.extend(seen);
    }
    let mut found = dunlin_deploy::coverage::coverage(&query, &snapshot, &saved);
    if let (DataOperation::Backup, Some(namespace)) = (query.operation, &query.namespace) {
        let own = snapshot.volumes.iter().filter(|one| {
            one.volume.kind().is_host_volume() && found.volumes.contains(&one.volume)
        });
        let nodes = own
            .flat_map(|one| &one.copies)
            .filter(|copy| copy.counts)
            .map(|copy| copy.node)
            .collect();
        for (_, survey) in paths::survey(
            &context.data,
            &caller.to(dunlin_api::Verb::Data),
            namespace,
            nodes,
        )
        .await
        {
            for (volume, gap) in survey.gaps {
                found.notes.push(format!(
                    "warning: {} is not saved whole: {gap}",
                    Volume::shown_among(&volume, &snapshot.volumes)
                ));
                found.is_partial = true;
            }
        }
    }
    Ok(found)
}

/// What a deploy has to know about the paths of its namespace.
pub(crate) async fn compare(
    context: &Services,
    caller: &Caller,
    namespace: &str,
    offers: Vec<PathOffer>,
    snapshot: &Snapshot,
) -> Answer<PathAnswers> {
    caller.may_write(namespace)?;
    let mut answers = PathAnswers::default();
    for offer in offers {
        let path = offer.whole.path.clone();
        let found = match paths::offer(&context.data, caller, namespace, offer, false).await {
            // The check of the services refuses this deploy, and says more.
            Err(Failure(body)) if body.code == ErrorCode::Forbidden => {
                Some(PathComparison::default())
            }
            Err(Failure(body)) if body.code == ErrorCode::PeerUnreachable => None,
            found => found?,
        };
        answers.comparisons.extend(found.map(|found| (path, found)));
    }
    let bound = snapshot.services.iter().filter(|known| {
        known.service.namespace() == namespace && known.spec.own_binds().next().is_some()
    });
    let nodes = bound
        .flat_map(|known| known.nodes.iter().copied().chain([context.node]))
        .collect();
    for (node, survey) in paths::survey(&context.data, caller, namespace, nodes).await {
        answers.survey.stale.extend(survey.stale);
        if node == context.node {
            answers.survey.unused_edits = survey.unused_edits;
        }
    }
    Ok(answers)
}

/// Gives the nodes the files that services are about to expect.
pub(crate) async fn send(
    context: &Services,
    caller: &Caller,
    namespace: &str,
    edits: &Edits,
) -> Answer<()> {
    for offer in &edits.offers {
        let found = paths::offer(&context.data, caller, namespace, offer.clone(), true).await?;
        if let Some(why) = found.map_or(Some("its node does not answer".to_owned()), |found| {
            found.fault
        }) {
            return Err(Failure::new(
                ErrorCode::Refused,
                format!(
                    "{} cannot be sent: {why}; no service was changed",
                    offer.whole.path
                ),
            ));
        }
    }
    Ok(())
}

/// Notes which edits on this host a deploy has dealt with.
pub(crate) async fn settle(context: &Services, edits: &Edits) {
    let (root, settled, copied) = (
        VolumeRoot::below(&context.info.data_dir),
        edits.settled.clone(),
        edits.copied.clone(),
    );
    if settled.is_empty() && copied.is_empty() {
        return;
    }
    let noted = tokio::task::spawn_blocking(move || {
        settled
            .iter()
            .try_for_each(|volume| root.settle_edits(volume))?;
        copied
            .iter()
            .try_for_each(|(service, files)| root.remember_copied(service, files))
    });
    if let Ok(Err(error)) = noted.await {
        tracing::warn!(%error, "the deployed state of mounted files is not recorded");
    }
    // The deploy ends with the open incidents, which would name these edits until the next look at the paths.
    let is_settled = |alert: &str| {
        let mut volumes = edits.settled.iter();
        alert.starts_with(rule::EDIT_UNUSED)
            && volumes.any(|volume| alert.ends_with(&format!("/{volume}")))
    };
    context
        .path_problems
        .send_modify(|all| all.retain(|problem| !is_settled(&problem.alert)));
}

/// Refuses to take a service back to `earlier`, or else to its previous revision, if a read-only folder would not follow.
/// Returns notes on the files that stay.
pub(crate) async fn check_rollback(
    context: &Services,
    caller: &Caller,
    key: &ServiceKey,
    earlier: Option<&ServiceSpec>,
) -> Answer<Vec<String>> {
    let asked = key.clone();
    let known = move |engine: &Engine| engine.desired().services.get(&asked).cloned();
    let Some(service) = context.engine.ask(known).await? else {
        return Ok(Vec::new());
    };
    let previous = service.rollout.last_update().previous.as_ref();
    let Some(earlier) = earlier.or(previous.map(|one| &*one.spec)) else {
        return Ok(Vec::new());
    };
    let (mut found, mut notes) = (Assessment::default(), BTreeSet::new());
    for HostVolume { name, path, .. } in earlier.host_volumes() {
        let (present, wanted) = (service.spec.delivered(path), earlier.delivered(path));
        let volume = VolumeId::new(key.namespace(), name, None).ok();
        let Some((present, volume)) = present.filter(|_| present != wanted).zip(volume) else {
            continue;
        };
        match paths::foresee_rollback(&context.data, caller, volume, present, wanted).await? {
            Some(FolderRollback::Impossible) => {
                let text = format!("{path} would keep its present files, because its node lacks those of the earlier version");
                let risk = Risk::new(RiskKind::OtherData, path, text, "run `dunlin deploy` in a checkout of that version");
                found.add([risk], earlier, &caller.consent);
            }
            Some(FolderRollback::Leaves(files)) => notes.extend(files.iter().map(|file| {
                format!("warning: {path}/{file} is not rolled back, since no deploy has written its present content")
            })),
            None => drop(notes.insert(format!(
                "warning: {path} is not rolled back until its node answers"
            ))),
        }
    }
    Ok(risks::notes(&found)?.into_iter().chain(notes).collect())
}

/// Refuses a restart that would miss an edit. Under Compose, a restart is how edits take effect.
pub(crate) async fn check_restart(
    context: &Services,
    caller: &Caller,
    key: &ServiceKey,
    spec: &ServiceSpec,
) -> Answer<()> {
    let refused = |text: String, hint: String| {
        Err(Failure(
            ErrorBody::new(ErrorCode::Refused, format!("{text}; nothing was restarted"))
                .with_hint(hint),
        ))
    };
    let targets = Vec::from_iter(
        spec.configs
            .iter()
            .chain(&spec.secrets)
            .map(|file| &file.target),
    );
    if !targets.is_empty() {
        let (root, service) = (VolumeRoot::below(&context.info.data_dir), key.clone());
        let edited = tokio::task::spawn_blocking(move || root.edited_copies(&service)).await;
        if let Some((path, _)) = edited
            .into_iter()
            .flatten()
            .flatten()
            .find(|(_, target)| targets.contains(&target))
        {
            return refused(
                format!("{path} was edited, but {key} has the copy of the last deploy"),
                "`dunlin deploy` sends the file and restarts the service".to_owned(),
            );
        }
    }
    let mut nodes = BTreeSet::from_iter(
        spec.host_volumes()
            .flat_map(|whole| [whole.origin, context.node]),
    );
    if nodes.is_empty() {
        return Ok(());
    }
    let reporting = context.engine.ask(|engine| {
        let all = engine.reachable().filter(|one| {
            one.report
                .problems
                .iter()
                .any(|problem| problem.alert.starts_with(rule::EDIT_UNUSED))
        });
        Vec::from_iter(all.map(|one| one.node))
    });
    nodes.extend(reporting.await?);
    for (node, survey) in paths::survey(&context.data, caller, key.namespace(), nodes).await {
        for (volume, files) in survey.unused_edits {
            let Some((whole, file)) = spec
                .host_volumes()
                .find(|whole| whole.name == volume.name())
                .zip(files.first())
            else {
                continue;
            };
            let node = context
                .engine
                .ask(move |engine| dunlin_core::data::node_name(engine, node))
                .await?;
            return refused(
                format!("{file} was edited on {node}, but the data of {key} has left that host"),
                format!(
                    "run `dunlin deploy` on {node}, or remove {} there",
                    whole.path
                ),
            );
        }
    }
    Ok(())
}
