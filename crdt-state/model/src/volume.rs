//! Volumes, which keep data beyond the lifetime of replicas, and the nodes that hold them.
//!
//! A volume's data stays on the disk of a node. Each node reports the volumes it holds in its register. Every node
//! derives the authoritative copy from these reports alone ([`HeldVolume::precedence`]), with the same result.

mod checkout;
mod files;
mod home;
mod kind;
mod ledger;
mod mentions;
mod of_host;

use std::cmp::{Ordering, Reverse};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    BackupMark, Cause, Checkpoint, Lineage, NodeId, RunId, ServiceKey, Slot, SlotId, check_label,
};
pub use checkout::{
    CheckoutPath, FileContent, FileState, PathComparison, PathOffer, PathSurvey, SentFile,
    SentFolder, TrackedFile, Tracking,
};
pub use files::{is_system_path, overlap};
pub use home::{HostLayout, ManagedDirectory, MountRecord};
use kind::ANONYMOUS;
pub use kind::{DataOperation, MountKind, VolumeKind};
pub use ledger::{DeliveryLedger, FileChange, FolderReader, FolderRollback};
pub use of_host::HostVolume;

/// Maximum number of volumes on a node. It equals the limit for claims, because images declare volumes of their own.
/// Each volume lengthens the node's register, which every node stores.
pub const MAX_VOLUMES: usize = 2_000;

/// In bytes.
pub const MAX_VOLUME_NAME: usize = 128;

/// Bytes of the path that an anonymous volume's name keeps; the rest is replaced by a hash.
const MAX_READABLE: usize = 80;

/// Which replicas share the data of a named volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum VolumeScope {
    /// All replicas that mount the volume share it, and therefore run on one node.
    #[default]
    Node,
    /// Each slot of each service has its own volume.
    Replica,
}

/// A named volume, or a directory of the host, in a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VolumeMount {
    /// The volume's name, or for a bind mount the absolute host path.
    pub source: String,
    /// The mount point in the replica.
    pub target: String,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Which replicas share the data. Ignored for a bind mount.
    #[serde(skip_serializing_if = "is_node_scope")]
    pub scope: VolumeScope,
    /// Whether a replica may start with an empty volume although another node has the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_empty: bool,
    /// For a bind mount: the volume that its data belongs to. Without one, the cluster makes no copies of that data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part_of: Option<Box<HostVolume>>,
}

/// The default scope is not serialized, so that it does not change a specification's hash, which is its revision.
#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
fn is_node_scope(scope: &VolumeScope) -> bool {
    *scope == VolumeScope::Node
}

impl VolumeMount {
    /// An anonymous volume, as declared by an image's `VOLUME` or by `volumes: ["/data"]`. Each slot has its own, named
    /// after the mount point, so that the slot's next container finds it again. The mount itself does not pin the slot:
    /// its node [reports](HeldVolume::is_written) whether the volume has data.
    pub fn anonymous(target: &str) -> Self {
        Self {
            source: format!("{ANONYMOUS}{}", name_of_place(target)),
            target: target.to_owned(),
            read_only: false,
            scope: VolumeScope::Replica,
            allow_empty: true,
            part_of: None,
        }
    }

    /// The name of its volume, as policies have it. A plain bind mount has only its path.
    pub fn name(&self) -> &str {
        self.part_of
            .as_ref()
            .map_or(&self.source, |whole| &whole.name)
    }

    /// The volume of another service's replica, if the source names one: `claim.data@db.0`.
    pub fn borrowed(&self, namespace: &str) -> Option<VolumeId> {
        let is_named = self.scope == VolumeScope::Node
            && self.source.starts_with(VolumeId::CLAIM)
            && self.source.contains('@');
        is_named.then(|| format!("{namespace}/{}", self.source).parse().ok())?
    }

    /// The volume that this slot gets; `None` for a plain bind mount or an invalid name.
    pub fn volume(&self, slot: &SlotId) -> Option<VolumeId> {
        if !self.kind().has_volume() {
            return None;
        }
        let service = &slot.service;
        if let Some(volume) = self.borrowed(service.namespace()) {
            return Some(volume);
        }
        let own = match (self.scope, slot.slot) {
            (VolumeScope::Replica, Slot::Replica(index)) => {
                // Every run of a job continues with the data of the previous run.
                let job = RunId::of_service(service).map(|(job, _)| job);
                let name = job.as_ref().unwrap_or(service).name().to_owned();
                Some((name, index))
            }
            // Services of one namespace do not share anonymous volumes.
            (VolumeScope::Replica, Slot::Node(_)) if self.kind() == MountKind::Anonymous => {
                Some((service.name().to_owned(), 0))
            }
            // A node has one replica of a daemon service.
            (VolumeScope::Replica, Slot::Node(_)) | (VolumeScope::Node, _) => None,
        };
        let (namespace, name) = ServiceKey::place_of(service.namespace(), self.name());
        VolumeId::new(namespace, name, own).ok()
    }

