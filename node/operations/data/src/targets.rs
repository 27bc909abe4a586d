//! Backup targets: their credentials, and how a node connects to them.
//!
//! Each target is a secret in the namespace [`BACKUP_TARGETS`], which full nodes may decrypt. It holds the
//! repository's key. The passphrase is a secret in [`RECOVERY`], which only nodes with the right to all secrets get.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_backup::{
    Access, Address, Backup as Saved, Connect, Connection, Fault, Network, Repository, Stop,
};
use dunlin_base::Context;
use dunlin_base::events::EventLog;
use dunlin_base::handle::EngineHandle;
use dunlin_base::nodes::place;
use dunlin_base::streams::{BackupRequest, StreamRequest, Streams};
use dunlin_core::data::node_name;
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_core::services::backups::automatic::{self, is_automatic};
use dunlin_core::services::backups::first_target;
use dunlin_gossip::membership::Distance;
use dunlin_runtime::SecretVault;
use dunlin_state::model::{BACKUP_TARGETS, BackupPolicy, ItemKey, NodeId, VolumeId};
use dunlin_trust::PublicKey;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::backup::Turns;
use crate::volume::{failed, unanswered};

/// The label on a target's secret that holds its address.
pub(crate) const ADDRESS: &str = "address";
/// The namespace of the passphrases.
pub(crate) const RECOVERY: &str = "dunlin-recovery";
/// The types of file systems whose data is on other hosts: NFS, three of SMB, FUSE, Ceph, 9P, AFS and Lustre.
const REMOTE: [u32; 9] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x6573_5546,
    0x00c3_6400,
    0x0102_1997,
    0x5346_414f,
    0x0bd0_0bd0,
];
/// The folder in the data directory with the repositories that this node hosts for others.
const KEPT: &str = "backups";
/// Maximum concurrent heavy repository operations. Each may take 200 MB and run for hours.
const LONG: usize = 2;
/// Maximum concurrent operations that only list backups.
const SHORT: usize = 4;

/// The content of a target's secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Target {
    #[serde(skip)]
    pub(crate) name: String,
    pub(crate) address: String,
    /// The member that hosts the repository. The id stays valid if the member is renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<NodeId>,
    /// Whether no plain node ever had the passphrase, so that a state without a seal is forged.
    #[serde(default)]
    pub(crate) sealed_only: bool,
    #[serde(flatten)]
    pub(crate) access: Access,
}

/// The content of a secret in [`RECOVERY`].
#[derive(Serialize, Deserialize)]
pub(crate) struct RecoveryKey {
    pub(crate) passphrase: String,
    /// Keys the hash of a state, against which members could otherwise test guesses of secrets.
    pub(crate) salt: [u8; 32],
    /// The address and passphrase of the repository that the target has left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) earlier: Option<(String, String)>,
}

#[derive(Clone)]
pub(crate) struct Backups {
    pub(crate) turns: Turns,
    pub(crate) gateway: Arc<crate::backup::gateway::Gateway>,
    /// Held during a verification, which needs room for a whole set.
    pub(crate) verifying: Arc<tokio::sync::Mutex<()>>,
    pub(crate) engine: EngineHandle,
    pub(crate) vault: Arc<SecretVault>,
    streams: Streams,
    node: NodeId,
    events: EventLog,
    /// For each target, the damaged snapshot files that were last reported.
    skipped: Arc<Mutex<BTreeMap<String, String>>>,
    kept: PathBuf,
    long: Arc<Semaphore>,
    short: Arc<Semaphore>,
    keys: dunlin_backup::Keys,
}

impl Target {
    pub(crate) fn new(name: &str, address: &Address, node: Option<NodeId>, access: Access) -> Self {
        Self {
            name: name.to_owned(),
            address: address.to_string(),
            node,
            access,
            sealed_only: false,
        }
    }

