//! Methods of the client that fill in a request, unwrap a list, or use a transport in their own way.

use dunlin_model::{ItemKey, ItemKind, LogTarget, RegistryLogin, RunId, ServiceKey};

use super::{Client, ClientError, ExecInput, ExecOutput, NONE, Redeemed, connection, exec, redeem};
use crate::*;

impl Client {
    pub async fn nodes(&self) -> Result<Vec<Node>, ClientError> {
        let query = NodeQuery::default();
        let list = self.json::<op::Nodes>(&(), &query, NONE).await?;
        Ok(list.nodes)
    }

    /// Lists all nodes, with their usage and the network path from the answering node to each.
    pub async fn nodes_and_paths(&self) -> Result<Vec<Node>, ClientError> {
        let query = NodeQuery {
            paths: true,
            usage: true,
        };
        let list = self.json::<op::Nodes>(&(), &query, NONE).await?;
        Ok(list.nodes)
    }

    pub async fn set_availability(
        &self,
        node: &str,
        request: AvailabilityRequest,
    ) -> Result<ChangeResponse, ClientError> {
        self.json::<op::Availability>(node, NONE, &request).await
    }

    pub async fn join(&self, ticket: &str) -> Result<ChangeResponse, ClientError> {
        let ticket = ticket.to_owned();
        self.json::<op::Join>(&(), NONE, &JoinRequest { ticket })
            .await
    }

