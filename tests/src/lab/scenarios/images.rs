//! Images travel between nodes. `docker-images` counts bytes with small images; `images` times large ones on slow links.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use super::containers::gone;
use super::{key, ready};
use crate::lab::cost::resident_mb;
use crate::lab::engine::checked;
use crate::lab::net::LabError;
use crate::lab::registry::Registry;
use crate::lab::{Figures, Host, Lab, eventually};

/// Speed of every link in a measurement: slow enough that two processors can fill those of five hosts.
const LINK: &str = "200mbit";

pub(super) async fn check(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    let layers = [20, 20];
    let registry = Registry::start(lab).await?;
    let image = registry.push(lab, "shared:1", &layers)?;
    together(lab, &image, &layers).await?;
    changed_layer(lab, &registry, &[20, 1], figures).await?;
    without_registry(lab, registry, &[1], figures).await
}

pub(super) async fn measure(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    let layers = [100; 5];
    let registry = Registry::start(lab).await?;
    let image = registry.push(lab, "large:1", &layers)?;
    lab.network.limit(Some(LINK))?;
    let (pull, start) = (["pull", &image], Instant::now());
    std::thread::scope(|scope| {
        let words = &pull;
        let pull = |host| scope.spawn(move || Host::docker(host, words));
        let pulls: Vec<_> = lab.hosts.iter().map(pull).collect();
        let failed = |_panic| LabError::broken("a thread panicked");
        pulls
            .into_iter()
            .try_for_each(|pull| pull.join().map_err(failed)?.map(drop))
    })?;
    figures.add(
        "images: 500 MB, `docker pull` on each host",
        start.elapsed(),
    );
    for host in &lab.hosts {
        host.docker(&["rmi", &image])?;
    }
    let took = together(lab, &image, &layers).await?;
    figures.add("images: 500 MB, a replica is ready on each host", took);
    lab.network.limit(None)?;
    changed_layer(lab, &registry, &[495, 5], figures).await?;
    followed(lab, &registry, figures).await?;
    without_registry(lab, registry, &[50], figures).await
}

/// Runs a command on the first host, in the folder of the Compose file.
fn dunlin(lab: &Lab, words: &[&str]) -> Result<String, LabError> {
    let output = lab.hosts[0]
        .command()
        .args(words)
        .current_dir(lab.folder())
        .output();
    checked(&format!("run `dunlin {}`", words.join(" ")), output)
}

/// Deploys `default/web` with these keys, and waits until it is up to date.
fn deploy(lab: &Lab, keys: &str) -> Result<String, LabError> {
    let file = format!(
        "name: web\nservices:\n  web: {{{keys}, healthcheck: {{test: [CMD, /bin/sleep, '0'], interval: 1h, start_period: 1m, start_interval: 200ms}}}}\n"
    );
    let written = fs::write(lab.folder().join("compose.yaml"), file);
    written.map_err(|e| LabError::new("write a Compose file", e))?;
    dunlin(lab, &["-n", "default", "deploy", "--timeout", "10m"])
}

/// Runs something, and returns by how many MB the memory of a daemon grew at most meanwhile.
fn growth<T: Send>(lab: &Lab, work: impl FnOnce() -> T + Send) -> (T, f64) {
    let pids: Vec<u32> = lab.hosts.iter().filter_map(Host::pid).collect();
    let before: Vec<f64> = pids.iter().copied().map(resident_mb).collect();
    std::thread::scope(|scope| {
        let (work, mut most) = (scope.spawn(work), 0.0_f64);
        while !work.is_finished() {
            let grown = pids
                .iter()
                .zip(&before)
                .map(|(pid, before)| resident_mb(*pid) - before);
            most = grown.fold(most, f64::max);
            std::thread::sleep(Duration::from_millis(100));
        }
        (
            work.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            most,
        )
    })
}

/// All hosts need an image at once, and not all of them pull it from the registry.
async fn together(lab: &Lab, image: &str, layers: &[u64]) -> Result<Duration, LabError> {
    let (before, start) = (lab.network.sent_by_lab()?, Instant::now());
    let keys = format!("image: '{image}', deploy: {{mode: global}}");
    let (said, grown) = growth(lab, || deploy(lab, &keys));
    let (said, took) = (said?, start.elapsed());
    let sent = (lab.network.sent_by_lab()? - before) / 1_000_000;
    let size: u64 = layers.iter().sum();
    println!(
        "{said}lab: the registry sent {sent} MB of {size} MB; daemons grew by {grown:.1} MB at most"
    );
    // A host that is slow to begin may ask the registry itself.
    if sent >= size * lab.hosts.len() as u64 {
        return Err(LabError::broken("every host pulled from the registry"));
    }
    for host in &lab.hosts {
        if host.docker(&["images", "--digests"])?.contains("127.0.0.1") {
            return Err(LabError::broken("an image keeps its loopback name"));
        }
    }
    gone(lab, "web").await?;
    Ok(took)
}