    /// Decrypts a target's address and credentials.
    pub(crate) fn open(vault: &SecretVault, name: &str) -> Result<Self, ErrorBody> {
        let key = key(name)?;
        let value = vault.value(&key).ok_or_else(|| {
            let text = format!("this node cannot open a backup target '{name}'");
            let hint = "`dunlin backup target ls` lists them; the key comes within seconds from a node that has it, but not to leaves, nor to plain nodes of a tightened cluster; if all nodes with the key are lost, remove the target and add it with its passphrase";
            ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint)
        })?;
        let read = serde_json::from_slice::<Self>(&value);
        let read = read.map_err(|_unlike| {
            let text = format!("secret '{key}' is not a backup target that this release can read");
            ErrorBody::new(ErrorCode::Refused, text)
        })?;
        let name = name.to_owned();
        Ok(Self { name, ..read })
    }

    /// `None` if the target's secret has the passphrase itself: every member then knows it.
    pub(crate) fn recovery_key(
        &self,
        vault: &SecretVault,
    ) -> Result<Option<RecoveryKey>, ErrorBody> {
        if !self.access.is_member_key() {
            return Ok(None);
        }
        let key = vault
            .value(&recovery_secret(&self.name)?)
            .and_then(|value| serde_json::from_slice(&value).ok());
        let text = format!(
            "this node lacks the passphrase of backup target '{}'",
            self.name
        );
        key.map(Some)
            .ok_or_else(|| failed(&text).with_hint("ask an admin's node, or add the target again"))
    }

    /// A hash of the repository's key, which is too long to guess.
    pub(crate) fn repository(&self) -> String {
        let hash = blake3::derive_key(
            "dunlin: name of a backup repository",
            self.access.passphrase.as_bytes(),
        );
        data_encoding::HEXLOWER.encode(&hash[..8])
    }

    pub(crate) fn lacks_recovery_key(&self, engine: &Engine) -> bool {
        recovery_secret(&self.name)
            .is_ok_and(|secret| !engine.desired().items.secrets.contains_key(&secret))
    }

    /// Why the member that hosts the repository cannot be used.
    pub(crate) fn fault(&self, engine: &Engine) -> Option<String> {
        let node = self.node.filter(|node| *node != engine.me().node)?;
        let name = place(engine, node, self.address.trim_start_matches("node:")).name;
        match has_left(engine, node) {
            true => Some(format!("{name}, which has it, has left the cluster")),
            false => (!engine.health(node).holds_claims())
                .then(|| format!("{name}, which has it, is down")),
        }
    }

    /// The member whose own disk has the backups that `me` saves.
    pub(crate) async fn host(&self, me: NodeId) -> Option<NodeId> {
        if !self.address.starts_with('/') {
            return self.node;
        }
        let folder = self.address.clone();
        let found = spawn_blocking(move || rustix::fs::statfs(folder))
            .await
            .ok()?
            .ok()?;
        (!REMOTE.contains(&(found.f_type as u32))).then_some(me)
    }
}

/// The key of a target's secret.
pub(crate) fn key(name: &str) -> Result<ItemKey, ErrorBody> {
    ItemKey::new(BACKUP_TARGETS, name)
        .map_err(|bad| ErrorBody::new(ErrorCode::BadRequest, bad.to_string()))
}

/// The key of the secret with a target's passphrase. Its name is a hash, because some names have a meaning to nodes.
pub(crate) fn recovery_secret(target: &str) -> Result<ItemKey, ErrorBody> {
    let name = format!(
        "passphrase-{}",
        &blake3::hash(target.as_bytes()).to_hex()[..16]
    );
    ItemKey::new(RECOVERY, &name).map_err(|bad| failed(&bad))
}

/// The address of each target.
pub(crate) fn addresses(engine: &Engine) -> BTreeMap<String, String> {
    let targets = engine
        .desired()
        .items
        .secrets
        .iter()
        .filter(|(key, _)| key.namespace() == BACKUP_TARGETS);
    targets
        .map(|(key, item)| {
            (
                key.name().to_owned(),
                item.labels.get(ADDRESS).cloned().unwrap_or_default(),
            )
        })
        .collect()
}

/// The same without the automatic targets.
pub(crate) fn addresses_of_users(engine: &Engine) -> BTreeMap<String, String> {
    let mut all = addresses(engine);
    all.retain(|name, _| !is_automatic(engine.desired(), name));
    all
}

/// The automatic targets that have the newest backup of no volume. Nothing waits for such a target if its host is away.
pub(crate) fn unused(engine: &Engine) -> BTreeSet<String> {
    let mut names: BTreeSet<String> = automatic::all(engine.desired())
        .map(|(name, _)| name.to_owned())
        .collect();
    for copy in engine.volumes().into_iter().filter(|copy| copy.counts) {
        if let Some(backup) = copy.held.backup {
            names.remove(&backup.target);
        }
    }
    names
}

/// Names a target's repository, whatever its address and credentials are.
pub fn repository_of(vault: &SecretVault, target: &str) -> Option<String> {
    Some(Target::open(vault, target).ok()?.repository())
}

