//! Gives branches projects of their own. The repository's node adds a record for each; from there on a preview is deployed
//! like any repository, and it removes itself.

use dunlin_api::{Empty, TeardownRequest};
use dunlin_base::{Answer, Call, Caller};
use dunlin_core::engine::Engine;
use dunlin_core::git;
use dunlin_state::model::{GitSource, ProjectKey, is_branch_among, template_namespace};

use super::records::{self, Secrets};
use super::repository::Heads;
use super::{MAX_REPOSITORIES, poll_now};
use crate::{Services, teardown};

fn author(context: &Services) -> Caller {
    Caller::local(format!("git on {}", context.name))
}

/// All that a namespace has.
fn contents(engine: &Engine, namespace: &str) -> TeardownRequest {
    let desired = engine.desired();
    let [secrets, configs] = [&desired.items.secrets, &desired.items.configs].map(|all| {
        all.keys()
            .filter(|key| key.namespace() == namespace)
            .cloned()
            .collect()
    });
    TeardownRequest {
        services: desired
            .services
            .iter()
            .filter(|(key, service)| key.namespace() == namespace && service.jobs.run.is_none())
            .map(|(key, _)| key.clone())
            .collect(),
        secrets,
        configs,
        volumes: engine
            .volumes()
            .into_iter()
            .filter(|copy| {
                copy.counts && template_namespace(copy.held.volume.namespace()) == namespace
            })
            .map(|copy| copy.held.volume)
            .collect(),
        ..TeardownRequest::default()
    }
}

/// Adds the missing previews as far as there is room, and wakes those whose branch has changed.
pub(super) async fn follow(context: &Services, source: &GitSource, heads: &Heads) -> Answer<()> {
    let (source, mut branches) = (source.clone(), heads.commits.clone());
    branches.remove(&heads.own);
    let changes = context
        .engine
        .ask(move |engine| git::previews::changes(engine, &source, &branches, MAX_REPOSITORIES))
        .await?;
    for project in &changes.outdated {
        poll_now(context, project).await?;
    }
    for preview in &changes.new {
        records::write_source(context, &author(context), preview, None).await?;
        poll_now(context, &preview.project).await?;
    }
    Ok(())
}

/// Fills in what a preview shares with its repository. Returns false if that no longer wants it.
pub(super) fn inherit(engine: &Engine, source: &mut GitSource) -> bool {
    let Some(of) = &source.preview_of else {
        return true;
    };
    let Some(parent) = git::source(engine.desired(), of)
        .filter(|parent| is_branch_among(&parent.previews.branches, &source.branch))
    else {
        return false;
    };
    (
        source.url,
        source.path,
        source.owner,
        source.http,
        source.previews.domain,
    ) = (
        parent.url,
        parent.path,
        parent.owner,
        parent.http,
        parent.previews.domain,
    );
    true
}

pub(super) async fn secrets(context: &Services, source: &GitSource) -> Answer<Secrets> {
    let Some(of) = &source.preview_of else {
        return records::secrets(context, &source.project).await;
    };
    let Secrets {
        token,
        key,
        preview_variables: variables,
        ..
    } = records::secrets(context, of).await?;
    Ok(Secrets {
        token,
        key,
        variables,
        ..Secrets::default()
    })
}

pub(super) async fn remove(context: &Services, project: &ProjectKey) -> Answer<()> {
    let namespace = project.namespace.clone();
    let request = context
        .engine
        .ask(move |engine| contents(engine, &namespace))
        .await?;
    if request != TeardownRequest::default() {
        let volumes = request.volumes.len();
        let report = teardown::teardown(
            context,
            Call::new(
                author(context),
                (),
                Empty {},
                TeardownRequest {
                    remove: true,
                    ..request
                },
            )?,
        )
        .await?;
        // The record stays, so that a later poll removes the data of a host that is away.
        if report.volumes.len() < volumes {
            return Err(super::refused(report.notes.join("; ")));
        }
        for stop in report.away {
            context.record(true, stop.note);
        }
    }
    context.record(false, format!("the preview {project} is removed"));
    records::remove(context, &author(context), project).await
}

/// Wakes the previews of a repository whose settings have changed.
pub(super) async fn wake(context: &Services, of: &ProjectKey) -> Answer<()> {
    for source in context
        .engine
        .ask(|engine| Vec::from_iter(git::sources(engine.desired())))
        .await?
    {
        if source.preview_of.as_ref() == Some(of) {
            poll_now(context, &source.project).await?;
        }
    }
    Ok(())
}
