//! Fetches an image from another node, and tries the next node on failure.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::SlotId;
use futures::StreamExt as _;
use futures::stream::BoxStream;

use super::Piles;
use super::peers::{Borrowed, ImagePeers, Lent};
use super::registry::Refusal;

/// Retry interval while all nodes that have an image are busy.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum retries while peers are busy: half an hour in all.
const BUSY_TRIES: usize = 1_800;

/// Number of tries before concluding that no node has an image, and the interval between them. Other nodes may not know
/// yet that this node has a replica that uses the image.
pub(super) const TRIES: usize = 6;
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// Number of nodes from which the local engine may reject an image. One node may send bad data, but if several are
/// rejected, the fault is local.
const WRONG: usize = 3;

/// The engines' error text when an image does not fit on the disk, whichever node sent it.
const FULL: &str = "no space left";

/// Retries until the image has arrived or no node is left to send it. `here` lists the layers that need not be sent,
/// and `take` gets a flag for whether the archive may lack some.
pub(super) async fn borrow<T, F>(
    peers: &dyn ImagePeers,
    (asked, slot): (&str, &SlotId),
    mut here: Piles,
    take: impl Fn(Lent, bool) -> F,
) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let (mut refused, mut failed, mut last) = (0, BTreeSet::new(), None);
    let mut wrong = 0;
    for _ in 0..BUSY_TRIES {
        match peers.borrow(asked, slot, &here, &failed).await {
            Borrowed::Coming { from, name, image } => {
                let may_lack_some = here != Piles::default();
                let (pieces, fault) = watched(image.pieces);
                let taken = take(Lent { pieces, ..image }, may_lack_some).await;
                let fault = fault.lock().unwrap_or_else(PoisonError::into_inner).take();
                let text = match (taken, fault) {
                    (Ok(taken), _) => return Ok(taken),
                    (Err(_cut), Some(fault)) => format!("{name} did not send all of it: {fault}"),
                    // Some engines reject an archive that omits layers, even if they have those layers.
                    (Err(refusal), None) if may_lack_some && !refusal.reason.contains(FULL) => {
                        let reason = refusal.reason;
                        tracing::info!(image = asked, reason, "asking for all layers of an image");
                        here = Piles::default();
                        continue;
                    }
                    (Err(refusal), None) => {
                        wrong += 1;
                        if wrong == WRONG || refusal.reason.contains(FULL) {
                            return Err(refusal);
                        }
                        format!("what {name} sent was refused: {}", refusal.reason)
                    }
                };
                tracing::warn!(
                    image = asked,
                    reason = text,
                    "an image did not come from another node"
                );
                failed.insert(from);
                last = Some(text);
            }
            Borrowed::Busy => tokio::time::sleep(BUSY_PAUSE).await,
            Borrowed::Nowhere(reason) => {
                refused += 1;
                if refused == TRIES || last.is_some() {
                    return Err(Refusal::transient(&last.unwrap_or(reason)));
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    Err(Refusal::transient("all nodes that have it are busy"))
}

type Fault = Arc<Mutex<Option<String>>>;

/// Wraps an archive stream and records the error that interrupted it. The engine only reports that the archive was
/// truncated.
fn watched(
    pieces: BoxStream<'static, io::Result<Bytes>>,
) -> (BoxStream<'static, io::Result<Bytes>>, Fault) {
    let fault = Fault::default();
    let noted = Arc::clone(&fault);
    let pieces = pieces.inspect(move |piece| {
        if let Err(error) = piece {
            let mut fault = noted.lock().unwrap_or_else(PoisonError::into_inner);
            *fault = Some(error.to_string());
        }
    });
    (pieces.boxed(), fault)
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{NodeId, Slot};
    use futures::future::{BoxFuture, FutureExt as _};
    use futures::stream::{self, TryStreamExt as _};

    use super::super::elsewhere::Description;
    use super::*;

    /// Nodes that have the image, each with whether it completes the transfer.
    struct Nodes(Vec<(NodeId, bool)>);

    impl ImagePeers for Nodes {
        fn describe<'a>(
            &'a self,
            _image: &'a str,
            _slot: &'a SlotId,
        ) -> BoxFuture<'a, Vec<Description>> {
            async { Vec::new() }.boxed()
        }

        fn borrow<'a>(
            &'a self,
            _image: &'a str,
            _slot: &'a SlotId,
            _here: &'a Piles,
            failed: &'a BTreeSet<NodeId>,
        ) -> BoxFuture<'a, Borrowed> {
            let next = self.0.iter().find(|(node, _)| !failed.contains(node));
            let borrowed = match next {
                None => Borrowed::Nowhere("no node has it".to_owned()),
                Some((node, is_whole)) => {
                    let end = match is_whole {
                        true => Ok(Bytes::from_static(b"c")),
                        false => Err(io::Error::other("the other node has gone")),
                    };
                    let pieces = [Ok(Bytes::from_static(b"ab")), end];
                    Borrowed::Coming {
                        from: *node,
                        name: format!("n{}", node.as_bytes()[0]),
                        image: Lent {
                            private: false,
                            pieces: stream::iter(pieces).boxed(),
                        },
                    }
                }
            };
            async { borrowed }.boxed()
        }
    }

    async fn taken(nodes: &[(u8, bool)]) -> Result<Vec<u8>, String> {
        let nodes = nodes.iter();
        let nodes = Nodes(
            nodes
                .map(|(n, whole)| (NodeId::from_bytes([*n; 32]), *whole))
                .collect(),
        );
        let slot = SlotId {
            service: "shop/web".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        let take = |lent: Lent, _| async move {
            let pieces: Result<Vec<Bytes>, io::Error> = lent.pieces.try_collect().await;
            let pieces = pieces.map_err(|_cut| Refusal::transient("unexpected EOF"))?;
            Ok(pieces.concat())
        };
        let borrowed = borrow(&nodes, ("web:1", &slot), Piles::default(), take).await;
        borrowed.map_err(|refusal| refusal.reason)
    }

    #[tokio::test]
    async fn an_image_that_does_not_arrive_whole_comes_from_the_next_node() {
        let whole = Ok(b"abc".to_vec());
        assert_eq!(taken(&[(1, false), (2, false), (3, true)]).await, whole);
        let error = taken(&[(1, false), (2, false)]).await.unwrap_err();
        assert_eq!(error, "n2 did not send all of it: the other node has gone");
    }

    #[tokio::test]
    async fn wrong_bytes_are_replaced_by_another_node_and_a_full_disk_is_the_end() {
        let nodes = (1..9).map(|n| (NodeId::from_bytes([n; 32]), true));
        let nodes = Nodes(nodes.collect());
        let slot = SlotId {
            service: "shop/web".parse().unwrap(),
            slot: Slot::Replica(0),
        };
        for (reason, times) in [("invalid diffID for layer 0", 3), ("no space left", 1)] {
            let asked = std::cell::Cell::new(0);
            let take = |_lent: Lent, _| {
                asked.set(asked.get() + 1);
                async { Err::<(), _>(Refusal::transient(reason)) }
            };
            let refused = borrow(&nodes, ("web:1", &slot), Piles::default(), take)
                .await
                .unwrap_err();
            assert_eq!((refused.reason.as_str(), asked.get()), (reason, times));
        }
        let asked = std::cell::Cell::new(0);
        let take = |_lent: Lent, _| {
            asked.set(asked.get() + 1);
            let is_right = asked.get() == 2;
            async move {
                is_right
                    .then_some(())
                    .ok_or_else(|| Refusal::transient("invalid"))
            }
        };
        assert!(
            borrow(&nodes, ("web:1", &slot), Piles::default(), take)
                .await
                .is_ok()
        );
    }
}