/// The name of a target that a user has added, and whose backups this member stores.
pub fn target_on(engine: &Engine, vault: &SecretVault, node: NodeId) -> Option<String> {
    let mut targets = addresses(engine).into_iter();
    let found = targets.find(|(name, address)| match Target::open(vault, name) {
        // The default backups begin anew on another host.
        _ if is_automatic(engine.desired(), name) => false,
        Ok(target) => target.node == Some(node),
        // Plain nodes of a tightened cluster see only the address.
        Err(_sealed) => address.strip_prefix("node:") == Some(node_name(engine, node).as_str()),
    });
    found.map(|(name, _)| name)
}

pub(crate) fn has_left(engine: &Engine, node: NodeId) -> bool {
    engine.health(node) == NodeHealth::Left
        || engine
            .desired()
            .trust
            .revoked
            .contains_key(&PublicKey(*node.as_bytes()))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], ErrorBody> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| failed(&error))?;
    Ok(bytes)
}

pub(crate) fn explain(fault: &Fault) -> ErrorBody {
    let code = match fault {
        Fault::Unknown(_) => ErrorCode::NoSuchItem,
        Fault::Absent(_) | Fault::Passphrase(_) | Fault::Damaged(_) | Fault::Failed(_) => {
            ErrorCode::Refused
        }
    };
    ErrorBody::new(code, fault.to_string())
}

impl Backups {
    pub(crate) fn new(context: &Context) -> Self {
        Self {
            turns: Turns::default(),
            gateway: Arc::default(),
            verifying: Arc::default(),
            engine: context.engine.clone(),
            vault: Arc::clone(&context.vault),
            streams: context.streams.clone(),
            node: context.node,
            events: context.events.clone(),
            skipped: Arc::default(),
            kept: context.info.data_dir.join(KEPT),
            long: Arc::new(Semaphore::new(LONG)),
            short: Arc::new(Semaphore::new(SHORT)),
            keys: dunlin_backup::Keys::default(),
        }
    }

    /// The path at which this node hosts a target's repository.
    pub(crate) fn kept(&self, target: &str) -> PathBuf {
        self.kept.join(target)
    }

    pub(crate) fn target(&self, name: &str) -> Result<Target, ErrorBody> {
        Target::open(&self.vault, name)
    }

    /// Whether a metered link leads to a target. Any server counts as outside of this site.
    pub(crate) async fn is_metered(&self, name: &str) -> bool {
        let Ok(target) = self.target(name) else {
            return false;
        };
        let (member, is_folder) = (target.node, target.address.starts_with('/'));
        let is_metered = self.engine.ask(move |engine| match member {
            Some(node) => engine.distance(node) == Some(Distance::Metered),
            None => !is_folder && engine.is_metered(),
        });
        is_metered.await.unwrap_or(false)
    }

    /// The target that is named, or the only one.
    pub(crate) async fn choose(&self, name: Option<&str>) -> Result<String, ErrorBody> {
        if let Some(name) = name {
            return Ok(name.to_owned());
        }
        let names = self.names_of_users().await?;
        match &names[..] {
            [only] => Ok(only.clone()),
            [] => {
                let hint = "`dunlin backup target add NAME ADDRESS` adds one";
                let body = ErrorBody::new(ErrorCode::NoSuchItem, "there is no backup target");
                Err(body.with_hint(hint))
            }
            several => {
                let text = format!("there are several backup targets: {}", several.join(", "));
                Err(ErrorBody::new(ErrorCode::BadRequest, text).with_hint("name one with --to"))
            }
        }
    }

    /// The target that is named, or the one that was added first.
    pub(crate) async fn named_or_first(&self, name: Option<&str>) -> Result<String, ErrorBody> {
        let first = self
            .engine
            .ask(|engine| first_target(engine.desired()).map(str::to_owned));
        let first = first.await.map_err(unanswered)?;
        self.choose(name.or(first.as_deref())).await
    }

    pub(crate) async fn policy(
        &self,
        volume: &VolumeId,
    ) -> Result<Option<BackupPolicy>, ErrorBody> {
        let volume = volume.clone();
        self.engine
            .ask(move |engine| engine.backup_policy(&volume))
            .await
            .map_err(unanswered)
    }

    /// The first target that the policies of these volumes name, or else the one that was added first.
    pub(crate) async fn target_of(&self, volumes: &[VolumeId]) -> Result<String, ErrorBody> {
        for volume in volumes {
            if let Some(name) = self.policy(volume).await?.and_then(|policy| policy.to) {
                return Ok(name);
            }
        }
        self.named_or_first(None).await
    }

