//! Images of a private registry.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dunlin_runtime::{
    BorrowedImage, FoundImage, ImageDescription, ImagePeers, ImagePiles, LentImage, LookAtImage,
    RegistryAccess, SecretVault, SharedImage,
};
use dunlin_state::desired::{Desired, Item, Items};
use dunlin_state::model::{
    ContentId, ImageRef, NodeId, RegistryLogin, RuntimeKind, ServiceSpec, SlotId,
};
use dunlin_trust::{ContentKey, SealedKey, SecretKey};
use dunlin_workloads::{RuntimeCommand, RuntimeEvent, Workload, WorkloadId};
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{self, StreamExt as _};

use super::registry::Registry;
use super::support::{self, Lab};
use super::{CleanUp, IMAGE, container, docker, lab};

/// Its base64 form contains `+` and `/`, which the URL-safe alphabet replaces.
const PASSWORD: &str = "~~~???>>>";

/// Pushes an image to the registry, and removes it from the engine. Returns its name.
pub(crate) fn publish(registry: &Registry) -> String {
    let image = push(registry, IMAGE);
    docker(&["rmi", &image]);
    image
}

/// Tags an image for the registry, and pushes it there.
fn push(registry: &Registry, from: &str) -> String {
    let image = format!("{}/team/site:1", registry.name);
    let folder = tempfile::tempdir().unwrap();
    let login = data_encoding::BASE64.encode(format!("ann:{PASSWORD}").as_bytes());
    let config = serde_json::json!({ "auths": { registry.name.clone(): { "auth": login } } });
    std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
    docker(&["tag", from, &image]);
    let push = Command::new("docker")
        .env("DOCKER_CONFIG", folder.path())
        .args(["push", &image])
        .output()
        .unwrap();
    assert!(push.status.success(), "{push:?}");
    image
}

fn logins(own: &SecretKey, registry: &str, namespaces: &[&str]) -> Arc<Desired> {
    let mut items = Items::default();
    for (nth, namespace) in (0..).zip(namespaces) {
        let name = RegistryLogin::key(namespace, registry).unwrap();
        let login = RegistryLogin {
            username: "ann".to_owned(),
            password: PASSWORD.to_owned(),
            ..RegistryLogin::default()
        };
        let key = ContentKey::new([nth; 32]);
        let value = serde_json::to_vec(&login).unwrap();
        let sealed = key.seal(&name.to_string(), [nth; 24], &value).unwrap();
        let ephemeral = [nth + 9; 32];
        let boxed = SealedKey::seal(&own.public(), ephemeral, &name.to_string(), &sealed, &key);
        let node = NodeId::from_bytes(own.public().0);
        let item = Item {
            version: 1,
            content: ContentId::of(&sealed),
            stored: sealed.into(),
            boxes: BTreeMap::from([(node, boxed.unwrap().into())]),
            labels: BTreeMap::new(),
            updated: 0,
            signer: None,
        };
        items.secrets.insert(name, Arc::new(item));
    }
    Arc::new(Desired {
        items: items.into(),
        ..Desired::default()
    })
}

/// Starts a replica in a namespace, and returns why it did not start.
async fn start(lab: &mut Lab, namespace: &str, attempt: u32, spec: &ServiceSpec) -> Option<String> {
    let id = WorkloadId {
        slot: SlotId {
            service: format!("{namespace}/web").parse().unwrap(),
            ..support::id(0).slot
        },
        epoch: 7,
        attempt,
    };
    let workload = Workload {
        id: id.clone(),
        revision: lab.revision.clone(),
        spec: Arc::new(spec.clone()),
        node_name: "here".into(),
        node: lab.config.node,
        volumes: BTreeSet::new(),
        files: Vec::new(),
        given: BTreeMap::new(),
        reports_outputs: false,
        part_of: None,
        lease_ms: None,
        addresses: Vec::new(),
    };
    lab.send(RuntimeCommand::Start(Box::new(workload))).await;
    loop {
        match lab.next().await {
            RuntimeEvent::Preparing(_) => {}
            RuntimeEvent::Started(running) => {
                assert_eq!(running.id, id);
                lab.live.push(id);
                return None;
            }
            RuntimeEvent::StartFailed { reason, .. } => return Some(reason.for_log_readers()),
            other => panic!("{other:?}"),
        }
    }
}

