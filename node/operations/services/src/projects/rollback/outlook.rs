//! Reads from a project's stored versions when it was deployed, and what a rollback of that deploy would return.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use dunlin_base::{Answer, Caller};
use dunlin_core::engine::Engine;
use dunlin_deploy::mark;
use dunlin_state::desired::Aspect;
use dunlin_state::model::{ImageRef, ProjectKey, ServiceKey};
use dunlin_state::windows::in_words;

use super::{Extent, destination, nothing, passwords};
use crate::Services;
use crate::projects::stored::Stored;

/// The times of a project's deploys and updates.
#[derive(Debug, Default)]
pub(crate) struct Deploys {
    /// Of the newest stored version.
    pub(crate) at: Option<u64>,
    /// See [`dunlin_deploy::Versions::undone_spans`].
    pub(crate) undone: Vec<RangeInclusive<u64>>,
    /// The changes of services that no stored version describes.
    pub(crate) updates: Vec<Update>,
    /// The time of a release that has gone back by itself, until a rollback or deploy of the project follows.
    pub(crate) gone_back: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) service: ServiceKey,
    pub(crate) at: u64,
    /// Whether it has failed and gone back by itself.
    pub(crate) is_undone: bool,
}

/// The times at which a service's specification was written, newest first.
pub(crate) fn edit_times(engine: &Engine, key: &ServiceKey) -> Vec<u64> {
    let mut edits = engine.history(key);
    edits.retain(|edit| matches!(edit.aspect, Aspect::Spec | Aspect::Image) && !edit.lost);
    let mut times: Vec<_> = edits.iter().map(|edit| edit.time).collect();
    times.dedup();
    times
}

impl Deploys {
    pub(crate) async fn read(context: &Services, project: &ProjectKey) -> Answer<Self> {
        let stored = Stored::read(context, project).await?;
        let find = move |engine: &Engine| Self::of(engine, &stored);
        Ok(context.engine.ask(find).await?)
    }

    fn of(engine: &Engine, stored: &Stored) -> Self {
        let Some(written) = stored.written_at() else {
            return Self::default();
        };
        let mut deploys = Self {
            at: stored.versions.deployed_at(0),
            undone: stored.versions.undone_spans(),
            ..Self::default()
        };
        let lasting = stored.services.iter();
        let lasting =
            lasting.filter(|(key, one)| one.spec.policy.hook.is_none() && !key.is_one_off());
        for (key, service) in lasting {
            let times = edit_times(engine, key);
            // The newest edit of a service that has gone back by itself is that rollback.
            let update = usize::from(service.rollout.is_undone_automatically());
            let at = times.get(update).copied().unwrap_or(0);
            let is_undone =
                service.rollout.is_undone_automatically() && !service.rollout.unattended;
            if is_undone && service.rollout.release.is_some() && times.first() > Some(&written) {
                deploys.gone_back = deploys.gone_back.max(Some(at));
            }
            let update = service.rollout.last_update();
            let previous = update.previous.as_ref().filter(|_| !update.is_rollback);
            // A newer image of the same tag makes no new version of the files.
            let is_new = previous.is_some_and(|previous| {
                stored.versions.with(key, &service.spec).is_none()
                    || previous.spec.image != service.spec.image
                        && mark(&previous.spec) == mark(&service.spec)
            });
            if at > written && (is_new || is_undone) {
                deploys.updates.push(Update {
                    service: key.clone(),
                    at,
                    is_undone,
                });
            }
        }
        deploys
    }
}

/// What the rollback of a deploy would do.
pub(crate) struct Outlook {
    pub(crate) returns: Vec<String>,
    /// The names of the variables and secrets whose passwords would change.
    pub(crate) passwords: BTreeSet<String>,
    pub(crate) basis: String,
}

impl Outlook {
    pub(crate) async fn of(
        context: &Services,
        caller: &Caller,
        project: &ProjectKey,
        extent: Extent,
    ) -> Answer<Self> {
        let stored = Stored::read(context, project).await?;
        let earlier = destination::of(&stored, extent).ok_or_else(|| nothing(project))?;
        let marks = &earlier.services.marks;
        let mut returns = Vec::new();
        let specs = destination::specs(context, &stored, &earlier).await?;
        let apart = destination::apart(&stored, &earlier);
        for (key, service) in destination::differing(&stored, &earlier) {
            if marks.contains_key(key) {
                let mut line = format!("{key} returns to its earlier version");
                if let Some(spec) = specs.get(key) {
                    let own = stored.versions.deployed_with(key, spec);
                    let own = own.filter(|at| *at > 0 && apart.contains(key));
                    line.extend(own.map(|at| format!(" of {}", in_words(at))));
                    let image = ImageRef::shown(&spec.image);
                    if image != ImageRef::shown(&service.spec.image) {
                        line += &format!(", with {image}");
                    }
                }
                returns.push(line);
            } else if !key.is_one_off() {
                returns.push(format!("{key} is removed; its volumes stay"));
            }
        }
        let gone = marks
            .keys()
            .filter(|key| !stored.services.contains_key(key) && !key.is_one_off());
        returns.extend(gone.map(|key| format!("{key} comes back")));
        let at = stored.versions.deployed_at(earlier.version);
        let at = at.filter(|at| *at > 0);
        let when = at.map_or_else(|| "the deploy before".to_owned(), in_words);
        returns.push(format!("the files, secrets and configs of {when} return"));
        let changed = Box::pin(passwords::changed(context, caller, &stored, &earlier)).await?;
        Ok(Self {
            returns,
            passwords: changed
                .iter()
                .map(|one| one.rotation.place.to_string())
                .collect(),
            basis: stored.history().basis,
        })
    }
}
