//! Tracks which namespaces may use images that were pulled with a login.
//!
//! The engine serves a local image to any container that names it. So a namespace that did not pull a private image may
//! use it only if the registry accepts that namespace's own login. This is checked once per image and version of the
//! login. An upload belongs to the namespaces that sent it, and a node's build to its own. Other images are open to all.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_state::model::template_namespace;
use dunlin_state::model::{ContentId, ImageRef, SlotId};

use super::super::super::StartError;
use super::super::kept::Kept;
use super::super::{Engine, Inner};
use super::Image;
use super::registry::ASK;

/// The table's file in the data directory. Without it, private images would be open to all after a restart.
const FILE: &str = "private-images.json";

/// Number of entries from which the images that the engine no longer has are pruned.
const MANY: usize = 1_000;

/// Maximum number of namespaces remembered for one image. Beyond that, they are checked again.
const MAX_NAMESPACES: usize = 1_000;

/// The login with which a namespace got access to an image. `None` if it needed no login.
type Opener = Option<ContentId>;

/// The namespaces that may use each image that was pulled with a login, keyed by the engine's image id. See the module
/// documentation.
#[derive(Debug)]
pub(super) struct Permits(Kept<BTreeMap<String, BTreeMap<String, Opener>>>);

/// Whether a namespace may use an image.
#[derive(Debug, PartialEq)]
pub(super) enum Permission {
    /// Every namespace may use the image.
    Open,
    /// The registry gave the image to this namespace with this login.
    Given(Opener),
    /// The image's registry must be asked.
    Unknown,
}

impl Permits {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self(Kept::read(data_dir, FILE))
    }

    pub(super) fn permission(&self, image: &str, namespace: &str) -> Permission {
        match self.0.get().get(image) {
            None => Permission::Open,
            Some(namespaces) => namespaces
                .get(template_namespace(namespace))
                .map_or(Permission::Unknown, |opener| Permission::Given(*opener)),
        }
    }

    /// Records that a namespace got an image with this login, and that the image is private for all others.
    pub(super) async fn close(&self, image: &str, namespace: &str, opener: Opener) {
        let change = |known: &mut BTreeMap<String, BTreeMap<String, Opener>>| {
            let namespaces = known.entry(image.to_owned()).or_default();
            if namespaces.len() >= MAX_NAMESPACES {
                namespaces.clear();
            }
            namespaces.insert(template_namespace(namespace).to_owned(), opener);
        };
        self.0.change(change).await;
    }

    /// Records that the registry gives this image without a login.
    pub(super) async fn open(&self, image: &str) {
        self.0.change(|known| drop(known.remove(image))).await;
    }

    /// Whether the table is large enough to prune.
    pub(super) fn are_many(&self) -> bool {
        self.0.get().len() >= MANY
    }

    /// Forgets all images but these.
    pub(super) async fn keep(&self, images: &BTreeSet<String>) {
        let is_there = |image: &String, _: &mut BTreeMap<String, Opener>| images.contains(image);
        self.0.change(|known| known.retain(is_there)).await;
    }
}

impl Inner {
    /// Checks that the slot's service may use a local image. `named` is the service's reference to it.
    pub(super) async fn permit_image(
        &self,
        engine: &Engine,
        image: &Image,
        named: &str,
        slot: &SlotId,
    ) -> Result<(), StartError> {
        let namespace = slot.service.namespace();
        if image.is_built_for_another(namespace) {
            return Err(StartError::permanent(format!(
                "image '{}' was built for another namespace",
                ImageRef::shown(named)
            )));
        }
        let permits = &self.images.permits;
        let permission = permits.permission(image.id(), namespace);
        if permission == Permission::Open {
            return Ok(());
        }
        let login = self.images.login(named, namespace);
        let opener = login.as_ref().map(|(version, _)| *version);
        if permission == Permission::Given(opener) {
            return Ok(());
        }
        let login = login.as_ref().map(|(_, login)| login);
        let Err(refusal) = self.images.ask_as(ASK, engine, named, login).await else {
            permits.close(image.id(), namespace, opener).await;
            return Ok(());
        };
        // A namespace keeps its existing access while the registry is unreachable or its login has expired.
        if matches!(permission, Permission::Given(_)) && (!refusal.is_final || login.is_some()) {
            return Ok(());
        }
        if self.is_vouched_for(image, named, slot).await {
            permits.close(image.id(), namespace, opener).await;
            return Ok(());
        }
        let (shown, registry) = (ImageRef::shown(named), ImageRef::new(named).registry());
        let reason = refusal.reason;
        Err(StartError::Failed {
            reason: format!(
                "image '{shown}' is private, and {registry} does not give it to namespace '{namespace}': \
                 {reason}; `dunlin -n {namespace} login {registry}` opens it"
            ),
            permanent: refusal.is_final,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_private_image_is_for_those_it_was_given_to_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let permits = Permits::read(dir.path());
        assert_eq!(permits.permission("a", "shop"), Permission::Open);
        let login = Some(ContentId([1; 16]));
        permits.close("a", "shop", login).await;
        for permits in [&permits, &Permits::read(dir.path())] {
            assert_eq!(permits.permission("a", "shop"), Permission::Given(login));
            assert_eq!(permits.permission("a", "blog"), Permission::Unknown);
            assert_eq!(permits.permission("b", "blog"), Permission::Open);
        }
        permits.close("b", "shop", login).await;
        permits.keep(&BTreeSet::from(["a".to_owned()])).await;
        assert_eq!(permits.permission("b", "blog"), Permission::Open);
        permits.open("a").await;
        assert_eq!(
            Permits::read(dir.path()).permission("a", "blog"),
            Permission::Open
        );
    }
}
