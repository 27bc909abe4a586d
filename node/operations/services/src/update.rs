//! Deploys that derive a specification from the present one: a restart, another image, an earlier revision.

use std::collections::BTreeSet;

use dunlin_api::DeployedService;
use dunlin_api::{
    DeployReport, DeployRequest, ErrorBody, ErrorCode, ImageContent, ImageLook, ImageQuestion,
    ServiceChange, UpdateRequest, op,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::risks::OF_ROLLBACKS;
use dunlin_deploy::{builds, pin};
use dunlin_images::operations::look_up_all;

use dunlin_state::desired::{Command, RolloutChange, Service};
use dunlin_state::model::{ImageRef, RuntimeKind, ServiceKey, ServiceSpec};

use crate::projects::configs::Restoration;
use crate::replace::ReplaceRequest;
use crate::rollouts::holds::{self, Choice};
use crate::{Services, changes, mounts, replace, reruns, rollouts};

/// How often the change is derived anew when other deploys come first.
const ATTEMPTS: usize = 3;

pub async fn update(context: &Services, call: Call<op::Update>) -> Answer<DeployReport> {
    change(context, call, false).await
}

/// Returns a service to one of its earlier revisions.
pub(crate) async fn return_to(
    context: &Services,
    caller: &Caller,
    key: ServiceKey,
    revision: &str,
    keeps_passwords: bool,
) -> Answer<DeployReport> {
    let request = UpdateRequest {
        services: vec![key],
        change: ServiceChange::Revision(revision.to_owned()),
        share_data: false,
        accept: String::new(),
    };
    let call = Call::new(caller.clone(), (), dunlin_api::Empty {}, request)?;
    change(context, call, keeps_passwords).await
}

async fn change(
    context: &Services,
    call: Call<op::Update>,
    keeps_passwords: bool,
) -> Answer<DeployReport> {
    for service in &call.body.services {
        call.caller.may_write(service.namespace())?;
    }
    if matches!(call.body.change, ServiceChange::Restart { .. })
        && call.body.services.iter().any(ServiceKey::is_instance)
    {
        return restart_instances(context, &call.caller, &call.body).await;
    }
    if let (ServiceChange::Revision(revision), [key]) = (&call.body.change, &call.body.services[..])
        && key.is_instance()
    {
        let caller = call
            .caller
            .accepting(&call.body.accept, call.body.share_data);
        let report = holds::hold(context, &caller, key, Choice::Revision(revision.clone())).await?;
        return Ok(DeployReport {
            notes: report.notes,
            ..changed(context, &call.body.services).await?
        });
    }
    for _ in 1..ATTEMPTS {
        match attempt(context, &call.caller, &call.body, keeps_passwords).await {
            Err(Failure(body)) if body.code == ErrorCode::Conflict => {}
            ended => return ended,
        }
    }
    attempt(context, &call.caller, &call.body, keeps_passwords).await
}

/// An instance has no specification of its own that a deploy could change.
async fn restart_instances(
    context: &Services,
    caller: &Caller,
    request: &UpdateRequest,
) -> Answer<DeployReport> {
    let mut commands = Vec::new();
    for key in &request.services {
        let known = present(context, key).await?;
        derive(
            context,
            key,
            &mut ServiceSpec::clone(&known.spec),
            &ServiceChange::Restart { pull: false },
        )
        .await?;
        commands.push(Command::RestartInstance {
            service: key.clone(),
        });
        commands.extend((!known.running).then(|| Command::SetRunning {
            service: key.clone(),
            running: true,
        }));
    }
    context.engine.propose(caller, commands).await?;
    changed(context, &request.services).await
}

pub(crate) async fn changed(context: &Services, keys: &[ServiceKey]) -> Answer<DeployReport> {
    let mut services = Vec::new();
    for key in keys {
        services.push(DeployedService {
            service: key.clone(),
            revision: present(context, key).await?.revision,
        });
    }
    Ok(DeployReport {
        changed: true,
        services,
        ..DeployReport::default()
    })
}

async fn attempt(
    context: &Services,
    caller: &Caller,
    request: &UpdateRequest,
    keeps_passwords: bool,
) -> Answer<DeployReport> {
    let mut deploy = DeployRequest {
        share_data: request.share_data,
        accept: request.accept.clone(),
        ..DeployRequest::default()
    };
    let (mut notes, mut read) = (Vec::new(), Vec::new());
    for key in request.services.iter().collect::<BTreeSet<_>>() {
        let Service {
            revision,
            spec: before,
            running,
            rollout,
            ..
        } = present(context, key).await?;
        if matches!(request.change, ServiceChange::Restart { .. }) {
            Box::pin(mounts::check_restart(context, caller, key, &before)).await?;
        }
        let mut spec = ServiceSpec::clone(&before);
        notes.extend(derive(context, key, &mut spec, &request.change).await?);
        if keeps_passwords {
            dunlin_state::model::passwords::keep(&mut spec, &before);
        }
        deploy = deploy.replacing(key.clone(), revision, spec);
        if let Some(last) = deploy.services.last_mut()
            && rollout.canary.is_some()
            && matches!(request.change, ServiceChange::Restart { .. })
        {
            last.canary = rollout
                .canary
                .filter(|_| rollout.groups.is_empty())
                .map(dunlin_state::model::Canary::Slots);
            notes.push(format!("{key} has a canary, and only that restarts"));
        }
        if let Some(last) = deploy.services.last_mut()
            && !running
            && !matches!(request.change, ServiceChange::Restart { .. })
        {
            last.stopped = true;
            notes.push(format!(
                "{key} stays stopped; `dunlin start {key}` starts it"
            ));
        }
        read.push((key, before));
    }
    // A registry may have taken seconds, and a revision does not cover policies.
    for (key, before) in &read {
        if present(context, key).await?.spec != *before {
            return Err(Unanswered::Outdated((*key).clone()).into());
        }
    }
    let is_rollback = matches!(request.change, ServiceChange::Revision(_));
    let report = if request.change == ServiceChange::Recreate {
        // The request names the jobs too, since only its sender knows of `--no-deps`.
        write_exactly(context, caller, deploy, false).await?
    } else {
        write(context, caller, deploy, is_rollback).await?
    };
    notes.extend(report.notes);
    Ok(DeployReport { notes, ..report })
}

/// Writes specifications that were derived from the present ones. An update repeats the jobs that they wait for.
pub async fn write(
    context: &Services,
    caller: &Caller,
    mut deploy: DeployRequest,
    is_rollback: bool,
) -> Answer<DeployReport> {
    if !is_rollback {
        deploy = reruns::include(context, deploy).await?;
    }
    Box::pin(write_exactly(context, caller, deploy, is_rollback)).await
}

async fn write_exactly(
    context: &Services,
    caller: &Caller,
    deploy: DeployRequest,
    is_rollback: bool,
) -> Answer<DeployReport> {
    let caller = &caller.accepting(if is_rollback { OF_ROLLBACKS } else { "" }, false);
    let mut units = changes::units(&deploy, caller)?;
    let (mut restoration, mut folders) = (Restoration::default(), Vec::new());
    let accepting = caller.accepting(&deploy.accept, false);
    // Otherwise a followed tag or a restart would bring the image back.
    for (unit, one) in units
        .iter_mut()
        .zip(&deploy.services)
        .filter(|_| is_rollback)
    {
        let checking = mounts::check_rollback(context, &accepting, &one.service, Some(&one.spec));
        folders.extend(Box::pin(checking).await?);
        restoration.extend(
            Box::pin(Restoration::plan(
                context,
                caller,
                &one.service,
                Some(&one.spec),
            ))
            .await?,
        );
        let undone = present(context, &one.service).await?.spec;
        unit.extend(
            ImageRef::new(&undone.image)
                .digest
                .map(|digest| Command::Rollout {
                    service: one.service.clone(),
                    revision: None,
                    change: RolloutChange::Reject(digest.to_owned()),
                }),
        );
    }
    let request = &ReplaceRequest {
        deploy,
        ..ReplaceRequest::default()
    };
    let write = |puts: Vec<Command>| {
        let all = Vec::from_iter(
            puts.into_iter()
                .map(|put| vec![put])
                .chain(units.iter().cloned()),
        );
        Box::pin(async move { replace::write(context, caller, request, &all).await })
    };
    let (mut report, notes) = restoration.write_by(write).await?;
    report
        .notes
        .extend(notes.into_iter().map(String::from).chain(folders));
    Ok(report)
}

async fn present(context: &Services, key: &ServiceKey) -> Answer<Service> {
    let find = |engine: &Engine, key: &ServiceKey| engine.desired().services.get(key).cloned();
    context.about(key.clone(), find).await
}

/// Changes the specification, and returns a note for the user.
async fn derive(
    context: &Services,
    key: &ServiceKey,
    spec: &mut ServiceSpec,
    change: &ServiceChange,
) -> Answer<Option<String>> {
    let refused = |text: String, hint: String| {
        Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint))
    };
    match change {
        ServiceChange::Restart { .. } if spec.job.is_some() => Err(refused(
            format!("{key} is a job, which ends by itself; nothing was restarted"),
            format!("`dunlin job run {key}` runs it again"),
        )),
        ServiceChange::Restart { .. } | ServiceChange::NewestImage => {
            spec.restarts = spec.restarts.saturating_add(1);
            match change {
                ServiceChange::Restart { pull: false } => Ok(None),
                ServiceChange::Restart { .. } if builds::is_built(&spec.image) => Ok(None),
                _ => renew(context, key, spec, *change == ServiceChange::NewestImage).await,
            }
        }
        // The next deploy keeps this count, but would replace the forced edition of a `pre_start` step.
        ServiceChange::Recreate if spec.job.is_some() => {
            spec.restarts = spec.restarts.saturating_add(1);
            Ok(None)
        }
        ServiceChange::Recreate => {
            spec.force(&dunlin_base::clock::wall_millis().to_string());
            Ok(None)
        }
        ServiceChange::Image(_) if spec.image.is_empty() => Err(refused(
            format!("{key} is a host process and has no image"),
            "`dunlin run` creates a service with one".to_owned(),
        )),
        ServiceChange::Image(image) => {
            let travels = ImageRef::travels();
            spec.placement.constraints.retain(|c| *c != travels);
            spec.placement.for_image = None;
            image.clone_into(&mut spec.image);
            if ImageRef::new(image).digest.is_some() {
                return Ok(None);
            }
            let mut found = look_up(context, key, spec, ImageLook::RegistryFirst).await?;
            let reason = found.reason.take();
            if found.digest.is_none() {
                found = look_up(context, key, spec, ImageLook::Node).await?;
            }
            if let Some(digest) = &found.digest {
                pin(spec, digest, &found.archs);
            }
            Ok(reason
                .map(|reason| format!("warning: cannot check {image} in its registry: {reason}")))
        }
        ServiceChange::Revision(revision) => {
            let earlier = rollouts::revision(context, key, revision).await?;
            let present = std::mem::replace(spec, ServiceSpec::clone(&earlier.spec));
            spec.prepare_rollback(&present);
            Ok(None)
        }
    }
}