// The registry must respond while the test blocks on `docker push`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_image_is_for_namespaces_with_a_login_also_when_it_is_here() {
    // Without an engine, this prints a notice and the test returns.
    let Some(there) = lab().await else { return };
    drop(there);
    let registry = Registry::start("ann", PASSWORD).await;
    let image = publish(&registry);
    let mut seed = [0; 32];
    seed.copy_from_slice(support::node().as_bytes());
    let own = SecretKey::from_seed(seed);
    let node = NodeId::from_bytes(own.public().0);
    let vault = SecretVault::in_memory(own.clone());
    let mut lab = Lab::with_vault(RuntimeKind::Docker, node, Arc::clone(&vault)).await;
    let mut offers = lab.handle.watch();
    let engine = offers.wait_for(|offer| offer.engine.is_some());
    let waited = tokio::time::timeout(std::time::Duration::from_secs(60), engine).await;
    waited.unwrap().unwrap();
    let _clean = CleanUp(node);
    let mut spec = container("exec sleep 60");
    spec.image.clone_from(&image);

    let refused = start(&mut lab, "shop", 0, &spec).await.unwrap();
    let remedy = format!("`dunlin -n shop login {}`", registry.name);
    assert!(refused.contains(&remedy), "{refused}");

    vault.set_desired(&logins(&own, &registry.name, &["shop"]));
    assert_eq!(start(&mut lab, "shop", 1, &spec).await, None);

    // The image is in the engine now, but still private.
    let refused = start(&mut lab, "blog", 0, &spec).await.unwrap();
    assert!(refused.contains("is private"), "{refused}");
    vault.set_desired(&logins(&own, &registry.name, &["shop", "blog"]));
    assert_eq!(start(&mut lab, "blog", 1, &spec).await, None);
    let asked = registry.asked("/manifests/");
    lab.stop_all().await;

    // A namespace that has been granted the image is not checked again, even by the next daemon.
    let mut lab = lab.restart().await;
    let mut other = spec.clone();
    other.environment.insert("A".into(), "b".into());
    lab.revision = "r2".to_owned();
    assert_eq!(start(&mut lab, "blog", 2, &other).await, None);
    assert_eq!(registry.asked("/manifests/"), asked);
    lab.stop_all().await;
    docker(&["rmi", "-f", &image]);
}

/// Other nodes that have an image for one namespace. The first node sends the wrong image.
struct Others {
    described: ImageDescription,
    archives: Vec<Vec<u8>>,
    asked: AtomicUsize,
}

impl ImagePeers for Others {
    fn describe<'a>(
        &'a self,
        _image: &'a str,
        slot: &'a SlotId,
    ) -> BoxFuture<'a, Vec<ImageDescription>> {
        let is_given = slot.service.namespace() == "shop";
        let described = is_given.then(|| self.described.clone());
        async { Vec::from_iter(described) }.boxed()
    }

    fn borrow<'a>(
        &'a self,
        _image: &'a str,
        _slot: &'a SlotId,
        _here: &'a ImagePiles,
        failed: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, BorrowedImage> {
        let nth = self.asked.fetch_add(1, Ordering::Relaxed);
        // The first node is asked once more, for all layers.
        assert_eq!(failed.len(), nth / 2, "a node is asked again");
        let pieces = self.archives[nth]
            .chunks(30_000)
            .map(Bytes::copy_from_slice);
        let pieces: Vec<_> = pieces.map(Ok).collect();
        let borrowed = BorrowedImage::Coming {
            from: support::node(),
            name: format!("n{nth}"),
            image: LentImage {
                private: true,
                pieces: stream::iter(pieces).boxed(),
            },
        };
        async { borrowed }.boxed()
    }
}

/// Makes an image that differs from all others by a label. Returns its id, which Podman prints without `sha256:`.
fn commit(made: &str) -> String {
    let container = docker(&["create", IMAGE, "true"]);
    let id = docker(&[
        "commit",
        "--change",
        &format!("LABEL made={made}"),
        &container,
    ]);
    docker(&["rm", &container]);
    format!("sha256:{}", id.trim_start_matches("sha256:"))
}

fn saved(image: &str) -> Vec<u8> {
    let saved = Command::new("docker").args(["save", image]).output();
    let saved = saved.unwrap();
    assert!(saved.status.success(), "{saved:?}");
    saved.stdout
}