    pub(crate) async fn names(&self) -> Result<Vec<String>, ErrorBody> {
        Ok(self
            .engine
            .ask(addresses)
            .await
            .map_err(unanswered)?
            .into_keys()
            .collect())
    }

    /// The targets that users have added.
    pub(crate) async fn names_of_users(&self) -> Result<Vec<String>, ErrorBody> {
        let known = self.engine.ask(addresses_of_users).await;
        Ok(known.map_err(unanswered)?.into_keys().collect())
    }

    /// The backups of a target, the oldest first, and a text for each that cannot be read.
    pub(crate) async fn list(
        &self,
        target: &Target,
    ) -> Result<(Vec<Saved>, Vec<String>), ErrorBody> {
        let list = |open: Repository| Ok((open.backups()?, open.skipped()));
        let (found, skipped) = self.run(target, false, Repository::open, list).await?;
        let text = skipped[..skipped.len().min(3)].join("; ");
        let mut reported = self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        let before = reported.insert(target.name.clone(), text.clone());
        if !text.is_empty() && before.as_ref() != Some(&text) {
            self.events.note(
                self.node,
                true,
                format!("backup target {}: {text}", target.name),
            );
        }
        Ok((found, skipped))
    }

    pub(crate) async fn remove(&self, target: &str, ids: Vec<String>) -> Result<(), ErrorBody> {
        if ids.is_empty() {
            return Ok(());
        }
        self.with(&self.target(target)?, move |open| open.remove(&ids))
            .await
    }

    /// Runs `act` on a target's repository.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        target: &Target,
        act: impl FnOnce(Repository) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, ErrorBody> {
        self.run(target, true, Repository::open, act).await
    }

    /// Runs `act` on a blocking thread. The operation is cancelled if the caller drops the future.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        target: &Target,
        is_long: bool,
        open: fn(&Address, &Access, &Network) -> Result<Repository, Fault>,
        act: impl FnOnce(Repository) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let done = self.try_run(target, is_long, open, act).await?;
        done.map_err(|fault| explain(&fault))
    }

    /// As [`Self::run`], for a caller that tells the repository's faults apart.
    pub(crate) async fn try_run<T: Send + 'static>(
        &self,
        target: &Target,
        is_long: bool,
        open: fn(&Address, &Access, &Network) -> Result<Repository, Fault>,
        act: impl FnOnce(Repository) -> Result<T, Fault> + Send + 'static,
    ) -> Result<Result<T, Fault>, ErrorBody> {
        let failed = |error: &dyn std::fmt::Display| {
            ErrorBody::new(
                ErrorCode::Refused,
                format!("the repository cannot be used: {error}"),
            )
        };
        let (address, access) = (target.address.parse::<Address>(), target.access.clone());
        let address = address.map_err(|error| failed(&error))?;
        let asked = target.clone();
        if let Ok(Some(fault)) = self.engine.ask(move |engine| asked.fault(engine)).await {
            return Err(failed(&fault));
        }
        let turns = if is_long { &self.long } else { &self.short };
        let turn = Arc::clone(turns).acquire_owned().await;
        let turn = turn.map_err(|error| failed(&error))?;
        let network = self.network(target, is_long);
        let _end = EndWithCaller(network.stop.clone());
        let work = spawn_blocking(move || {
            let _turn = turn;
            act(open(&address, &access, &network)?)
        });
        work.await.map_err(|panic| failed(&panic))
    }

    fn network(&self, target: &Target, patient: bool) -> Network {
        let member = target.node.map(|node| self.member(node, &target.name));
        Network {
            runtime: Handle::current(),
            member,
            patient,
            stop: Stop::default(),
            keys: self.keys.clone(),
        }
    }

    /// Opens streams to the member that hosts the repository.
    fn member(&self, node: NodeId, target: &str) -> Connect {
        let (streams, engine, target) =
            (self.streams.clone(), self.engine.clone(), target.to_owned());
        Arc::new(move || {
            let (streams, engine, target) = (streams.clone(), engine.clone(), target.clone());
            Box::pin(async move {
                let found = engine
                    .ask(move |engine| place(engine, node, &node.short()))
                    .await;
                let to = found.map_err(std::io::Error::other)?;
                let request = StreamRequest::Backup(BackupRequest::Files { target });
                let opened = streams.open(&to, request).await;
                let opened = opened.map_err(|failure| std::io::Error::other(failure.0.message))?;
                Ok(Box::new(opened) as Connection)
            })
        })
    }
}

struct EndWithCaller(Stop);

impl Drop for EndWithCaller {
    fn drop(&mut self) {
        self.0.stop();
    }
}
