//! Checks, for `dunlin doctor`, the engine's disks and the spare images of this node.

use dunlin_api::{Check, CheckStatus};
use dunlin_base::Context;
use dunlin_base::clock::wall_millis;
use dunlin_core::engine::Engine;
use dunlin_core::images::spares::wanted;
use dunlin_runtime::ImageDisk;
use dunlin_state::model::ImageRef;

/// A disk is short from this percentage on, unless it has `PLENTY` of bytes left.
const FULL: u64 = 90;
const PLENTY: u64 = 20 << 30;

/// Milliseconds after a replica's start in which its spare image may still be on its way.
const COPYING_MS: u64 = 180_000;

/// Time for the engine to measure its data.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);

pub async fn checks(context: &Context) -> Vec<Check> {
    let mut checks = Vec::from_iter(space(&context.runtimes.image_disks().await));
    checks.extend(build_cache(context).await);
    let mut missing = Vec::new();
    for image in context.engine.ask(overdue).await.unwrap_or_default() {
        if !context.runtimes.has_image(&image).await {
            missing.push(ImageRef::shown(&image).to_owned());
        }
    }
    if !missing.is_empty() {
        let detail = format!(
            "this node lacks its copy of {}, so a failover needs the registry",
            missing.join(", ")
        );
        checks.push(check(
            "spare images",
            detail,
            Some("`dunlin events` names the reason"),
        ));
    }
    checks
}

/// Nodes build only for repositories, with Docker's client. The host's users share that cache, so Dunlin never sweeps it.
async fn build_cache(context: &Context) -> Option<Check> {
    let builds = |engine: &Engine| dunlin_core::git::sources(engine.desired()).next().is_some();
    context.engine.ask(builds).await.ok()?.then_some(())?;
    let (address, _) = context.runtimes.engine_address()?;
    let scheme = if address.contains("://") {
        ""
    } else {
        "unix://"
    };
    let mut docker = tokio::process::Command::new("docker");
    docker.args([
        "--host",
        &format!("{scheme}{address}"),
        "system",
        "df",
        "--format",
        "{{.Type}}: {{.Size}}",
    ]);
    let output = tokio::time::timeout(PATIENCE, docker.kill_on_drop(true).output()).await;
    let text = String::from_utf8(output.ok()?.ok()?.stdout).ok()?;
    let size = text
        .lines()
        .find_map(|line| line.strip_prefix("Build Cache: "))?;
    Some(check(
        "build cache",
        format!("{size}; `docker builder prune` empties it"),
        None,
    ))
}

fn check(name: &str, detail: String, fix: Option<&str>) -> Check {
    Check {
        name: name.to_owned(),
        status: fix.map_or(CheckStatus::Ok, |_| CheckStatus::Warn),
        detail,
        fix: fix.map(str::to_owned),
    }
}

/// Describes the worst disk.
fn space(disks: &[ImageDisk]) -> Option<Check> {
    let is_short = |disk: &ImageDisk| {
        disk.percent_used() >= Some(FULL) && disk.space.is_some_and(|(_, free)| free < PLENTY)
    };
    let disk = disks
        .iter()
        .max_by_key(|disk| (is_short(disk), disk.space.is_none(), disk.percent_used()))?;
    let folder = disk.folder.display();
    let (detail, fix) = match disk.space.zip(disk.percent_used()) {
        Some(((_, free), used)) => (
            format!("{folder} is {used} % full, {} MiB free", free >> 20),
            is_short(disk).then_some("`dunlin image prune`, or free other space on that disk"),
        ),
        None => (
            format!("unknown: the daemon cannot see {folder}"),
            Some("give it access to that folder, so that it removes images when the disk fills"),
        ),
    };
    Some(check("space for images", detail, fix))
}

fn overdue(engine: &Engine) -> Vec<String> {
    let before = wall_millis().saturating_sub(COPYING_MS);
    let old = wanted(engine, false).into_iter().filter(|(_, slot)| {
        let mut claims = engine
            .observed()
            .flat_map(|register| &register.report.claims);
        claims.any(|claim| claim.slot == *slot && claim.started_at.is_some_and(|at| at < before))
    });
    old.map(|(image, _)| image).collect()
}
