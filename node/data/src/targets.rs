//! Backup targets: their credentials, and how a node connects to them.
//!
//! Each target is a secret in the namespace [`BACKUP_TARGETS`], which every member may decrypt.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_api::{Backup, ErrorBody, ErrorCode};
use dunlin_backup::{
    Access, Address, Backup as Saved, Connect, Connection, Fault, Network, Repository, Stop,
};
use dunlin_base::Context;
use dunlin_base::events::EventLog;
use dunlin_base::handle::EngineHandle;
use dunlin_base::nodes::place;
use dunlin_base::streams::{BackupRequest, StreamRequest, Streams};
use dunlin_gossip::membership::Distance;
use dunlin_runtime::SecretVault;
use dunlin_state::model::{BACKUP_TARGETS, ItemKey, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The label on a target's secret that holds its address.
pub(crate) const ADDRESS: &str = "address";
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
    address: String,
    /// The member that hosts the repository. The id stays valid if the member is renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
    #[serde(flatten)]
    pub(crate) access: Access,
}

#[derive(Clone)]
pub(crate) struct Backups {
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
        }
    }
}

/// The key of a target's secret.
pub(crate) fn key(name: &str) -> Result<ItemKey, ErrorBody> {
    ItemKey::new(BACKUP_TARGETS, name)
        .map_err(|bad| ErrorBody::new(ErrorCode::BadRequest, bad.to_string()))
}

/// The name of a volume in repositories.
pub(crate) fn name_of(volume: &VolumeId) -> String {
    format!("/{volume}")
}

/// The tag prefix of a scheduled backup. The due time follows, in milliseconds.
const DUE: &str = "due=";

/// The tag of a scheduled backup.
pub(crate) fn tag(due: Option<u64>) -> Option<String> {
    due.map(|due| format!("{DUE}{due}"))
}

pub(crate) fn due_of(tags: &[String]) -> Option<u64> {
    tags.iter()
        .find_map(|tag| tag.strip_prefix(DUE)?.parse().ok())
}

/// Converts a backup to its API form; `None` if it is not a backup of a volume.
pub(crate) fn shown(found: Saved, target: &str) -> Option<Backup> {
    Some(Backup {
        volume: found.name.strip_prefix('/')?.parse().ok()?,
        id: found.id,
        target: target.to_owned(),
        at: found.at,
        due: due_of(&found.tags),
        files: found.files,
        bytes: found.bytes,
        added: found.added,
        cluster: None,
        lineage: Default::default(),
        safety: false,
    })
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

    /// Decrypts a target's address and credentials.
    pub(crate) fn target(&self, name: &str) -> Result<Target, ErrorBody> {
        let key = key(name)?;
        let value = self.vault.value(&key).ok_or_else(|| {
            let text = format!("this node cannot open a backup target '{name}'");
            let hint = "`dunlin backup target ls` lists them; a node gets the key of a new one within seconds";
            ErrorBody::new(ErrorCode::NoSuchItem, text).with_hint(hint)
        })?;
        let read = serde_json::from_slice::<Target>(&value);
        let read = read.map_err(|_unlike| {
            let text = format!("secret '{key}' is not a backup target that this release can read");
            ErrorBody::new(ErrorCode::Refused, text)
        })?;
        let name = name.to_owned();
        Ok(Target { name, ..read })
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
        let names = self.names().await?;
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

    pub(crate) async fn names(&self) -> Result<Vec<String>, ErrorBody> {
        let names = self.engine.ask(|engine| {
            let secrets = engine.desired().items.secrets.keys();
            let targets = secrets.filter(|key| key.namespace() == BACKUP_TARGETS);
            targets.map(|key| key.name().to_owned()).collect()
        });
        let names = names.await;
        names.map_err(|error| ErrorBody::new(ErrorCode::Unavailable, error.to_string()))
    }

    /// The backups of a target, the oldest first.
    pub(crate) async fn list(&self, target: &Target) -> Result<Vec<Saved>, ErrorBody> {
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
        Ok(found)
    }

    /// Lists the backups of a new target, and creates its repository if none exists.
    pub(crate) async fn create(&self, target: &Target) -> Result<Vec<Saved>, ErrorBody> {
        let list = |open: Repository| open.backups();
        self.run(target, false, Repository::create, list).await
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
    async fn run<T: Send + 'static>(
        &self,
        target: &Target,
        is_long: bool,
        open: fn(&Address, &Access, &Network) -> Result<Repository, Fault>,
        act: impl FnOnce(Repository) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let failed = |error: &dyn std::fmt::Display| {
            ErrorBody::new(
                ErrorCode::Refused,
                format!("the repository cannot be used: {error}"),
            )
        };
        let (address, access) = (target.address.parse::<Address>(), target.access.clone());
        let address = address.map_err(|error| failed(&error))?;
        if let Some(node) = target.node {
            let lost = self.engine.ask(move |engine| {
                let is_lost = node != engine.me().node && !engine.health(node).holds_claims();
                is_lost.then(|| place(engine, node, &node.short()).name)
            });
            if let Ok(Some(name)) = lost.await {
                return Err(failed(&format!("{name}, which has it, is down")));
            }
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
        let done = work.await.map_err(|panic| failed(&panic))?;
        done.map_err(|fault| explain(&fault))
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
