//! The keys of the flat map.
//!
//! | key | value |
//! |---|---|
//! | `svc/<namespace>/<name>/<aspect>` | the newest register of one aspect of a service |
//! | `rev/<namespace>/<name>/<aspect>/<counter>-<actor>` | an immutable version of that aspect |
//! | `svc/<namespace>/<name>/hold/<site>` | the version at which a user holds one site of a template |
//! | `job/<namespace>/<name>/<run>` | a user's request to start or cancel one run of a job |
//! | `vip/<namespace>/<name>` | the number of a service's virtual address |
//! | `node/<id>/<aspect>` | the newest register of one aspect of a node's settings |
//! | `noderev/<id>/<aspect>/<counter>-<actor>` | an immutable version of that aspect |
//! | `secret/<namespace>/<name>` | a secret, sealed |
//! | `config/<namespace>/<name>` | a config |
//! | either with the name `dunlin.piece.<hash>.<number>` | [a piece](super::pieces) of a large one |
//! | `quota/<namespace>` | the limit on the total reservations of a namespace |
//! | `rebalancing` | whether replicas are moved to balance the nodes |
//! | each of these with `/<counter>-<actor>` | an immutable version |
//! | `trust/revoked/<key>` | an admin's order: this key was removed |
//! | `trust/lowered/<key>/<counter>-<actor>` | an admin's order: the role of this key has ended |
//! | `trust/kept/<key>/<counter>-<actor>/<part>` | that key's earlier writes and grants, by the order's stamp |
//! | `trust/role/<key>` | a member's role, with its certificate |
//! | `trust/invite/<role>/<invite>` | a ticket for that role |
//! | `trust/use/<invite>/<key>` | a key that was admitted with that ticket |
//! | `trust/grant/<id>` | a user, a login or a token |
//! | `trust/ended/<id>` | the end of that grant, or of a ticket |
//! | `trust/setting/<name>/<version>` | an upgrade, a floating address, a queue, or the time until which all hosts are admitted |
//! | `trust/keyring/<epoch>-<admission key>/<part>` | the members' shared keys, sealed to each member |
//! | `meta/format` | written by genesis and by compaction, so that no document is empty |
//!
//! Any other key, such as one from a newer release, is preserved unchanged.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::pieces::is_piece;
use super::register::{Actor, Stamp};
use crate::model::{INSTANCE_MARK, ItemKey, ItemKind, NodeId, RunId, ServiceKey, check_label};
use dunlin_trust::{KeyringOrder, PublicKey, Role};

/// Key length limit in bytes. The longest key that Dunlin writes, a revision's, has fewer than 200.
pub(super) const MAX_KEY_BYTES: usize = 512;

/// The key that every document has.
pub(super) const FORMAT_KEY: &str = "meta/format";

/// An independently editable part of a service: concurrent edits of different aspects both win.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Aspect {
    /// The specification without its image. A service exists while this one is live.
    Spec,
    Image,
    Scale,
    Run,
    /// The rollout's state: the revision it replaces, and whether it is paused.
    Rollout,
    /// The revision that has been fully rolled out. Separate from `Rollout` because a node writes it automatically,
    /// possibly while a user deploys the next revision.
    Done,
    /// A job's recorded runs.
    Jobs,
    /// The completed replicas of a service that is not a job.
    Ended,
    /// How often the instance at a site was restarted by itself.
    Restarts,
    /// The version at which a user holds the instance at a site. It has a whole specification, so its key is in the
    /// template's namespace, where the operator of a single site may not write.
    Hold,
}

impl Aspect {
    pub const ALL: [Self; 10] = [
        Self::Spec,
        Self::Image,
        Self::Scale,
        Self::Run,
        Self::Rollout,
        Self::Done,
        Self::Jobs,
        Self::Ended,
        Self::Restarts,
        Self::Hold,
    ];

    /// The name used in document keys.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Spec => "spec",
            Self::Image => "image",
            Self::Scale => "scale",
            Self::Run => "run",
            Self::Rollout => "rollout",
            Self::Done => "done",
            Self::Jobs => "jobs",
            Self::Ended => "ended",
            Self::Restarts => "restarts",
            Self::Hold => "hold",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let aspect = Self::ALL.into_iter().find(|a| a.as_str() == text);
        aspect.filter(|aspect| *aspect != Self::Hold)
    }
}