    /// Like [`Self::volume`], but only if the slot must run on the node with the data. Daemon services run on every
    /// node, each with its own data.
    pub fn pinning(&self, slot: &SlotId) -> Option<VolumeId> {
        match slot.slot {
            Slot::Replica(_) if !self.allow_empty => self.volume(slot),
            Slot::Replica(_) | Slot::Node(_) => None,
        }
    }
}

/// Identifies a volume: `[namespace/]name`, or `[namespace/]name@service.slot` for a per-replica volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VolumeId {
    namespace: String,
    name: String,
    replica: Option<(String, u32)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "'{0}' is not the name of a volume: use up to 128 letters, digits, '_', '-' and '.', as in \
     [namespace/]name, and name@service.slot for one that a replica has for itself"
)]
pub struct BadVolumeName(pub String);

impl VolumeId {
    /// Name prefix of the volumes that manifests claim.
    pub const CLAIM: &str = "claim.";

    /// The name that Kubernetes gives to this claim: `data`, or `data-db-0` for that of a StatefulSet's pod.
    pub fn claim_name(&self) -> Option<String> {
        let name = self.name.strip_prefix(Self::CLAIM)?;
        Some(match &self.replica {
            Some((service, slot)) => format!("{name}-{service}-{slot}"),
            None => name.to_owned(),
        })
    }

    /// Whether the value of a [label](super::Keys::VOLUMES_LABEL) names this volume. `*` stands for all claims.
    pub fn is_among(&self, names: &str) -> bool {
        let own = self.replica().map_or_else(
            || self.name.clone(),
            |(service, _)| format!("{}@{service}", self.name),
        );
        names
            .split(',')
            .any(|name| name == own || (name == "*" && own.starts_with(Self::CLAIM)))
    }

    /// Validates the parts; `replica` is the service and slot that own a per-replica volume.
    ///
    /// # Errors
    /// When a part is not a valid name.
    pub fn new(
        namespace: &str,
        name: &str,
        replica: Option<(String, u32)>,
    ) -> Result<Self, BadVolumeName> {
        let service = replica.as_ref().map(|(service, _)| service);
        let labels = check_label("namespace", namespace).is_ok()
            && service.is_none_or(|service| check_label("service", service).is_ok());
        if !labels || !is_volume_name(name) {
            let text: String = format!("{namespace}/{name}").chars().take(80).collect();
            return Err(BadVolumeName(text));
        }
        Ok(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            replica,
        })
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Service and slot, if the volume belongs to a single replica.
    pub fn replica(&self) -> Option<(&str, u32)> {
        let (service, slot) = self.replica.as_ref()?;
        Some((service, *slot))
    }

    /// Whether the volume is anonymous, and mounted at this path or below it. Only its name records that.
    pub fn is_anonymous_within(&self, path: &str) -> bool {
        let rest = self.name.strip_prefix(&VolumeMount::anonymous(path).source);
        self.kind() == VolumeKind::Anonymous
            && (path == "/" || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    }

    /// Whether the volume is anonymous, and one of these mounts has taken its place.
    pub fn is_displaced_by(&self, mounts: &[VolumeMount]) -> bool {
        let mut others = mounts
            .iter()
            .filter(|mount| mount.kind() != MountKind::Anonymous);
        self.kind() == VolumeKind::Anonymous
            && others.any(|mount| VolumeMount::anonymous(&mount.target).source == self.name)
    }

    /// The name with its slot but without the namespace. It is unique within the namespace and valid as a file name.
    pub fn local_name(&self) -> String {
        match &self.replica {
            Some((service, slot)) => format!("{}@{service}.{slot}", self.name),
            None => self.name.clone(),
        }
    }

    pub fn is_used_by(&self, service: &ServiceKey, mounts: &[VolumeMount]) -> bool {
        let owner = self.replica().map(|(owner, _)| owner);
        let namespace = service.namespace();
        if mounts
            .iter()
            .any(|mount| mount.borrowed(namespace).as_ref() == Some(self))
        {
            return true;
        }
        owner.is_none_or(|owner| owner == service.name())
            && ((self.kind() == VolumeKind::Anonymous
                && namespace == self.namespace
                && !self.is_displaced_by(mounts))
                || mounts.iter().any(|mount| {
                    let own = mount.scope == VolumeScope::Replica;
                    ServiceKey::place_of(namespace, mount.name()) == (&self.namespace, &self.name)
                        && (own || owner.is_none())
                }))
    }
}

/// Derives a volume name from a mount point: `/var/lib/data` becomes `var.lib.data`. A hash is added if the path is too
/// long, has characters that a name cannot hold, or could collide with another path.
fn name_of_place(path: &str) -> String {
    let parts: Vec<&str> = path
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    let name = parts.join(".");
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let is_plain = parts.iter().all(|part| part.chars().all(plain));
    if is_plain && !name.is_empty() && name.len() <= MAX_READABLE {
        return name;
    }
    let readable = name.chars().take(MAX_READABLE);
    let readable: String = readable
        .map(|c| if plain(c) || c == '.' { c } else { '_' })
        .collect();
    let hash = blake3::hash(parts.join("/").as_bytes()).to_hex();
    format!("{readable}.{}", &hash[..8])
}

/// Whether `name` is a valid volume name by Docker's rules.
pub fn is_volume_name(name: &str) -> bool {
    let inner = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'_' | b'.' | b'-');
    let bytes = name.as_bytes();
    bytes.len() <= MAX_VOLUME_NAME
        && bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.iter().all(|c| inner(*c))
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.local_name())
    }
}

