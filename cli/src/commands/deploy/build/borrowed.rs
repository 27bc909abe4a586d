//! Finds the image of a chosen service that only names what another service builds, while that one is left out.
//!
//! As under Docker Compose, nothing is built for it, but it gets a build that the user has at hand.

use std::collections::BTreeMap;

use dunlin_api::DeployService;
use dunlin_compose::Project;
use dunlin_deploy::builds::{BuildWhen, unchosen_builder};
use dunlin_deploy::{Built, Kind, Options};
use dunlin_state::model::ServiceKey;

use super::origin::Origin;
use super::survey::Survey;
use super::{LocalImage, give, unbuilt};
use crate::context::Context;
use crate::failure::Failure;

/// The names of the chosen services that borrow an image.
pub(in crate::commands::deploy) fn names(
    whole: &Project,
    options: &Options,
) -> Result<Vec<String>, Failure> {
    let Some(choice) = options.choice.as_ref().filter(|_| !options.is_look) else {
        return Ok(Vec::new());
    };
    let mut chosen = whole.clone();
    dunlin_deploy::choose(&mut chosen, choice)?;
    let services = chosen.services.iter();
    let borrowers = services.filter(|one| unchosen_builder(one, &chosen, whole).is_some());
    Ok(borrowers.map(|one| one.written.name.clone()).collect())
}

/// The images that replace a deployed one. `decided` names the job of a one-off run.
pub(in crate::commands::deploy) async fn images(
    whole: &Project,
    names: &[String],
    decided: &[DeployService],
    options: &Options,
    context: &mut Context,
) -> Result<BTreeMap<ServiceKey, Built>, Failure> {
    let options = Options {
        build: Some(BuildWhen::Never),
        ..options.clone()
    };
    let mut survey = Survey::new(whole, &options, context).await?;
    let is_once = matches!(options.kind, Kind::Once(_));
    let run = decided.first().map(|job| &job.service).filter(|_| is_once);
    let mut images = BTreeMap::new();
    let services = whole.services.iter();
    for service in services.filter(|one| names.contains(&one.written.name)) {
        let name = service.spec.image.clone();
        let built = match survey.replacement(service, context).await? {
            Some(Origin::Local) => {
                let local = LocalImage::inspect(&name).await?;
                let mut given = give(&local, &[service], whole, &survey, context).await?;
                given.pop()
            }
            Some(origin) => Some(unbuilt(service, name, origin, &survey, context)?),
            None => None,
        };
        images.extend(built.map(|built| (run.unwrap_or(&service.key).clone(), built)));
    }
    Ok(images)
}
