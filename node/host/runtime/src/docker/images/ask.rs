//! Chooses whether the engine or the daemon asks a registry for a manifest.
//!
//! Docker knows its proxies, mirrors and client certificates, but it always downloads the manifest and does not name the
//! image of each architecture. Podman cannot ask at all.

use std::time::Duration;

use dunlin_state::model::{ImageRef, RegistryLogin};
use dunlin_workloads::images::{Manifest, TagError};
use tokio::time::timeout;

use super::super::Engine;
use super::Images;
use super::registry::{self, ASK, Refusal};
use crate::registry::{Access, Registry};

const ASK_FOR_VOLUMES: Duration = Duration::from_secs(5);

impl Images {
    /// For repeated questions: the daemon asks, and the engine only if that fails.
    pub(super) async fn poll(
        &self,
        engine: &Engine,
        image: &str,
        namespace: &str,
    ) -> Result<Manifest, TagError> {
        if let Some(known) = ImageRef::new(image)
            .digest
            .and_then(|digest| self.manifests.get(digest))
        {
            return Ok(known);
        }
        let mut refused = None;
        if !engine.is_podman
            && let access = self.access(engine, image, namespace).await
            && !access.is_indirect
        {
            match timeout(ASK, self.ask_directly(image, access)).await {
                Ok(Err(error)) if !error.is_rate_limit() => {
                    refused = error.is_final.then_some(error);
                }
                Ok(answer) => return answer,
                Err(_elapsed) => {}
            }
        }
        let asked = self.ask(engine, image, namespace).await;
        asked.map_err(
            |Refusal {
                 reason, is_final, ..
             }| refused.unwrap_or(TagError { reason, is_final }),
        )
    }

    pub(super) async fn ask(
        &self,
        engine: &Engine,
        image: &str,
        namespace: &str,
    ) -> Result<Manifest, Refusal> {
        self.ask_within(ASK, engine, image, namespace).await
    }

    pub(super) async fn ask_within(
        &self,
        patience: Duration,
        engine: &Engine,
        image: &str,
        namespace: &str,
    ) -> Result<Manifest, Refusal> {
        let login = self.login(image, namespace);
        let login = login.as_ref().map(|(_, login)| login);
        match (self.ask_as(patience, engine, image, login).await, login) {
            // Retry without the login, as a pull does.
            (Err(refusal), Some(_)) if refusal.is_final => {
                let without = self.ask_as(patience, engine, image, None).await;
                without.map_err(|_same| refusal)
            }
            (asked, _) => asked,
        }
    }

    pub(super) async fn ask_as(
        &self,
        patience: Duration,
        engine: &Engine,
        image: &str,
        login: Option<&RegistryLogin>,
    ) -> Result<Manifest, Refusal> {
        let asked = async {
            if !engine.is_podman {
                return registry::ask(engine, image, login).await;
            }
            let access = Access {
                login: login.cloned(),
                ..self.access(engine, image, RegistryLogin::EVERYWHERE).await
            };
            Ok(self.ask_directly(image, access).await?)
        };
        let answer = timeout(patience, asked).await;
        answer.map_err(|_elapsed| Refusal::silence())?
    }

    /// The paths that an image declares as volumes, from the engine or else from its registry. Empty if neither says so
    /// in time: only the placement of a first replica depends on the answer.
    pub(super) async fn volumes(
        &self,
        engine: &Engine,
        image: &str,
        namespace: &str,
    ) -> Vec<String> {
        if let Ok(Some(here)) = self.find(engine, image).await {
            let config = here.found.config;
            return config.and_then(|config| config.volumes).unwrap_or_default();
        }
        let parts = ImageRef::new(image);
        let Some(digest) = parts.digest.filter(|_| parts.local_id().is_none()) else {
            return Vec::new();
        };
        let asked = async {
            let access = self.access(engine, image, namespace).await;
            if access.is_indirect {
                return None;
            }
            Registry::of(image, access).await.volumes(digest).await.ok()
        };
        let answer = timeout(ASK_FOR_VOLUMES, Box::pin(asked)).await;
        answer.ok().flatten().unwrap_or_default()
    }

    async fn ask_directly(&self, image: &str, access: Access) -> Result<Manifest, TagError> {
        let parts = ImageRef::new(image);
        let reference = parts.digest.or(parts.tag).unwrap_or("latest");
        let asked = async {
            let registry = Registry::of(image, access).await;
            registry.resolve(reference, &self.manifests).await
        };
        Box::pin(asked).await.map_err(|error| TagError {
            reason: format!("{}: {}", parts.registry(), error.reason),
            ..error
        })
    }
}