/// Pins the image to the digest that its tag now has.
async fn renew(
    context: &Services,
    key: &ServiceKey,
    spec: &mut ServiceSpec,
    is_required: bool,
) -> Answer<Option<String>> {
    let tag = ImageRef::shown(&spec.image).to_owned();
    // Without a tag there is nothing to resolve again.
    if tag.is_empty()
        || spec.runtime == RuntimeKind::Process
        || ImageRef::new(&tag).digest.is_some()
    {
        return Ok(None);
    }
    let mut newest = look_up(context, key, spec, ImageLook::RegistryFirst).await?;
    if newest.local {
        // This node's build may be older than the one that runs.
        let question = ImageQuestion {
            updates_of: Some(key.name().to_owned()),
            ..question(spec, ImageLook::Node)
        };
        newest = ask(context, key, question).await?;
    }
    let keeps = |reason: String| {
        let text = format!("{key} keeps its image, since {reason}");
        match is_required {
            true => Err(Failure::new(ErrorCode::Refused, text)),
            false => Ok(Some(text)),
        }
    };
    if let Some(reason) = newest.skipped {
        return keeps(reason);
    }
    let Some(digest) = newest.digest else {
        let reason = newest.reason.unwrap_or_default();
        return keeps(format!("the present content of {tag} is unknown: {reason}"));
    };
    // A service without a pinned digest runs the image that the node has.
    let runs = match ImageRef::new(&spec.image).digest {
        Some(pinned) => Some(pinned.to_owned()),
        None => look_up(context, key, spec, ImageLook::Node).await?.digest,
    };
    if runs.as_ref() == Some(&digest) {
        return Ok(None);
    }
    if present(context, key)
        .await?
        .rejected_images()
        .any(|rejected| rejected == digest)
    {
        return keeps(format!(
            "the newest image of {tag} was rolled back; `dunlin deploy --pull always` tries it again"
        ));
    }
    pin(spec, &digest, &newest.archs);
    Ok(Some(format!("{key}: {tag} now points to another image")))
}

async fn look_up(
    context: &Services,
    key: &ServiceKey,
    spec: &ServiceSpec,
    look: ImageLook,
) -> Answer<ImageContent> {
    ask(context, key, question(spec, look)).await
}

fn question(spec: &ServiceSpec, look: ImageLook) -> ImageQuestion {
    ImageQuestion {
        image: ImageRef::shown(&spec.image).to_owned(),
        look,
        known: ImageRef::new(&spec.image).digest.map(str::to_owned),
        updates_of: None,
    }
}

async fn ask(
    context: &Services,
    key: &ServiceKey,
    question: ImageQuestion,
) -> Answer<ImageContent> {
    let mut answers = look_up_all(&context.images, key.namespace(), vec![question]).await?;
    Ok(answers.pop().unwrap_or_default())
}
