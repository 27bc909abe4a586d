//! Connections on the direct path, which the replica's node does not carry.

use dunlin_clients::{DirectPaths, RemoteReplica};

use super::*;

#[tokio::test]
async fn a_replica_counts_as_used_until_its_last_direct_connection_ends() {
    let (a, b) = (node(0), node(1));
    let (_replica, at) = listen().await;
    join(&[&a, &b], 1, at, |_| {});
    let (target, service) = (target(at), service());
    let first = a.node_link.hold(&target, &service).await.unwrap();
    let second = a.node_link.hold(&target, &service).await.unwrap();
    assert!(Arc::ptr_eq(&first, &second), "connections share a stream");
    let slot = SlotId {
        service,
        slot: target.slot,
    };
    let becomes = async |is_used| {
        let waiting = async {
            while b.node_link.is_used(&slot) != is_used {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(10), waiting).await.unwrap();
    };
    becomes(true).await;
    drop((first, second));
    becomes(false).await;

    let (paths, node, slot) = (DirectPaths::default(), target.node, slot.clone());
    paths.set_called([RemoteReplica { node, slot }].into());
    tokio::spawn(Arc::clone(&a.node_link).hold_called(paths.clone()));
    becomes(true).await;
    paths.set_called([].into());
    becomes(false).await;
}