impl fmt::Display for Aspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An independently editable part of a node's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum NodeAspect {
    /// Active, cordoned or drained.
    Availability,
    /// Labels that override those of the node's command line.
    Labels,
    /// Maintenance windows.
    Windows,
}

/// The document key of a membership record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TrustKey {
    Revoked(PublicKey),
    /// The order that ended the role of a key, by its stamp.
    Lowered(PublicKey, Stamp),
    /// A member's rights beyond running workloads.
    Role(PublicKey),
    /// One part of the lists of that key's earlier writes and grants, by the stamp of the order.
    Kept(PublicKey, Stamp, u16),
    /// A ticket: its role and its public key.
    Invite(String, PublicKey),
    /// A ticket's key, and the key that joined with it.
    Use(PublicKey, PublicKey),
    Grant(PublicKey),
    Ended(PublicKey),
    Setting(String, u64),
    /// One numbered part of a keyring.
    Keyring(KeyringOrder, u16),
}

/// A document key that this release understands.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The newest register of an aspect of a service.
    Service(ServiceKey, Aspect),
    Revision(ServiceKey, Aspect, Stamp),
    /// A user's request to start or cancel a job's run.
    Ask(ServiceKey, RunId),
    /// The virtual address of a service. Users do not edit it, so it has no history.
    Vip(ServiceKey),
    Node(NodeId, NodeAspect),
    NodeRevision(NodeId, NodeAspect, Stamp),
    Item(ItemKind, ItemKey),
    ItemRevision(ItemKind, ItemKey, Stamp),
    Quota(String),
    QuotaRevision(String, Stamp),
    Rebalancing,
    RebalancingRevision(Stamp),
    Trust(TrustKey),
}

