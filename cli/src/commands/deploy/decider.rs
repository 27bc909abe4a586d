//! Decides a deploy on this machine: collects the facts that [`decide`] asks for until it has them all.

use std::collections::BTreeSet;

use dunlin_api::{DeployedService, ItemSummary, Snapshot};
use dunlin_compose::{Project, ProjectItem};
use dunlin_deploy::{Deployment, EarlyHooks, Facts, Kind, Options, Undecided, adds_keys, decide};
use dunlin_state::model::{ContentId, ItemKind};

use super::file::{self, FileArgs};
use super::{build, files, images, items, logins, objects, seeds, snapshot};
use crate::context::Context;
use crate::failure::Failure;

/// A project and all inputs for deciding its deploy.
pub(in crate::commands) struct Decider {
    project: Project,
    /// The project's Compose files; `None` if it was built from command-line arguments.
    file: Option<FileArgs>,
    options: Options,
    facts: Facts,
    pub(in crate::commands) snapshot: Snapshot,
    has_logins: bool,
    /// A takeover fills volumes before the deploy is written.
    pub(super) brings_data: bool,
}

impl Decider {
    pub(in crate::commands) async fn of_file(
        file: FileArgs,
        options: Options,
        context: &mut Context,
    ) -> Result<Self, Failure> {
        let given = context.namespace.clone();
        let merged = match options.kind {
            Kind::Project => Box::pin(objects::merged(&file, &options, context)).await?,
            Kind::Once(_) | Kind::Single => None,
        };
        let options = Options {
            is_named: file.options.project_name.is_some(),
            choice: file.choice.clone(),
            ..options
        };
        let decider = match merged {
            Some((project, snapshot)) => Self::on(project, options, snapshot, context),
            None => {
                Self::of(
                    file::read(&file, given.as_deref(), context)?,
                    options,
                    context,
                )
                .await?
            }
        };
        let file = Some(file);
        Ok(Self { file, ..decider })
    }

    pub(in crate::commands) async fn of(
        project: Project,
        options: Options,
        context: &Context,
    ) -> Result<Self, Failure> {
        let snapshot = snapshot::take(&project.namespace, context).await?;
        Ok(Self::on(project, options, snapshot, context))
    }

    pub(super) fn on(
        project: Project,
        options: Options,
        snapshot: Snapshot,
        context: &Context,
    ) -> Self {
        Self {
            facts: files::facts(&project, context),
            snapshot,
            project,
            file: None,
            options,
            has_logins: false,
            brings_data: false,
        }
    }

    /// Decides the deploy and prints its notes.
    pub(in crate::commands) async fn decide(
        &mut self,
        context: &mut Context,
    ) -> Result<Deployment, Failure> {
        if self.project.origin.is_manifests {
            self.compare_secrets(context).await?;
        } else if self.options.secrets.is_some() {
            return Err(Failure::usage(
                "--keep-secrets and --replace-secrets are for Kubernetes' manifests",
            ));
        }
        let deployment = self.settle(context).await?;
        for note in &deployment.notes {
            context.out.note(note)?;
        }
        context.plain.insert(deployment.project.namespace.clone());
        Ok(deployment)
    }

    /// Whether a secret of manifests changes must be known before anything is written.
    async fn compare_secrets(&mut self, context: &Context) -> Result<(), Failure> {
        self.facts.sealed =
            items::foresee(&self.project.items, &self.snapshot, &context.client).await?;
        self.facts.extended =
            items::extended(&self.project.items, &self.snapshot, &context.client).await;
        Ok(())
    }

    /// Creates what the first hooks need, unless the whole deploy would be refused. Returns those hooks.
    pub(super) async fn prepare_hooks(
        &mut self,
        deployment: &Deployment,
        context: &mut Context,
    ) -> Result<Option<EarlyHooks>, Failure> {
        let Some(hooks) = &deployment.hooks else {
            return Ok(None);
        };
        let accepted = super::check(&deployment.request, false, context).await?;
        (self.options.share_data, self.options.accept) = (accepted.share_data, accepted.risks);
        self.bring_logins(
            &deployment.project.namespace,
            &deployment.registries,
            context,
        )
        .await?;
        let sealed = items::put(
            &hooks.items,
            |item| adds_keys(item, &self.options, &self.snapshot),
            context,
        )
        .await?;
        self.facts.sealed.extend(sealed);
        Ok(self.settle(context).await?.hooks)
    }

    /// Decides the rest of the deploy, once these hooks have succeeded.
    pub(super) async fn after_hooks(
        &mut self,
        run: Vec<DeployedService>,
        context: &mut Context,
    ) -> Result<Deployment, Failure> {
        self.facts.hooks_run = run
            .into_iter()
            .map(|one| (one.service, one.revision))
            .collect();
        self.snapshot = match self.merge_again(context).await? {
            Some(snapshot) => snapshot,
            None => snapshot::take(&self.project.namespace, context).await?,
        };
        self.compare_secrets(context).await?;
        let deployment = self.settle(context).await?;
        match &deployment.hooks {
            Some(hooks) => Err(hooks.overtaken().into()),
            None => Ok(deployment),
        }
    }

