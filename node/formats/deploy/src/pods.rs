//! Lets the steps of a deploy treat the further containers of pods as services.

use std::borrow::Cow;

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::Project;

/// The snapshot with an entry for each such container that is deployed already, so that its image keeps its digest.
pub fn with_parts<'s>(project: &Project, snapshot: &'s Snapshot) -> Cow<'s, Snapshot> {
    let mut whole = Cow::Borrowed(snapshot);
    if project
        .services
        .iter()
        .all(|one| one.spec.pod.is_none() && one.written.part.is_none())
    {
        return whole;
    }
    for service in project
        .services
        .iter()
        .filter(|service| snapshot.service(&service.key).is_none())
    {
        let name = service
            .spec
            .pod
            .as_ref()
            .map_or(service.key.name(), |pod| &pod.name);
        if let Some(pod) = service
            .written
            .part
            .as_ref()
            .and_then(|part| snapshot.service(&part.of))
            && let Ok(Some(known)) = pod.spec.companion(&pod.service, name)
        {
            let mut spec = known.spec.clone();
            spec.placement
                .constraints
                .clone_from(&pod.spec.placement.constraints);
            whole.to_mut().services.push(KnownService {
                service: service.key.clone(),
                spec,
                ..pod.clone()
            });
        }
    }
    whole
        .to_mut()
        .services
        .sort_by(|one, other| one.service.cmp(&other.service));
    whole
}