impl Key {
    /// Reads a key; `None` for one that this version does not understand.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        let key = match parts.next()? {
            "svc" => {
                let (namespace, name) = (parts.next()?, parts.next()?);
                match parts.next()? {
                    "hold" => {
                        let instance = format!("{namespace}{INSTANCE_MARK}{}", parts.next()?);
                        Self::Service(ServiceKey::new(&instance, name).ok()?, Aspect::Hold)
                    }
                    aspect => Self::Service(
                        ServiceKey::new(namespace, name).ok()?,
                        Aspect::parse(aspect)?,
                    ),
                }
            }
            "rev" => {
                let service = ServiceKey::new(parts.next()?, parts.next()?).ok()?;
                let aspect = Aspect::parse(parts.next()?)?;
                Self::Revision(service, aspect, parse_stamp(parts.next()?)?)
            }
            "job" => {
                let service = ServiceKey::new(parts.next()?, parts.next()?).ok()?;
                Self::Ask(service, parts.next()?.parse().ok()?)
            }
            "vip" => Self::Vip(ServiceKey::new(parts.next()?, parts.next()?).ok()?),
            "node" => {
                let node = parts.next()?.parse().ok()?;
                Self::Node(node, NodeAspect::parse(parts.next()?)?)
            }
            "noderev" => {
                let node = parts.next()?.parse().ok()?;
                let aspect = NodeAspect::parse(parts.next()?)?;
                Self::NodeRevision(node, aspect, parse_stamp(parts.next()?)?)
            }
            "secret" => Self::parse_item(ItemKind::Secret, &mut parts)?,
            "config" => Self::parse_item(ItemKind::Config, &mut parts)?,
            "quota" => {
                let namespace = parts.next()?.to_owned();
                check_label("namespace", &namespace).ok()?;
                match parts.next() {
                    Some(stamp) => Self::QuotaRevision(namespace, parse_stamp(stamp)?),
                    None => Self::Quota(namespace),
                }
            }
            "rebalancing" => match parts.next() {
                Some(stamp) => Self::RebalancingRevision(parse_stamp(stamp)?),
                None => Self::Rebalancing,
            },
            "trust" => Self::Trust(TrustKey::parse(&mut parts)?),
            _ => return None,
        };
        // Only the canonical spelling counts, so that one aspect has one key.
        (parts.next().is_none() && key.to_string() == text).then_some(key)
    }

    fn parse_item<'a>(kind: ItemKind, parts: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        let item = ItemKey::new(parts.next()?, parts.next()?).ok()?;
        Some(match parts.next() {
            Some(stamp) => Self::ItemRevision(kind, item, parse_stamp(stamp)?),
            None => Self::Item(kind, item),
        })
    }

    /// The key of the newest version. Signatures cover this key.
    pub(super) fn current(&self) -> Self {
        match self {
            Self::Revision(service, aspect, _) => Self::Service(service.clone(), *aspect),
            Self::NodeRevision(node, aspect, _) => Self::Node(*node, *aspect),
            Self::ItemRevision(kind, item, _) => Self::Item(*kind, item.clone()),
            Self::QuotaRevision(namespace, _) => Self::Quota(namespace.clone()),
            Self::RebalancingRevision(_) => Self::Rebalancing,
            Self::Service(..)
            | Self::Ask(..)
            | Self::Node(..)
            | Self::Vip(_)
            | Self::Item(..)
            | Self::Quota(_)
            | Self::Rebalancing
            | Self::Trust(_) => self.clone(),
        }
    }

    /// The key under which one version is kept; `None` for keys without versions.
    pub(super) fn revision(&self, stamp: Stamp) -> Option<Self> {
        match self {
            // These registers already hold a whole specification, and have no history of their own.
            Self::Service(_, Aspect::Rollout | Aspect::Hold)
            | Self::Revision(_, Aspect::Rollout | Aspect::Hold, _) => None,
            // These record past events, not requests that a user could roll back to.
            Self::Service(_, Aspect::Jobs | Aspect::Done | Aspect::Ended | Aspect::Restarts)
            | Self::Revision(
                _,
                Aspect::Jobs | Aspect::Done | Aspect::Ended | Aspect::Restarts,
                _,
            ) => None,
            Self::Service(service, aspect) | Self::Revision(service, aspect, _) => {
                Some(Self::Revision(service.clone(), *aspect, stamp))
            }
            Self::Node(node, aspect) | Self::NodeRevision(node, aspect, _) => {
                Some(Self::NodeRevision(*node, *aspect, stamp))
            }
            Self::Item(_, item) if is_piece(item) => None,
            Self::Item(kind, item) | Self::ItemRevision(kind, item, _) => {
                Some(Self::ItemRevision(*kind, item.clone(), stamp))
            }
            Self::Quota(namespace) | Self::QuotaRevision(namespace, _) => {
                Some(Self::QuotaRevision(namespace.clone(), stamp))
            }
            Self::Rebalancing | Self::RebalancingRevision(_) => {
                Some(Self::RebalancingRevision(stamp))
            }
            Self::Ask(..) | Self::Vip(_) | Self::Trust(_) => None,
        }
    }

    pub(super) fn stamp(&self) -> Option<Stamp> {
        match self {
            Self::Revision(_, _, stamp)
            | Self::NodeRevision(_, _, stamp)
            | Self::ItemRevision(_, _, stamp)
            | Self::QuotaRevision(_, stamp)
            | Self::RebalancingRevision(stamp) => Some(*stamp),
            Self::Service(..)
            | Self::Ask(..)
            | Self::Node(..)
            | Self::Vip(_)
            | Self::Item(..)
            | Self::Quota(_)
            | Self::Rebalancing
            | Self::Trust(_) => None,
        }
    }
}

impl NodeAspect {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "availability" => Some(Self::Availability),
            "labels" => Some(Self::Labels),
            "windows" => Some(Self::Windows),
            _ => None,
        }
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Availability => "availability",
            Self::Labels => "labels",
            Self::Windows => "windows",
        }
    }
}