    async fn settle(&mut self, context: &mut Context) -> Result<Deployment, Failure> {
        loop {
            match decide(&self.project, &self.options, &self.facts, &self.snapshot) {
                Ok(deployment) => return Ok(deployment),
                Err(Undecided::Refused(refusal)) => return Err(refusal.into()),
                Err(Undecided::Elsewhere(namespace)) => {
                    if let Some(file) = &self.file {
                        self.project = file::read(file, Some(&namespace), context)?;
                    }
                    self.snapshot = snapshot::take(&self.project.namespace, context).await?;
                    self.options.is_moved = true;
                }
                Err(Undecided::Builds(project)) => {
                    let built = build::images(&project, &self.snapshot, context).await?;
                    self.facts.built.extend(built);
                }
                Err(Undecided::Images(lookup)) => {
                    // Looking up private images needs the logins.
                    let namespace = &lookup.namespace;
                    self.bring_logins(namespace, &lookup.registries, context)
                        .await?;
                    let answers = images::answers(namespace, lookup.questions, context).await?;
                    self.facts.images.extend(answers);
                }
            }
        }
    }

    /// Creates everything that must exist before the services do. The content of secrets may change the services.
    pub(in crate::commands) async fn prepare(
        &mut self,
        mut deployment: Deployment,
        context: &mut Context,
    ) -> Result<Deployment, Failure> {
        let mut new = deployment.project.items.iter();
        if new.any(|item| items::may_change(item, &self.snapshot)) || !deployment.seeds.is_empty() {
            // Plan first, so that a refused deploy stores no secret, config or file.
            if self.options.canary.is_some() || self.snapshot.roaming().next().is_some() {
                deployment = self.foresee(deployment, context).await?;
            }
            let accepted = super::check(&deployment.request, self.brings_data, context).await?;
            (self.options.share_data, self.options.accept) = (accepted.share_data, accepted.risks);
            deployment.request.accept.clone_from(&self.options.accept);
            deployment.request.share_data = self.options.share_data;
        }
        for folder in &deployment.folders {
            // If the user may not create the folder, the engine does; it runs as root.
            let _not_permitted = std::fs::create_dir_all(folder);
        }
        for seed in &deployment.seeds {
            seeds::send(seed, context).await?;
        }
        let namespace = &deployment.project.namespace;
        self.bring_logins(namespace, &deployment.registries, context)
            .await?;
        items::sweep(&deployment.outdated, context).await;
        let sealed = items::put(
            &deployment.project.items,
            |item| adds_keys(item, &self.options, &self.snapshot),
            context,
        )
        .await?;
        if sealed.is_empty() {
            return Ok(deployment);
        }
        self.facts.sealed.extend(sealed);
        self.settle(context).await
    }

    /// Decides like [`Self::prepare`], but creates nothing.
    pub(in crate::commands) async fn foresee(
        &mut self,
        deployment: Deployment,
        context: &mut Context,
    ) -> Result<Deployment, Failure> {
        let items = &deployment.project.items;
        self.facts
            .sealed
            .extend(items::foresee(items, &self.snapshot, &context.client).await?);
        match self.facts.sealed.is_empty() {
            true => Ok(deployment),
            false => self.settle(context).await,
        }
    }

    /// The content that a secret or config has after the deploy, if it is known.
    pub(in crate::commands) fn content_of(&self, item: &ProjectItem) -> Option<ContentId> {
        self.facts.content_of(item)
    }

    /// Merges the files into the stored objects as they are now. `None` if they are the whole project.
    async fn merge_again(&mut self, context: &mut Context) -> Result<Option<Snapshot>, Failure> {
        let Some(file) = self
            .file
            .as_ref()
            .filter(|_| self.project.origin.basis.is_some())
        else {
            return Ok(None);
        };
        let merged = Box::pin(objects::merged(file, &self.options, context)).await?;
        Ok(merged.map(|(project, snapshot)| {
            self.facts.paths = files::facts(&project, context).paths;
            self.project = project;
            snapshot
        }))
    }

    /// Decides again on a fresh snapshot of the cluster.
    pub(super) async fn renew(&mut self, context: &mut Context) -> Result<Deployment, Failure> {
        let merged = self.merge_again(context).await?;
        let is_merged = merged.is_some();
        let now = match merged {
            Some(snapshot) => snapshot,
            None => snapshot::take(&self.project.namespace, context).await?,
        };
        let before = std::mem::replace(&mut self.snapshot, now);
        // This deploy has already changed its secrets and configs, but the decision depends on their earlier content.
        for (kind, now, before) in [
            (ItemKind::Secret, &mut self.snapshot.secrets, before.secrets),
            (ItemKind::Config, &mut self.snapshot.configs, before.configs),
        ] {
            let is_own = |known: &ItemSummary| {
                let mut items = self.project.items.iter();
                !is_merged || items.any(|item| item.kind == kind && item.key == known.name)
            };
            now.retain(|known| !is_own(known));
            now.extend(before.into_iter().filter(is_own));
        }
        self.settle(context).await
    }

    async fn bring_logins(
        &mut self,
        namespace: &str,
        registries: &BTreeSet<String>,
        context: &mut Context,
    ) -> Result<(), Failure> {
        if self.options.is_look || std::mem::replace(&mut self.has_logins, true) {
            return Ok(());
        }
        let owner = match self.options.kind {
            Kind::Single => "",
            Kind::Project | Kind::Once(_) => &self.project.name,
        };
        logins::bring(registries, (namespace, owner), &self.snapshot, context).await
    }
}
