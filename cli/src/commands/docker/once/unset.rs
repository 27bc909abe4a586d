//! Finds what a file takes from variables that are not set here, as in a checkout without its `.env`.
//!
//! The file is read a second time with a value for each. Whatever differs then is unknown here, also where it came
//! through an anchor or another file.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::ServiceSpec;

use super::begin::silently;
use crate::commands::deploy::{self, FileArgs};
use crate::context::Context;

/// Valid as a number, a port, a name and a tag.
const ANY_VALUE: &str = "1";

pub(super) enum Unset {
    Nothing,
    /// The project with a value for each such variable.
    Filled(Box<Project>),
    /// It is not known where the variables are used.
    Anywhere,
}

impl Unset {
    pub(super) async fn of(project: &Project, file: &FileArgs, context: &mut Context) -> Self {
        let names = project.warnings.iter().filter_map(|one| one.unset.clone());
        let file = FileArgs {
            assumed: names.map(|name| (name, ANY_VALUE.to_owned())).collect(),
            ..file.clone()
        };
        if file.assumed.is_empty() {
            return Self::Nothing;
        }
        let filled = silently(context, async |context| deploy::look(&file, context)).await;
        filled.map_or(Self::Anywhere, |filled| Self::Filled(Box::new(filled)))
    }

    fn filled<'a>(&'a self, service: &'a ProjectService) -> Option<&'a ServiceSpec> {
        match self {
            Self::Nothing => Some(&service.spec),
            Self::Filled(project) => {
                let mut all = project.services.iter();
                all.find(|one| one.key == service.key).map(|one| &one.spec)
            }
            Self::Anywhere => None,
        }
    }

    pub(super) fn affects(&self, service: &ProjectService) -> bool {
        self.filled(service) != Some(&service.spec)
    }

    /// Whether the service could get another program or other data than its user means.
    pub(super) fn affects_image_or_data(&self, service: &ProjectService) -> bool {
        self.filled(service).is_none_or(|filled| {
            filled.image != service.spec.image || filled.volumes != service.spec.volumes
        })
    }

    /// The deployed values of those variables of the service that are unknown here.
    pub(super) fn kept(
        &self,
        service: &ProjectService,
        deployed: &ServiceSpec,
    ) -> BTreeMap<String, String> {
        let own = &service.spec.environment;
        let filled = self.filled(service).map_or(own, |spec| &spec.environment);
        let unknown: BTreeSet<&String> = filled
            .keys()
            .filter(|name| filled.get(*name) != own.get(*name))
            .collect();
        let mut kept = deployed.environment.clone();
        kept.retain(|name, value| unknown.contains(name) && own.get(name) != Some(value));
        kept
    }
}