impl TrustKey {
    fn parse<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        let (kind, first) = (parts.next()?, parts.next()?);
        Some(match kind {
            "revoked" => Self::Revoked(first.parse().ok()?),
            "lowered" => Self::Lowered(first.parse().ok()?, parse_stamp(parts.next()?)?),
            "role" => Self::Role(first.parse().ok()?),
            "grant" => Self::Grant(first.parse().ok()?),
            "ended" => Self::Ended(first.parse().ok()?),
            "setting" => Self::Setting(first.to_owned(), parts.next()?.parse().ok()?),
            "kept" => {
                let stamp = parse_stamp(parts.next()?)?;
                Self::Kept(first.parse().ok()?, stamp, parts.next()?.parse().ok()?)
            }
            "invite" => {
                let role: Role = first.parse().ok()?;
                Self::Invite(role.to_string(), parts.next()?.parse().ok()?)
            }
            "use" => Self::Use(first.parse().ok()?, parts.next()?.parse().ok()?),
            "keyring" => {
                let (epoch, admission) = first.split_once('-')?;
                let order = KeyringOrder {
                    epoch: u64::from_str_radix(epoch, 16).ok()?,
                    admission: admission.parse().ok()?,
                };
                Self::Keyring(order, parts.next()?.parse().ok()?)
            }
            _ => return None,
        })
    }
}

impl fmt::Display for TrustKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoked(key) => f.write_str(&dunlin_trust::rights::revocation_key(key)),
            Self::Lowered(key, Stamp { counter, actor }) => {
                write!(f, "trust/lowered/{key}/{counter:016x}-{actor}")
            }
            Self::Grant(id) => write!(f, "trust/grant/{id}"),
            Self::Ended(id) => write!(f, "trust/ended/{id}"),
            Self::Setting(name, version) => write!(f, "trust/setting/{name}/{version}"),
            Self::Role(key) => write!(f, "trust/role/{key}"),
            Self::Kept(key, Stamp { counter, actor }, part) => {
                write!(f, "trust/kept/{key}/{counter:016x}-{actor}/{part}")
            }
            Self::Invite(role, invite) => write!(f, "trust/invite/{role}/{invite}"),
            Self::Use(invite, node) => write!(f, "trust/use/{invite}/{node}"),
            Self::Keyring(order, part) => {
                let KeyringOrder { epoch, admission } = order;
                write!(f, "trust/keyring/{epoch:016x}-{admission}/{part}")
            }
        }
    }
}

fn parse_stamp(text: &str) -> Option<Stamp> {
    let (counter, actor) = text.split_once('-')?;
    Some(Stamp {
        counter: u64::from_str_radix(counter, 16).ok()?,
        actor: Actor::from_hex(actor)?,
    })
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(instance, Aspect::Hold) => {
                let site = instance.site().unwrap_or_default();
                write!(f, "svc/{}/hold/{site}", instance.template())
            }
            Self::Service(service, aspect) => write!(f, "svc/{service}/{aspect}"),
            Self::Revision(service, aspect, stamp) => {
                let Stamp { counter, actor } = stamp;
                write!(f, "rev/{service}/{aspect}/{counter:016x}-{actor}")
            }
            Self::Ask(service, run) => write!(f, "job/{service}/{run}"),
            Self::Vip(service) => write!(f, "vip/{service}"),
            Self::Node(node, aspect) => write!(f, "node/{node}/{}", aspect.as_str()),
            Self::NodeRevision(node, aspect, stamp) => {
                let (aspect, Stamp { counter, actor }) = (aspect.as_str(), stamp);
                write!(f, "noderev/{node}/{aspect}/{counter:016x}-{actor}")
            }
            Self::Item(kind, item) => write!(f, "{kind}/{item}"),
            Self::ItemRevision(kind, item, stamp) => {
                let Stamp { counter, actor } = stamp;
                write!(f, "{kind}/{item}/{counter:016x}-{actor}")
            }
            Self::Quota(namespace) => write!(f, "quota/{namespace}"),
            Self::QuotaRevision(namespace, stamp) => {
                let Stamp { counter, actor } = stamp;
                write!(f, "quota/{namespace}/{counter:016x}-{actor}")
            }
            Self::Rebalancing => f.write_str("rebalancing"),
            Self::RebalancingRevision(stamp) => {
                let Stamp { counter, actor } = stamp;
                write!(f, "rebalancing/{counter:016x}-{actor}")
            }
            Self::Trust(key) => key.fmt(f),
        }
    }
}