impl fmt::Debug for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for VolumeId {
    type Err = BadVolumeName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || BadVolumeName(text.chars().take(80).collect());
        let (namespace, rest) = text
            .split_once('/')
            .unwrap_or((ServiceKey::DEFAULT_NAMESPACE, text));
        let (name, replica) = match rest.split_once('@') {
            None => (rest, None),
            Some((name, slot)) => {
                let (service, index) = slot.rsplit_once('.').ok_or_else(bad)?;
                let number: u32 = index.parse().map_err(|_not_a_number| bad())?;
                // Accept only the canonical spelling, not `01` or `+1`, so that a volume has exactly one name.
                if number.to_string() != index {
                    return Err(bad());
                }
                (name, Some((service.to_owned(), number)))
            }
        };
        Self::new(namespace, name, replica)
    }
}

impl TryFrom<String> for VolumeId {
    type Error = BadVolumeName;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<VolumeId> for String {
    fn from(volume: VolumeId) -> Self {
        volume.to_string()
    }
}

/// A node's report that it has the data of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldVolume {
    pub volume: VolumeId,
    /// Counts how often a user, or `allow_empty`, has started over although data existed.
    pub generation: u64,
    /// Whether a replica may have written to the volume; until then it is only reserved.
    pub used: bool,
    /// When the data came here, in milliseconds since the Unix epoch by the node's clock.
    pub since: u64,
    /// The newest backup, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupMark>,
    /// The node that this node has handed the data to. No replica starts with this copy any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given: Option<Given>,
    /// The lost data that this node is about to replace with its standby copy. Nothing writes to the copy until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub succeeds: Option<Succession>,
    /// Read it with [`Self::lineage_on`]. A stored record may have none, and a new anonymous volume saves the bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// What keeps the node from serving with the data. It holds only for one run of the daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impediment: Option<super::Impediment>,
    /// Set for an anonymous volume that holds data of its service, and is no scratch space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_written: bool,
}

/// A record that a volume's data was handed to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given {
    pub to: NodeId,
    /// The time of the handover, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// Data on a lost node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    pub generation: u64,
    /// The time at which a copy was chosen to replace the data, in milliseconds since the Unix epoch.
    pub at: u64,
}

impl HeldVolume {
    /// Whether it is an anonymous volume that its slot can do without.
    pub fn is_scratch(&self) -> bool {
        self.volume.kind() == VolumeKind::Anonymous && !self.is_written
    }

    pub fn lineage_on(&self, node: NodeId) -> Lineage {
        let derived = || {
            Lineage::begin(
                &self.volume,
                node,
                self.generation,
                self.since,
                Cause::Unknown,
            )
        };
        self.lineage.clone().unwrap_or_else(derived)
    }

    /// The backup that the data on `node` must continue.
    pub fn checkpoint_on(&self, node: NodeId) -> Option<&Checkpoint> {
        let checkpoint = self.backup.as_ref()?.checkpoint.as_deref()?;
        (checkpoint.line == self.lineage_on(node).line).then_some(checkpoint)
    }

    /// The generation that a node has data of, or is about to have, and since when. `None` if it gave the data away.
    pub fn standby_rank(&self) -> Option<(u64, u64)> {
        match (self.succeeds, self.given) {
            (Some(lost), _) => Some((lost.generation.saturating_add(1), lost.at)),
            (None, None) => Some((self.generation, self.since)),
            (None, Some(_)) => None,
        }
    }

    /// The total order among the copies of a volume; the greatest copy is used. The later generation wins, then a copy
    /// that was written to, then the older copy, then the smaller node id.
    pub fn precedence(&self, node: NodeId) -> impl Ord + use<> {
        (
            self.generation,
            self.used,
            Reverse(self.since),
            Reverse(node),
        )
    }