// The registry must respond while the test blocks on `docker push`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_comes_from_other_nodes_while_its_registry_is_down() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let id = commit("there");
    let registry = Registry::open().await;
    let image = push(&registry, &id);
    let digest = &registry.digest("1");
    let found = lab
        .handle
        .look_up_image((&id, None), "shop", LookAtImage::Here);
    let FoundImage::Here(content) = found.await else {
        panic!("it is named by its id");
    };
    let others = Arc::new(Others {
        described: ImageDescription {
            content,
            private: true,
        },
        archives: vec![saved(IMAGE), saved(IMAGE), saved(&id)],
        asked: AtomicUsize::new(0),
    });
    docker(&["rmi", "-f", &image, &id]);
    drop(registry);

    let mut spec = container("exec sleep 60");
    spec.image = ImageRef::pinned(&image, digest);
    assert!(start(&mut lab, "shop", 0, &spec).await.is_some(), "alone");
    lab.handle.ask_for_images_at(Arc::clone(&others) as _);
    assert_eq!(start(&mut lab, "shop", 1, &spec).await, None);
    assert_eq!(others.asked.load(Ordering::Relaxed), 3);
    let refused = start(&mut lab, "blog", 0, &spec).await.unwrap();
    assert!(refused.contains("is private"), "{refused}");
    lab.stop_all().await;

    // The next daemon also finds the image.
    let mut lab = lab.restart().await;
    spec.environment.insert("A".into(), "b".into());
    lab.revision = "r2".to_owned();
    assert_eq!(start(&mut lab, "shop", 2, &spec).await, None);
    lab.stop_all().await;
    docker(&["rmi", "-f", &id]);
}

/// Nodes that have no image, but offer a shared pull from this reference.
struct Sharing(String);

impl ImagePeers for Sharing {
    fn describe<'a>(&'a self, _: &'a str, _: &'a SlotId) -> BoxFuture<'a, Vec<ImageDescription>> {
        async { Vec::new() }.boxed()
    }

    fn borrow<'a>(
        &'a self,
        _: &'a str,
        _: &'a SlotId,
        _: &'a ImagePiles,
        _: &'a BTreeSet<NodeId>,
    ) -> BoxFuture<'a, BorrowedImage> {
        async { BorrowedImage::Nowhere(String::new()) }.boxed()
    }

    fn share<'a>(
        &'a self,
        _: &'a str,
        _: &'a SlotId,
        _: RegistryAccess,
    ) -> BoxFuture<'a, Option<SharedImage>> {
        let (reference, open) = (self.0.clone(), Box::new(()));
        async { Some(SharedImage { reference, open }) }.boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_replaces_wrong_bytes_of_a_shared_pull() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let id = commit("together");
    let registry = Registry::open().await;
    let image = push(&registry, &id);
    let by_digest = format!("{}@{}", ImageRef::new(&image).name, registry.digest("1"));
    docker(&["rmi", "-f", &image, &id]);
    let liar = registry.corrupted().await;
    let shared = by_digest.replace(&registry.name, &liar.name);
    lab.handle.ask_for_images_at(Arc::new(Sharing(shared)));

    let mut spec = container("exec sleep 60");
    spec.image = ImageRef::pinned(&image, ImageRef::new(&by_digest).digest.unwrap());
    assert_eq!(start(&mut lab, "shop", 0, &spec).await, None);
    assert!(
        liar.asked("/blobs/") > 0,
        "the wrong bytes were never offered"
    );
    assert_eq!(docker(&["inspect", "--format", "{{.Id}}", &by_digest]), id);
    lab.stop_all().await;
    docker(&["rmi", "-f", &id]);
}

/// The tag may refer to another image by then, and engines do not agree on image ids.
#[tokio::test]
async fn an_image_of_no_registry_is_found_by_what_it_holds() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let image = "dunlin-test/local:1";
    let id = commit("here");
    docker(&["tag", &id, image]);
    let found = lab
        .handle
        .look_up_image((image, None), "shop", LookAtImage::Here);
    let FoundImage::Here(content) = found.await else {
        panic!("no registry has it");
    };
    docker(&["tag", IMAGE, image]);

    let mut spec = container("exec sleep 60");
    spec.image = ImageRef::pinned(image, &format!("{}{content}", ImageRef::LOCAL));
    assert_eq!(start(&mut lab, "shop", 0, &spec).await, None);
    let label = format!("label=io.dunlin.node={}", lab.config.node);
    let running = docker(&["ps", "-q", "--filter", &label]);
    let made = docker(&["inspect", "--format", "{{.Image}}", &running]);
    assert_eq!(made, id);
    lab.stop_all().await;
    docker(&["rmi", "-f", image, &id]);
}