/// An image is built on the first host, and again with another last layer: only that one travels.
async fn changed_layer(
    lab: &Lab,
    registry: &Registry,
    layers: &[u64; 2],
    figures: &mut Figures,
) -> Result<(), LabError> {
    let context = registry.context();
    let keys = format!(
        "build: '{}', deploy: {{mode: global, update_config: {{parallelism: 0, monitor: 1ms}}}}",
        context.display()
    );
    registry.write(layers, 0)?;
    let (said, grown) = growth(lab, || deploy(lab, &keys));
    said?;
    registry.write(layers, 1)?;
    let (before, start) = (lab.network.received(1)?, Instant::now());
    let said = deploy(lab, &keys)?;
    figures.add(
        "images: built with one other layer and rolled out",
        start.elapsed(),
    );
    let received = (lab.network.received(1)? - before) / 1_000_000;
    println!(
        "{said}lab: a host received {received} MB for a layer of {} MB; daemons grew by {grown:.1} MB at most",
        layers[1]
    );
    if received > layers[1] + layers[0] / 4 {
        return Err(LabError::broken("unchanged layers travelled again"));
    }
    gone(lab, "web").await
}

/// The registry stops and a host dies: a host that never had the image gets its replica.
async fn without_registry(
    lab: &mut Lab,
    registry: Registry,
    layers: &[u64],
    figures: &mut Figures,
) -> Result<(), LabError> {
    let image = registry.push(lab, "lost:1", layers)?;
    let (service, last) = (key("web")?, lab.hosts.len() - 1);
    let spare = lab.hosts[last].name();
    dunlin(lab, &["cordon", &spare])?;
    let placement = "placement: {max_replicas_per_node: 1}";
    deploy(
        lab,
        &format!("image: '{image}', deploy: {{replicas: {last}, {placement}}}"),
    )?;
    dunlin(lab, &["uncordon", &spare])?;
    drop(registry);
    let rounds = [
        (
            1,
            last,
            "images: host lost, no registry, image from another node",
        ),
        (
            last,
            1,
            "images: host lost, no registry, image already there",
        ),
    ];
    for (victim, heir, figure) in rounds {
        lab.hosts[victim].has_saved().await?;
        let (heir, start) = (lab.hosts[heir].name(), Instant::now());
        lab.hosts[victim].power_off();
        eventually("the replica runs on the free host", 60, async || {
            let slots = ready(lab, 0, &service).await?;
            Ok(slots.values().flatten().any(|one| one.node_name == heir))
        })
        .await?;
        figures.add(figure, start.elapsed());
        lab.hosts[victim].start(None)?;
        let all = lab.hosts.len();
        eventually("all hosts are back", 60, async || {
            Ok(lab.hosts[victim].alive().await? == all)
        })
        .await?;
        super::exactly(lab, "web", last, 60).await?;
    }
    gone(lab, "web").await
}

/// A tag is pushed again, and the cluster learns of it by asking or by a webhook.
async fn followed(lab: &Lab, registry: &Registry, figures: &mut Figures) -> Result<(), LabError> {
    let image = registry.push(lab, "followed:1", &[5])?;
    let keys = format!("image: '{image}', x-dunlin: {{follow: 30s}}");
    deploy(lab, &keys)?;
    dunlin(lab, &["panel", "publish", "panel.lan"])?;
    let hook = dunlin(lab, &["--json", "webhook", "create", "default/web"])?;
    let hook: serde_json::Value = serde_json::from_str(&hook).unwrap_or_default();
    let text = |key: &str| hook[key].as_str().unwrap_or_default();
    let service = key("web")?;
    let revision = async || {
        let slots = ready(lab, 0, &service).await?;
        Ok(slots.into_values().flatten().next().map(|one| one.revision))
    };
    for figure in [
        "images: pushed until rolled out, follow: 30s",
        "images: pushed until rolled out, webhook",
    ] {
        let before = revision().await?;
        registry.push(lab, "followed:1", &[5])?;
        let start = Instant::now();
        if figure.ends_with("webhook") {
            let mut curl = Command::new("curl");
            let host = format!("panel.lan:443:{}", lab.network.address(1));
            curl.args([
                "-fsSk",
                "--noproxy",
                "*",
                "-X",
                "POST",
                "--resolve",
                &host,
                text("url"),
            ]);
            curl.args(["-H", &format!("Authorization: Bearer {}", text("secret"))]);
            checked("call the webhook", curl.output())?;
        }
        eventually("the new image runs", 90, async || {
            Ok(revision().await?.is_some_and(|now| Some(now) != before))
        })
        .await?;
        figures.add(figure, start.elapsed());
        deploy(lab, &keys)?;
    }
    gone(lab, "web").await
}

/// So many updates of 50 MB on an engine with 2 GB, then a rollback by two versions without the registry.
pub(super) async fn small_disk(lab: &mut Lab, times: usize) -> Result<(), LabError> {
    let disk = lab.hosts[1].with_small_engine("2g").await?;
    let (registry, mut fullest) = (Registry::start(lab).await?, 0);
    let placed = "deploy: {placement: {constraints: ['node.hostname == h1']}, update_config: {monitor: 1ms}}";
    let mut revisions = Vec::new();
    for version in 0..times.max(3) {
        let image = registry.push(lab, &format!("small:{version}"), &[50])?;
        deploy(lab, &format!("image: '{image}', {placed}"))?;
        let space = rustix::fs::statvfs(&disk).map_err(|e| LabError::new("measure a disk", e))?;
        fullest = fullest.max(100 - 100 * space.f_bavail / space.f_blocks);
        let spec = lab.hosts[0].client().inspect(&key("web")?).await;
        revisions.push(
            spec.map_err(|e| LabError::new("inspect the service", e))?
                .revision,
        );
    }
    drop(registry);
    dunlin(
        lab,
        &[
            "rollback",
            "default/web",
            "--to",
            &revisions[revisions.len() - 3],
        ],
    )?;
    println!(
        "lab: the disk was {fullest} % full at most; the version before the last two runs offline"
    );
    gone(lab, "web").await
}