    pub async fn submit(
        &self,
        query: &SubmissionQuery,
        files: Vec<u8>,
    ) -> Result<SubmissionAnswer, ClientError> {
        if query.step != SubmissionStep::Plan {
            self.check_version(op::Submit::ROUTE).await?;
        }
        let path = op::Submit::path(&(), query);
        let call = connection::upload(self, &path, FILE_TYPE, files);
        let answer = self.within(self.timeout, call).await?;
        serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))
    }

    pub async fn upload_program(&self, file: Vec<u8>) -> Result<UpgradeFile, ClientError> {
        let call = connection::upload(self, op::UploadProgram::PATH, FILE_TYPE, file);
        let answer = self.within(self.timeout, call).await?;
        serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))
    }

    pub async fn namespaces(&self) -> Result<Vec<NamespaceSummary>, ClientError> {
        let list = self.json::<op::Namespaces>(&(), NONE, NONE).await?;
        Ok(list.namespaces)
    }

    pub async fn services(&self, query: &ServiceQuery) -> Result<Vec<ServiceSummary>, ClientError> {
        let list = self.json::<op::Services>(&(), query, NONE).await?;
        Ok(list.services)
    }

    pub async fn scale(
        &self,
        service: &ServiceKey,
        replicas: u32,
    ) -> Result<ChangeResponse, ClientError> {
        let request = ScaleRequest {
            replicas,
            share_data: false,
        };
        self.scale_as(service, &request).await
    }

    pub async fn items(
        &self,
        kind: ItemKind,
        query: &ItemQuery,
    ) -> Result<Vec<ItemSummary>, ClientError> {
        let list = match kind {
            ItemKind::Secret => self.json::<op::Secrets>(&(), query, NONE).await,
            ItemKind::Config => self.json::<op::Configs>(&(), query, NONE).await,
        };
        Ok(list?.items)
    }

    pub async fn item(&self, kind: ItemKind, key: &ItemKey) -> Result<ItemDetail, ClientError> {
        match kind {
            ItemKind::Secret => self.json::<op::Secret>(key, NONE, NONE).await,
            ItemKind::Config => self.json::<op::Config>(key, NONE, NONE).await,
        }
    }

    pub async fn put_item(
        &self,
        kind: ItemKind,
        key: &ItemKey,
        request: &ItemRequest,
    ) -> Result<ChangeReport, ClientError> {
        match kind {
            ItemKind::Secret => self.json::<op::PutSecret>(key, NONE, request).await,
            ItemKind::Config => self.json::<op::PutConfig>(key, NONE, request).await,
        }
    }

    pub async fn remove_item(
        &self,
        kind: ItemKind,
        key: &ItemKey,
    ) -> Result<ChangeResponse, ClientError> {
        match kind {
            ItemKind::Secret => self.json::<op::RemoveSecret>(key, NONE, NONE).await,
            ItemKind::Config => self.json::<op::RemoveConfig>(key, NONE, NONE).await,
        }
    }

    pub async fn test_alert(&self, secret: &ItemKey) -> Result<ChangeResponse, ClientError> {
        self.json::<op::TestAlert>(&routes::receiver(secret), NONE, NONE)
            .await
    }

    pub async fn silence_alert(
        &self,
        secret: &ItemKey,
        request: SilenceRequest,
    ) -> Result<ChangeResponse, ClientError> {
        self.json::<op::SilenceAlert>(&routes::receiver(secret), NONE, &request)
            .await
    }

    pub async fn test_log_target(&self, secret: &ItemKey) -> Result<ChangeResponse, ClientError> {
        let name = LogTarget::name(secret).unwrap_or_default();
        let target = (secret.namespace().to_owned(), name.to_owned());
        self.json::<op::TestLogTarget>(&target, NONE, NONE).await
    }

    pub async fn cancel_run(
        &self,
        job: &ServiceKey,
        run: &RunId,
    ) -> Result<ChangeResponse, ClientError> {
        self.json::<op::CancelRun>(&(job.clone(), run.clone()), NONE, NONE)
            .await
    }

    pub async fn jobs(&self, query: &JobQuery) -> Result<Vec<JobSummary>, ClientError> {
        let list = self.json::<op::Jobs>(&(), query, NONE).await?;
        Ok(list.jobs)
    }

    pub async fn steer(
        &self,
        service: &ServiceKey,
        step: RolloutStep,
    ) -> Result<ChangeReport, ClientError> {
        self.json::<op::Steer>(
            service,
            NONE,
            &RolloutRequest {
                to: String::new(),
                step,
                accept: String::new(),
                aborts: false,
            },
        )
        .await
    }

    pub async fn convergence(
        &self,
        query: &ConvergenceQuery,
    ) -> Result<Vec<ServiceProgress>, ClientError> {
        let list = self.json::<op::Convergence>(&(), query, NONE).await?;
        Ok(list.services)
    }

    /// The first output frame is [`ExecFrame::Started`]. Dropping the output ends the command.
    pub async fn exec(
        &self,
        service: &ServiceKey,
        start: ExecStart,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.command::<op::Exec>(op::Exec::path(service, NONE), start)
            .await
    }

    /// Attaches to the job of an attended one-off run.
    pub async fn attach_one_off(
        &self,
        job: &ServiceKey,
        start: ExecStart,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.command::<op::AttachOneOff>(op::AttachOneOff::path(job, NONE), start)
            .await
    }

    async fn command<O: Operation>(
        &self,
        path: String,
        start: ExecStart,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.check_version(O::ROUTE).await?;
        let first = ExecFrame::Start(Box::new(start));
        self.within(self.timeout, exec::open(self, &path, &first))
            .await
    }

    /// Returns the cluster's root key and the certificate chain for the credentials' key, both verified.
    pub async fn redeem(&self, ticket: &dunlin_trust::Ticket) -> Result<Redeemed, ClientError> {
        self.within(self.timeout, redeem::redeem(self, ticket))
            .await
    }

    pub async fn volumes(&self, query: &VolumeQuery) -> Result<Vec<Volume>, ClientError> {
        Ok(self.volume_list(query).await?.volumes)
    }

    /// Like [`Self::volumes`], but with the volumes of drivers.
    pub async fn volume_list(&self, query: &VolumeQuery) -> Result<VolumeList, ClientError> {
        self.json::<op::Volumes>(&(), query, NONE).await
    }

    pub async fn backup_targets(&self) -> Result<Vec<BackupTarget>, ClientError> {
        let list = self.json::<op::BackupTargets>(&(), NONE, NONE).await?;
        Ok(list.targets)
    }

    pub async fn images(
        &self,
        namespace: &str,
        images: Vec<ImageQuestion>,
    ) -> Result<Vec<ImageContent>, ClientError> {
        let request = ImagesRequest { images };
        let list = self.json::<op::Images>(namespace, NONE, &request).await?;
        Ok(list.images)
    }

    pub async fn image_layers(
        &self,
        namespace: &str,
        layers: Vec<String>,
    ) -> Result<usize, ClientError> {
        let request = LayersRequest { layers };
        let list = self
            .json::<op::ImageLayers>(namespace, NONE, &request)
            .await?;
        Ok(list.there)
    }

    pub async fn stored_images(&self) -> Result<Vec<StoredImages>, ClientError> {
        let list = self.json::<op::StoredImages>(&(), NONE, NONE).await?;
        Ok(list.nodes)
    }

    pub async fn prune_images(&self, prune: PruneImages) -> Result<Vec<StoredImages>, ClientError> {
        let list = self.json::<op::PruneImages>(&(), NONE, &prune).await?;
        Ok(list.nodes)
    }

    pub async fn check_login(
        &self,
        namespace: &str,
        registry: &str,
        login: &RegistryLogin,
    ) -> Result<LoginVerdict, ClientError> {
        let (registry, login) = (registry.to_owned(), login.clone());
        self.json::<op::CheckLogin>(namespace, NONE, &LoginCheck { registry, login })
            .await
    }
}
