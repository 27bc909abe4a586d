//! Resolves a tag to its digest and its architectures.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};

use data_encoding::HEXLOWER;
use dunlin_workloads::images::{Manifest, TagError};
use hyper::Method;
use hyper::header::ACCEPT;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{MANIFESTS, Registry, read, refusal, whole};

const MAX_KEPT: usize = 1_024;

/// The most volumes of an image that are listed.
const MAX_VOLUMES: usize = 64;

/// Limits for the entries of an index, and for the bytes of their architectures and digests.
const MAX_PLATFORMS: usize = 64;
const MAX_TEXT: usize = 160;

/// The manifests that were used last. Docker Hub counts each download of one as a pull.
#[derive(Debug, Default)]
pub(crate) struct Manifests(Mutex<VecDeque<Manifest>>);

impl Manifests {
    pub(crate) fn get(&self, digest: &str) -> Option<Manifest> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = kept.iter().position(|known| known.digest == digest)?;
        let found = kept.remove(at)?;
        kept.push_front(found.clone());
        Some(found)
    }

    fn keep(&self, manifest: Manifest) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.push_front(manifest);
        kept.truncate(MAX_KEPT);
    }
}

impl Registry {
    /// Always asks the registry, so success also shows that the login opens the image.
    pub(crate) async fn resolve(
        &self,
        reference: &str,
        known: &Manifests,
    ) -> Result<Manifest, TagError> {
        let path = format!("/v2/{}/manifests/{reference}", self.path);
        let head = self
            .request(Method::HEAD, &path, &[(ACCEPT, MANIFESTS.join(", "))])
            .await?;
        // Some proxies of registries have no `HEAD`.
        if !matches!(head.status().as_u16(), 200 | 405 | 501) {
            return Err(refusal(head.status()));
        }
        let named = head.headers().get("docker-content-digest");
        if let Some(known) = named.and_then(|digest| known.get(digest.to_str().ok()?)) {
            return Ok(known);
        }
        let (_kind, bytes) = self.manifest(reference).await?;
        let digest = digest_of(&bytes);
        if let Some(known) = known.get(&digest) {
            return Ok(known);
        }
        let parsed: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let archs = match (
            parsed["manifests"].as_array(),
            parsed["config"]["digest"].as_str(),
        ) {
            (Some(all), _) => of_platforms(
                all.iter()
                    .map(|one| (&one["platform"], one["digest"].as_str())),
            ),
            (None, Some(config)) => {
                of_platforms([(&self.config(config).await?, Some(digest.as_str()))])
            }
            (None, None) => return Err("its answer is no manifest".into()),
        };
        let manifest = Manifest { digest, archs };
        known.keep(manifest.clone());
        Ok(manifest)
    }

    /// The paths that an image declares as volumes. Those of its first platform stand for all.
    pub(crate) async fn volumes(&self, digest: &str) -> Result<Vec<String>, TagError> {
        let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
        let (_kind, bytes) = self.manifest(digest).await?;
        let mut manifest = parse(&bytes);
        let mut platforms = manifest["manifests"].as_array().into_iter().flatten();
        let first = platforms.find(|one| one["platform"]["os"] == "linux");
        if let Some(digest) = first.and_then(|one| one["digest"].as_str()) {
            let (_kind, bytes) = self.manifest(digest).await?;
            manifest = parse(&bytes);
        }
        let config = manifest["config"]["digest"].as_str();
        let config = self
            .config(config.ok_or("its answer is no manifest")?)
            .await?;
        let volumes = config["config"]["Volumes"]
            .as_object()
            .into_iter()
            .flatten();
        Ok(volumes
            .map(|(path, _)| path.clone())
            .take(MAX_VOLUMES)
            .collect())
    }

    /// The configuration of an image. It is checked, because what it says is kept for all registries.
    pub(crate) async fn config(&self, digest: &str) -> Result<Value, TagError> {
        let path = format!("/v2/{}/blobs/{digest}", self.path);
        let answer = whole(self.request(Method::GET, &path, &[]).await?).await?;
        let config = read(&answer)?;
        match digest_of(answer.body()) == digest {
            true => Ok(config),
            false => Err("it sends a configuration that does not match its digest".into()),
        }
    }
}

pub(super) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes)))
}

/// The architectures of nodes that can run an image for these platforms, each with the digests that it would use.
pub(crate) fn of_platforms<'a>(
    platforms: impl IntoIterator<Item = (&'a Value, Option<&'a str>)>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut archs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let is_sane = |text: &&str| (1..=MAX_TEXT).contains(&text.len());
    for (platform, digest) in platforms.into_iter().take(MAX_PLATFORMS) {
        if platform["os"].as_str().is_none_or(|os| os == "linux")
            && let Some(arch) = platform["architecture"].as_str().filter(is_sane)
        {
            let own = archs.entry(arch.to_owned()).or_default();
            own.extend(digest.filter(is_sane).map(str::to_owned));
        }
    }
    for (narrow, wide) in [("386", "amd64"), ("arm", "arm64")] {
        // Engines use an image for the 32-bit architecture if there is no other.
        if let Some(digests) = archs.get(narrow).cloned() {
            archs.entry(wide.to_owned()).or_insert(digests);
        }
    }
    archs
}
