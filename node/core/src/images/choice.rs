//! Decides whether the newest image of a tag updates a service.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Service;
use dunlin_state::model::{ImageRef, ServiceKey, ServiceSpec, pin};
pub use dunlin_workloads::images::Manifest;

use crate::engine::Engine;

#[derive(Debug, Clone, Default)]
pub struct NodeArchs {
    /// Of all nodes that run containers.
    all: BTreeSet<String>,
    /// Of the nodes that hold the service's replicas.
    holding: BTreeSet<String>,
}

impl NodeArchs {
    pub fn of(engine: &Engine, service: &ServiceKey) -> Self {
        let mut archs = Self::default();
        for report in engine.observed().map(|register| &register.report) {
            let holds = report.claims.iter().any(|c| c.slot.service == *service);
            if holds {
                archs.holding.insert(report.facts.arch.clone());
            }
            if holds || report.facts.engine.is_some() {
                archs.all.insert(report.facts.arch.clone());
            }
        }
        archs
    }

    /// The architectures whose images the service runs, or would run.
    fn used<'a>(&'a self, running: Option<&'a Manifest>) -> Vec<&'a String> {
        let offered = running.map(|m| &m.archs).filter(|archs| !archs.is_empty());
        let fits = |arch: &&String| offered.is_none_or(|offered| offered.contains_key(*arch));
        let native = [&self.holding, &self.all].map(|of| Vec::from_iter(of.iter().filter(fits)));
        let native = native.into_iter().find(|archs| !archs.is_empty());
        // Otherwise the nodes emulate another architecture.
        native.unwrap_or_else(|| offered.into_iter().flat_map(BTreeMap::keys).collect())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    /// The service has this image, at least for its architectures.
    Current,
    /// The service keeps its image, for this reason.
    Skip(String),
    Update(Box<ServiceSpec>),
}

/// `known` has the manifests of the service's image and of rejected ones, as far as the registry still has them.
pub fn choose(
    service: &Service,
    (tag, newest): (&str, &Manifest),
    known: &[Manifest],
    nodes: &NodeArchs,
) -> Choice {
    let manifest = |digest: &str| known.iter().find(|known| known.digest == digest);
    let runs = ImageRef::new(&service.spec.image).digest;
    let used = nodes.used(runs.and_then(manifest));
    let agrees = |other: &Manifest| {
        let agree = |arch: &&String| {
            let own = other.archs.get(*arch).filter(|own| !own.is_empty());
            own.is_some() && own == newest.archs.get(*arch)
        };
        !used.is_empty() && used.iter().all(agree)
    };
    let is_newest = |digest: &str| digest == newest.digest || manifest(digest).is_some_and(agrees);
    if runs.is_some_and(is_newest) && ImageRef::is_same_tag(tag, &service.spec.image) {
        return Choice::Current;
    }
    if service.rejected_images().any(is_newest) {
        return Choice::Skip("it was rolled back".to_owned());
    }
    let has = |arch: &String| newest.archs.is_empty() || newest.archs.contains_key(arch);
    let fits_none = !used.iter().any(|arch| has(arch));
    let mut lacking = used.iter().filter(|arch| !has(arch));
    if let Some(arch) = lacking.find(|arch| fits_none || nodes.holding.contains(**arch)) {
        return Choice::Skip(format!("it is not built for {arch}"));
    }
    // As in a deploy, only nodes that differ need a constraint.
    let constrains = nodes.all.len() > 1 && nodes.all.iter().any(has);
    let archs = Vec::from_iter(newest.archs.keys().filter(|_| constrains).cloned());
    let mut spec = ServiceSpec::clone(&service.spec);
    tag.clone_into(&mut spec.image);
    pin(&mut spec, &newest.digest, &archs);
    Choice::Update(Box::new(spec))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::controller::tests::test_cluster::service;

    /// `a1 b2` is an index with image 1 for architecture `a`, and image 2 for `b`.
    fn index(images: &str) -> Manifest {
        let each = images.split_whitespace().map(|image| image.split_at(1));
        let own = |digest: &str| digest.chars().map(String::from).collect();
        Manifest {
            digest: images.to_owned(),
            archs: each
                .map(|(arch, digest)| (arch.to_owned(), own(digest)))
                .collect(),
        }
    }

    #[test]
    fn only_a_new_image_for_the_architectures_in_use_updates_a_service() {
        for (all, holding, runs, pushed, expected) in [
            ("a", "a", "a1 b1", "a1 b1", "current"),
            ("a", "a", "a1 b1", "a1 b2", "current"),
            ("a", "a", "a1", "a1 b1", "current"),
            ("ab", "a", "a1 b1", "a1 b2", "current"),
            ("ab", "ab", "a1 b1", "a1 b2", "update on a, b"),
            ("a", "a", "a1 b1", "a2 b1", "update"),
            ("a", "a", "a1 b1", "b2", "it is not built for a"),
            ("a", "", "a1 b1", "b2", "it is not built for a"),
            ("ab", "ab", "a1 b1", "a2", "it is not built for b"),
            ("ab", "a", "a1 b1", "a2", "update on a"),
            ("a", "a", "a1 b1", "a9 b9", "it was rolled back"),
            ("a", "a", "a1 b1", "a9 b2", "it was rolled back"),
            // By emulation.
            ("a", "a", "b1", "b2", "update"),
            // Less is known.
            ("a", "a", "a", "a b", "update"),
            ("a", "a", "a1", "", "update"),
        ] {
            let spec = ServiceSpec {
                image: format!("web:1@{runs}"),
                ..ServiceSpec::default()
            };
            let mut web = service(spec, 1);
            Arc::make_mut(&mut web.rollout).rejected = vec!["a9 b9".to_owned()];
            let [all, holding] = [all, holding].map(|of| of.chars().map(String::from).collect());
            let (known, nodes) = ([runs, "a9 b9"].map(index), NodeArchs { all, holding });
            let found = match choose(&web, ("web:1", &index(pushed)), &known, &nodes) {
                Choice::Current => "current".to_owned(),
                Choice::Skip(reason) => reason,
                Choice::Update(spec) => match &spec.placement.for_image {
                    Some(archs) => format!("update on {}", archs.value()),
                    None => "update".to_owned(),
                },
            };
            assert_eq!(found, expected, "{runs} to {pushed} on {nodes:?}");
        }
    }
}