    pub fn compare(a: (NodeId, &Self), b: (NodeId, &Self)) -> Ordering {
        a.1.precedence(a.0).cmp(&b.1.precedence(b.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(service: &str, slot: u32) -> SlotId {
        SlotId {
            service: service.parse().unwrap(),
            slot: Slot::Replica(slot),
        }
    }

    #[test]
    fn a_volume_has_one_name() {
        for text in ["shop/data", "shop/data@db.0", "default/a_b.c-d"] {
            assert_eq!(text.parse::<VolumeId>().unwrap().to_string(), text);
        }
        assert_eq!(
            "data".parse::<VolumeId>().unwrap().to_string(),
            "default/data"
        );
        for bad in [
            "",
            "/",
            "a/",
            "a/../b",
            "a/.hidden",
            "data@",
            "data@db",
            "data@db.01",
            "data@db.+1",
            "data@db.x",
            "data@DB.1",
            "Shop/data",
            "a b",
            "data@db.4294967296",
            "a/b/c",
        ] {
            assert!(bad.parse::<VolumeId>().is_err(), "{bad}");
        }
        let long = "x".repeat(MAX_VOLUME_NAME + 1);
        assert!(long.parse::<VolumeId>().is_err());
    }

    #[test]
    fn the_scope_decides_who_shares_it() {
        let mut mount = VolumeMount {
            source: "data".to_owned(),
            ..VolumeMount::default()
        };
        let name = |mount: &VolumeMount, slot: &SlotId| mount.volume(slot).unwrap().to_string();
        assert_eq!(name(&mount, &slot("shop/db", 1)), "shop/data");
        mount.scope = VolumeScope::Replica;
        assert_eq!(name(&mount, &slot("shop/db", 1)), "shop/data@db.1");
        let run = RunId::Asked(7).service(&"shop/db".parse().unwrap());
        let run = SlotId {
            service: run.unwrap(),
            slot: Slot::Replica(1),
        };
        assert_eq!(name(&mount, &run), "shop/data@db.1");
        let daemon = SlotId {
            slot: Slot::Node(NodeId::from_bytes([1; 32])),
            ..slot("shop/db", 0)
        };
        assert_eq!(name(&mount, &daemon), "shop/data");
        assert_eq!(mount.pinning(&daemon), None);
        mount.allow_empty = true;
        assert_eq!(mount.pinning(&slot("shop/db", 1)), None);
        mount.source = "/srv".to_owned();
        assert_eq!(mount.volume(&slot("shop/db", 1)), None);
    }

    #[test]
    fn what_has_no_name_is_named_after_its_slot_and_place() {
        let name = |path: &str, slot: &SlotId| {
            let mount = VolumeMount::anonymous(path);
            assert!(mount.kind() == MountKind::Anonymous && !mount.kind().is_bind());
            assert_eq!(mount.pinning(slot), None);
            let volume = mount.volume(slot).unwrap();
            assert!(volume.kind() == VolumeKind::Anonymous);
            assert!(volume.is_used_by(&slot.service, &[]));
            assert!(!volume.is_used_by(&"shop/other".parse().unwrap(), &[]));
            assert_eq!(volume.to_string().parse(), Ok(volume.clone()));
            volume.to_string()
        };
        let db = slot("shop/db", 1);
        let data = "shop/anonymous.var.lib.data@db.1";
        assert_eq!(name("/var/lib/data", &db), data);
        assert_eq!(name("/var//lib/./data/", &db), data);
        let daemon = SlotId {
            slot: Slot::Node(NodeId::from_bytes([1; 32])),
            ..db.clone()
        };
        assert_eq!(name("/data", &daemon), "shop/anonymous.data@db.0");
        let long = format!("/{}", "x".repeat(500));
        let odd = [
            "/", "/a.b", "/a/b", "/a b", "/a_b", "/\u{e9}", "/a\n", &long,
        ];
        let names: std::collections::BTreeSet<String> =
            odd.iter().map(|path| name(path, &db)).collect();
        assert_eq!(names.len(), odd.len(), "{names:?}");
        let named: VolumeId = "shop/data@db.1".parse().unwrap();
        assert!(named.kind() != VolumeKind::Anonymous && !named.is_used_by(&db.service, &[]));
    }

    #[test]
    fn the_later_generation_goes_first_then_what_was_written_to() {
        let (a, b) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let copy = |generation, used, since| HeldVolume {
            volume: "data".parse().unwrap(),
            generation,
            used,
            since,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        };
        let beats = |x: HeldVolume, y: HeldVolume| {
            assert_eq!(HeldVolume::compare((a, &x), (b, &y)), Ordering::Greater);
            assert_eq!(HeldVolume::compare((b, &y), (a, &x)), Ordering::Less);
        };
        beats(copy(2, false, 9), copy(1, true, 1));
        beats(copy(1, true, 9), copy(1, false, 1));
        beats(copy(1, true, 1), copy(1, true, 2));
        beats(copy(1, true, 1), copy(1, true, 1));
    }
}
