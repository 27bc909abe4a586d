//! Resolves the names of volumes on the command line, and shortens them in messages.

use dunlin_api::{Volume, VolumeQuery};
use dunlin_state::model::{BadVolumeName, VolumeId, template_namespace};

use super::{namespace, nearest, only};
use crate::commands::deploy;
use crate::context::Context;
use crate::failure::Failure;

impl Context {
    /// Resolves a volume's name; fails if several volumes match.
    pub async fn volume(&self, text: &str) -> Result<VolumeId, Failure> {
        let exact = self.exact_volume(text)?;
        let list = self.client.volume_list(&VolumeQuery::default()).await?;
        let known = list.volumes.iter().map(|known| &known.volume);
        let driven = list.driven.iter().map(|known| &known.volume);
        let driven = driven.filter(|one| known.clone().all(|other| other != *one));
        let all = Vec::from_iter(known.clone().chain(driven));
        match self.volume_among(text, all.iter().copied())? {
            Some(found) => {
                check_successor((&found, &exact.local_name()), text, &list.volumes)?;
                self.own_instead_of(found, text).await
            }
            None => Ok(exact),
        }
    }

    /// Keeps a plain name in the project of this folder, if that declares the volume and only another project has it.
    pub async fn own_instead_of(&self, found: VolumeId, text: &str) -> Result<VolumeId, Failure> {
        let own = declared_here(&self.exact_volume(text)?);
        match own.filter(|own| own.namespace() != template_namespace(found.namespace())) {
            Some(own) if !self.says_where(text) && self.has_had(own.namespace()).await => Ok(own),
            _ => Ok(found),
        }
    }

    /// Gives the folders and files in a message their short names. It stays as it is if the node does not answer.
    async fn short(&self, message: impl Into<String>) -> String {
        let mut message = message.into();
        if !self.json && VolumeId::is_mentioned_in(&message) {
            let known = self.client.volumes(&VolumeQuery::default()).await;
            let known = known.unwrap_or_default();
            VolumeId::rename_in(&mut message, |volume| Volume::shown_among(volume, &known));
        }
        message
    }

    pub async fn with_short_names(&self, mut failure: Failure) -> Failure {
        for text in failure.texts_mut() {
            *text = self.short(std::mem::take(text)).await;
        }
        failure
    }

    /// Prints a line of the result that may name folders and files.
    pub async fn line_of_data(&mut self, text: impl Into<String>) -> Result<(), Failure> {
        let text = self.short(text).await;
        Ok(self.out.line(text)?)
    }

    /// Prints a note that may name folders and files.
    pub async fn note_of_data(&mut self, text: impl Into<String>) -> Result<(), Failure> {
        let text = self.short(text).await;
        Ok(self.out.note(text)?)
    }

    /// Warns if these are imported volumes that pods have taken a copy of: saving them would miss the newer data.
    pub async fn warn_of_copies(&mut self, volumes: &[VolumeId]) -> Result<(), Failure> {
        for known in self.client.volumes(&VolumeQuery::default()).await? {
            let (claim, name) = (&known.volume, known.volume.claim_name());
            let is_source = |one: &&VolumeId| {
                one.namespace() == claim.namespace() && Some(one.local_name()) == name
            };
            if let Some(source) = volumes
                .iter()
                .find(is_source)
                .filter(|_| !volumes.contains(claim))
            {
                self.out.note(format!(
                    "warning: {source} is the imported volume; the data of the pods is in {claim}"
                ))?;
            }
        }
        Ok(())
    }

    /// Parses a volume name without a lookup.
    pub fn exact_volume(&self, text: &str) -> Result<VolumeId, Failure> {
        let full = self.full(text);
        full.parse()
            .map_err(|bad: BadVolumeName| Failure::usage(bad.to_string()))
    }

    /// Finds a volume by its name, or else by its name in the Compose file or the manifests.
    pub fn volume_among<'v>(
        &self,
        text: &str,
        known: impl Iterator<Item = &'v VolumeId> + Clone,
    ) -> Result<Option<VolumeId>, Failure> {
        let exact = self.exact_volume(text)?;
        let known =
            known.filter(|known| !self.says_where(text) || known.namespace() == exact.namespace());
        let name = exact.local_name();
        // An exact name wins over the name of a claim, or `volume rm` of an import would remove the claim's data.
        let same = known.clone().filter(|known| known.local_name() == name);
        if let Some(found) = only("volume", text, same)? {
            return Ok(Some(found.clone()));
        }
        let of_file = known
            .clone()
            .filter(|known| is_of_file(known, &name) || known.claim_name().as_ref() == Some(&name));
        let mut of_file: Vec<&VolumeId> = of_file.collect();
        if of_file.is_empty() {
            of_file.extend(known.filter(|known| known.has_path_ending(&name)));
        }
        // A prepared claim has been copied for its StatefulSet, which uses only the copy.
        let copied = Vec::from_iter(
            of_file
                .iter()
                .filter(|known| known.replica().is_some() && known.claim_name().is_some())
                .map(|known| known.namespace()),
        );
        of_file.retain(|known| known.replica().is_some() || !copied.contains(&known.namespace()));
        let found = nearest(("volume", text), &of_file, VolumeId::namespace)?;
        Ok(found.cloned())
    }
}

/// Whether this is the volume's name in its project's file; the cluster knows it as `PROJECT_NAME`.
pub(crate) fn is_of_file(volume: &VolumeId, name: &str) -> bool {
    let known = volume.local_name();
    let project = known.strip_suffix(name).and_then(|p| p.strip_suffix('_'));
    project.is_some_and(|project| namespace(project) == volume.namespace())
}

/// Fails if the short name of an unused volume is also that of a folder in use, as after `data` has become `./data`.
fn check_successor(
    (found, name): (&VolumeId, &str),
    text: &str,
    all: &[Volume],
) -> Result<(), Failure> {
    let used = all
        .iter()
        .filter(|known| !known.used_by.is_empty())
        .map(|known| &known.volume);
    if is_of_file(found, name) && used.clone().all(|one| one != found) {
        let folders =
            used.filter(|one| one.namespace() == found.namespace() && one.has_path_ending(name));
        only("volume", text, std::iter::once(found).chain(folders))?;
    }
    Ok(())
}

/// The named volume that the project in this folder mounts under this plain name.
fn declared_here(plain: &VolumeId) -> Option<VolumeId> {
    let (project, name) = (deploy::project_here()?, plain.local_name());
    let mut mounts = project.services.iter().flat_map(|own| &own.spec.volumes);
    mounts.find_map(|mount| {
        let id = format!("{}/{}", project.namespace, mount.source);
        let volume: VolumeId = id.parse().ok()?;
        (volume.local_name() == name || is_of_file(&volume, &name)).then_some(volume)
    })
}
