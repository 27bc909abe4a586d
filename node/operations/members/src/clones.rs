//! Gives the clones of one disk image keys and names of their own.
//!
//! A copied disk cannot be told from one that has moved to other hardware. So a node records its hardware only while a
//! new identity would cost nothing, and only such a node takes one when it starts on other hardware.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dunlin_base::clock::wall_millis;
use dunlin_base::identity::{IdentityError, io_error, write_durably};
use dunlin_base::{Answer, nodes};
use dunlin_core::engine::Engine;
use dunlin_core::hosts::lan::Consent;
use dunlin_state::model::NodeId;
use dunlin_state::route::ZONE_LABEL;
use dunlin_trust::{PublicKey, Role};

use crate::{Members, cluster, lan};

const HARDWARE_FILE: &str = "hardware";
/// Exists on a node that may change its name, and is not empty once it has.
const SUFFIX_FILE: &str = "name-suffix";
/// The folder that gets the files of the original.
const ORIGINAL: &str = "cloned-from";
/// Clones meet in the first moments.
const YOUTH: Duration = Duration::from_secs(10);

fn hardware() -> String {
    // With a read-only root, systemd makes a new id at every boot and keeps it there.
    let machine = (!Path::new("/run/machine-id").exists()).then_some("/etc/machine-id");
    let sources = [
        "/sys/class/dmi/id/product_uuid",
        "/proc/device-tree/serial-number",
    ]
    .into_iter()
    .chain(machine);
    let ids: Vec<u8> = sources.flat_map(fs::read).flatten().collect();
    blake3::hash(&ids).to_string()
}

/// Sets the identity aside if it was made on other hardware. Returns the ticket of the original, while the clone needs it.
pub fn separate(data_dir: &Path) -> Result<Option<String>, IdentityError> {
    let (record, original) = (data_dir.join(HARDWARE_FILE), data_dir.join(ORIGINAL));
    let is_running =
        || fs::File::open(data_dir.join("lock")).is_ok_and(|lock| lock.try_lock().is_err());
    if !fs::read_to_string(&record).is_ok_and(|recorded| recorded != hardware()) || is_running() {
        return Ok(None);
    }
    tracing::warn!(
        "this disk comes from another host: the node gets a key of its own; the files of the original are in {}",
        original.display()
    );
    fs::create_dir_all(&original).map_err(io_error("create", &original))?;
    for entry in fs::read_dir(data_dir)
        .map_err(io_error("list", data_dir))?
        .flatten()
    {
        let (name, path) = (entry.file_name(), entry.path());
        if path.is_file() && name != HARDWARE_FILE && name != lan::CONSENT_FILE {
            fs::rename(&path, original.join(name)).map_err(io_error("move", &path))?;
        }
    }
    // The record stays until the new node runs, so that a start after a power cut comes here again.
    Ok(cluster::ticket_of(&original))
}

/// The name of a node that has no `--name`.
pub fn name(data_dir: &Path, host: &str, is_joining: bool) -> Result<String, IdentityError> {
    let path = data_dir.join(SUFFIX_FILE);
    if is_joining && !path.exists() {
        write_durably(&path, b"")?;
    }
    // A host that has got another name since needs no suffix.
    let saved = fs::read_to_string(path).unwrap_or_default();
    Ok(match saved.split_once(' ') {
        Some((shared, suffix)) if shared == host => format!("{host:.57}-{suffix}"),
        _ => host.to_owned(),
    })
}

/// Whether a node without `--name` may take a suffix, and has none yet.
pub fn is_renamable(data_dir: &Path, name: &str) -> bool {
    data_dir.join(SUFFIX_FILE).exists() && name == dunlin_base::host::name()
}

pub(crate) async fn run(context: &Members) {
    let (dir, mut recorded) = (&context.info.data_dir, None);
    loop {
        if let Ok(is_replaceable) = is_replaceable(context).await
            && recorded != Some(is_replaceable)
        {
            let record = dir.join(HARDWARE_FILE);
            let is_done = match is_replaceable {
                true => write_durably(&record, hardware().as_bytes()).is_ok(),
                false => fs::remove_file(&record).is_ok() || !record.exists(),
            };
            recorded = is_done.then_some(is_replaceable);
        }
        if context.host.may_rename && context.engine.ask(must_rename).await.unwrap_or(false) {
            let (name, suffix) = (&context.name, format!("{:.5}", context.node.to_string()));
            if write_durably(
                &dir.join(SUFFIX_FILE),
                format!("{name} {suffix}").as_bytes(),
            )
            .is_ok()
            {
                context.record(
                    false,
                    format!("another node is called {name}: this one becomes {name:.57}-{suffix}"),
                );
                return context.renamed.cancel();
            }
        }
        let is_young = context.info.started.elapsed() < YOUTH;
        tokio::time::sleep(Duration::from_millis(if is_young { 200 } else { 3_000 })).await;
    }
}

/// Whether the node has no data, and is empty or could join again as it did.
async fn is_replaceable(context: &Members) -> Answer<bool> {
    let ask = |engine: &Engine| {
        let own = engine.register(engine.me().node);
        (
            own.is_none_or(|own| own.report.has_data()),
            nodes::own_role(engine) == Role::Node.to_string(),
            engine.credentials().is_empty(),
        )
    };
    let (has_data, is_plain, is_joining) = context.engine.ask(ask).await?;
    let Some(invite) = context.host.invite else {
        return Ok(!has_data && lan::use_of(context).await?.is_none());
    };
    let is_open = context
        .access()
        .trust
        .open_invites(wall_millis() / 1_000)
        .any(|(id, _)| *id == invite);
    Ok(!has_data && is_plain && (is_joining || is_open || context.host.consent != Consent::None))
}

/// A leaf sees only its site, so its uplink decides. The name of a leaf without a zone is also that of its site, whose
/// data would stay behind.
fn must_rename(engine: &Engine) -> bool {
    let names_site = engine.is_leaf() && !engine.config().labels.contains_key(ZONE_LABEL);
    let is_bound = engine
        .desired()
        .trust
        .settings
        .binding(engine.me().node)
        .is_some();
    !is_bound
        && (engine.advice().is_some_and(|advice| advice.has_namesake)
            || !names_site && has_elder_namesake(engine))
}

/// A host that replaces a dead one keeps the name, for the sake of constraints.
fn has_elder_namesake(engine: &Engine) -> bool {
    let joined = |node: NodeId| {
        (
            engine
                .desired()
                .trust
                .joined
                .get(&PublicKey(*node.as_bytes())),
            node,
        )
    };
    let mine = joined(engine.me().node);
    mine.0.is_some()
        && engine.reachable().any(|other| {
            other.report.name == engine.config().name
                && (joined(other.node) < mine
                    || engine
                        .desired()
                        .trust
                        .settings
                        .binding(other.node)
                        .is_some())
        })
}
