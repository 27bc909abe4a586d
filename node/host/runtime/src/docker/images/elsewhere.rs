//! Fetches registry images from other nodes while the registry does not deliver them: it is down, rate-limits this
//! node, or rejects an expired login.
//!
//! Only a registry can prove which content a digest refers to, because engines discard its manifests. So a majority of
//! the nodes that have the image must agree on its content, and the image that one of them sends must match that
//! content.

use std::collections::BTreeMap;

use dunlin_state::model::{ImageRef, SlotId};
use serde::{Deserialize, Serialize};

use super::super::{DockerRuntime, Engine, Inner};
use super::Image;
use super::borrow::{PAUSE, TRIES};
use super::peers::NotLent;
use super::registry::Refusal;

/// A node's description of an image that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The image's [content hash](ImageRef::content).
    pub content: String,
    /// Whether the image is restricted to the requesting namespace.
    pub private: bool,
}

impl DockerRuntime {
    /// Loads the archive of an image whose content an admin has vouched for, and makes it known by its name.
    pub(crate) async fn receive(
        &self,
        (image, content): (&str, &str),
        slot: &SlotId,
        lent: super::peers::Lent,
    ) -> Result<(), String> {
        let engine = self.inner.client().ok_or(super::NO_ENGINE)?;
        let by_content = ImageRef::pinned(image, &format!("{}{content}", ImageRef::LOCAL));
        let before = super::sweep::ids(&engine).await;
        let found = self
            .inner
            .take(&engine, &by_content, slot, (lent, false))
            .await
            .map_err(|refusal| refusal.reason)?;
        self.inner.images.names.learn(image, found.id()).await;
        self.inner.images.note(before.as_ref(), &found, image).await;
        Ok(())
    }

    /// Describes a local image to another node that has a replica in this namespace.
    pub(crate) async fn describe(
        &self,
        image: &str,
        namespace: &str,
    ) -> Result<Description, NotLent> {
        let engine = self.inner.client().ok_or(NotLent::No)?;
        let images = &self.inner.images;
        let (here, private) = images.for_namespace(&engine, image, namespace).await?;
        let content = here.content().ok_or(NotLent::No)?;
        Ok(Description { content, private })
    }
}

impl Inner {
    /// Fetches a registry image from other nodes, by the content hash that a majority of them report.
    pub(super) async fn borrow_pulled(
        &self,
        engine: &Engine,
        image: &str,
        slot: &SlotId,
    ) -> Result<Image, Refusal> {
        let described = self.described(image, slot).await?;
        let by_content = format!("{}{}", ImageRef::LOCAL, described.content);
        let by_content = ImageRef::pinned(image, &by_content);
        // The image may already be here under another name.
        let here = self.images.find(engine, &by_content).await;
        let found = match here.map_err(|error| Refusal::from(&error))? {
            Some(here) => here,
            None => self.borrow(engine, (image, &by_content), slot).await?,
        };
        if described.private {
            self.close(&found, image, slot.service.namespace()).await;
        }
        self.images.names.learn(image, found.id()).await;
        self.forget_gone(engine).await;
        Ok(found)
    }

    /// Whether other nodes confirm that the slot's namespace may use a local image.
    pub(super) async fn is_vouched_for(&self, image: &Image, named: &str, slot: &SlotId) -> bool {
        let described = self.described(named, slot).await;
        described.is_ok_and(|described| image.content() == Some(described.content))
    }

    async fn described(&self, image: &str, slot: &SlotId) -> Result<Description, Refusal> {
        let peers = self.images.peers.get();
        // Only the registry can resolve a tag.
        let peers = peers.filter(|_| ImageRef::new(image).digest.is_some());
        let Some(peers) = peers else {
            return Err(Refusal::transient("no other node can be asked for it"));
        };
        let mut described = peers.describe(image, slot).await;
        for _ in 1..TRIES {
            if !described.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            described = peers.describe(image, slot).await;
        }
        if described.is_empty() {
            return Err(Refusal::transient("no other node has it"));
        }
        let text = "other nodes do not agree on what it holds";
        agreed(described).ok_or_else(|| Refusal::transient(text))
    }
}

/// The description that more than half of the nodes agree on. The image is private if any of those nodes says so.
fn agreed(described: Vec<Description>) -> Option<Description> {
    let all = described.len();
    let mut contents: BTreeMap<String, (usize, bool)> = BTreeMap::new();
    for Description { content, private } in described {
        let (nodes, is_private) = contents.entry(content).or_default();
        *nodes += 1;
        *is_private |= private;
    }
    let mut contents = contents.into_iter();
    contents.find_map(|(content, (nodes, private))| {
        (2 * nodes > all).then_some(Description { content, private })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_the_nodes_say_what_an_image_holds() {
        let said = |all: &[(&str, bool)]| {
            let all = all.iter().map(|(content, private)| Description {
                content: (*content).to_owned(),
                private: *private,
            });
            agreed(all.collect()).map(|agreed| (agreed.content, agreed.private))
        };
        assert_eq!(said(&[("a", false)]), Some(("a".to_owned(), false)));
        let one_lies = [("b", false), ("a", false), ("a", true)];
        assert_eq!(said(&one_lies), Some(("a".to_owned(), true)));
        assert_eq!(said(&[("a", false), ("b", false)]), None);
        assert_eq!(said(&[]), None);
    }
}
