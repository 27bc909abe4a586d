//! Selects the deployed services that a verb of `dunlin compose` applies to.

use std::collections::BTreeSet;

use dunlin_api::KnownService;
use dunlin_compose::{add_needed, label};
use dunlin_state::model::ServiceKey;

use crate::context::Context;
use crate::failure::Failure;

/// Which services come with the named ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum With {
    Nothing,
    /// The jobs of their `pre_start`.
    Steps,
    /// Those that they need, as in a deploy.
    Dependencies,
    /// Those that need them, and the steps of all these.
    Dependents,
}

/// The services of the context's namespace.
pub(super) async fn deployed(context: &Context) -> Result<Vec<KnownService>, Failure> {
    let mut all = context.client.snapshot(&Default::default()).await?.services;
    all.retain(|one| context.namespace.as_deref() == Some(one.service.namespace()));
    Ok(all)
}

/// Without names, it selects all services but one-off runs.
///
/// # Errors
/// The first name that no service has.
pub(super) fn select<'a, 'n>(
    all: &'a [KnownService],
    names: &'n [String],
    with: With,
) -> Result<Vec<&'a KnownService>, &'n str> {
    let find = |key: &ServiceKey| all.iter().find(|one| one.service == *key);
    let mut chosen = BTreeSet::new();
    for name in names {
        let named = all
            .iter()
            .find(|one| label(name).as_deref() == Some(one.service.name()));
        chosen.insert(named.ok_or(name.as_str())?.service.clone());
    }
    if with == With::Dependencies {
        add_needed(&mut chosen, |key| find(key).map(|one| &one.spec));
    }
    while with == With::Dependents
        && let Some(dependent) = all.iter().find(|one| {
            let mut needs = one.spec.depends_on.iter();
            !chosen.contains(&one.service) && needs.any(|on| chosen.contains(&on.service))
        })
    {
        chosen.insert(dependent.service.clone());
    }
    let is_step = |key: &ServiceKey| {
        matches!(with, With::Steps | With::Dependents)
            && key
                .served_by_job()
                .is_some_and(|whole| chosen.contains(&whole))
    };
    let is_chosen = |key: &ServiceKey| {
        chosen.contains(key) || !key.is_one_off() && (names.is_empty() || is_step(key))
    };
    Ok(all.iter().filter(|one| is_chosen(&one.service)).collect())
}

/// The names of the selected services. Those that no service has stay, so that the command reports them, or reads them
/// as replicas.
pub(super) fn names(
    all: &[KnownService],
    named: &[String],
    with: With,
    with_jobs: bool,
) -> Vec<String> {
    let Ok(chosen) = select(all, named, with) else {
        return named.to_vec();
    };
    let chosen = chosen
        .into_iter()
        .filter(|one| with_jobs || !named.is_empty() || one.spec.job.is_none());
    chosen.map(|one| one.service.name().to_owned()).collect()
}
