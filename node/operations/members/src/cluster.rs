//! This node's cluster membership and credentials.
//!
//! One file in the data directory, readable only by its owner, holds the certificates, the keyring that all members
//! share, and the ticket with which the node joined. A second file, on the host where the cluster was founded, holds
//! the root key until it is moved away (`dunlin root export`).

pub mod earlier_tickets;
mod file;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use dunlin_base::identity::{IdentityError, io_error, write_durably};
use dunlin_state::desired::Rules;
use dunlin_state::model::LEAF_LABEL;
use dunlin_trust::{
    ADMISSION_SECONDS, Admission, Chain, ChainError, ClusterId, Credential, Founding, Gatekeeper,
    InviteKey, Keyring, PublicKey, Role, Seconds, SecretKey, Ticket, Welcome, issue_admin,
    issue_node, issue_node_until,
};
use thiserror::Error;

/// A new keyring must be valid for at least this many seconds (a year) longer than the old one, because the replacement
/// affects every member.
const LEAST_GAIN: Seconds = 365 * 24 * 3_600;

const CLUSTER_FILE: &str = "cluster";
pub const ROOT_FILE: &str = "root.key";

#[derive(Clone)]
pub struct Belonging {
    key: SecretKey,
    pub cluster: ClusterId,
    /// Credentials as a member; `None` until the node is admitted.
    pub membership: Option<Membership>,
    pub ticket: Option<Ticket>,
    pub removed: bool,
    /// The cluster's root key. It is kept while a member asks to be admitted again, to verify the state on its disk.
    root: Option<PublicKey>,
}

#[derive(Debug, Clone)]
pub struct Membership {
    pub root: PublicKey,
    pub keyring: Keyring,
    /// Certificate chain that proves node membership.
    pub node: Chain,
    /// Certificate chain for the node's role, if it has one.
    pub role: Option<Chain>,
}

/// Why the node's cluster cannot be determined. Nothing has been changed on disk.
#[derive(Debug, Error)]
pub enum ClusterError {
    #[error(
        "a host becomes a leaf only when it joins, and this one has not joined as one: run `dunlin leave` if it is a member, and then `dunlin up --leaf --join TICKET`"
    )]
    NotLeaf,
    #[error(transparent)]
    Io(#[from] IdentityError),
    #[error(
        "{0} is damaged: join again with a ticket from another member (`dunlin up --join TICKET`)"
    )]
    Damaged(PathBuf),
    #[error(
        "{0} is damaged, or the root key of another cluster: move it away, and bring the right one back with `dunlin root import FILE`"
    )]
    BadRoot(PathBuf),
    #[error(
        "this node belongs to cluster {ours} and the ticket is for cluster {theirs}: use another --data-dir, or `dunlin leave` first"
    )]
    Foreign { ours: String, theirs: String },
    #[error(
        "this node was removed from cluster {cluster} by an admin and is not let in again: to start as a new node, move {dir} away and join with a new ticket"
    )]
    Removed { cluster: String, dir: PathBuf },
    #[error("the certificates in {path} are not valid: {source}; join again with a new ticket")]
    Certificate { path: PathBuf, source: ChainError },
}

impl Belonging {
    pub fn is_leaf(&self) -> bool {
        self.ticket
            .as_ref()
            .is_some_and(|ticket| ticket.labels.contains_key(LEAF_LABEL))
    }

    /// Determines the node's cluster: the saved one, else the ticket's, else a newly founded one. Refuses a ticket for
    /// a different cluster than the saved one. An unused ticket for the same cluster makes a member ask to be admitted
    /// again.
    pub fn settle(
        dir: &Path,
        invitation: Option<&Ticket>,
        key: &SecretKey,
        now: Seconds,
    ) -> Result<Self, ClusterError> {
        let path = dir.join(CLUSTER_FILE);
        let remembered = match fs::read(&path) {
            Ok(bytes) => Some(file::decode(&bytes, key)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(io_error("read", &path)(source).into()),
        };
        let is_known_member = matches!(&remembered, Some(Some(ours)) if ours.membership.is_some());
        let mut belonging = match (remembered, invitation) {
            (Some(None), None) => return Err(ClusterError::Damaged(path)),
            (Some(Some(ours)), _) => ours,
            (Some(None) | None, Some(ticket)) => Self::invited(key, ticket),
            (None, None) => Self::found(dir, key, now)?,
        };
        belonging.check(dir, invitation)?;
        // The disk of a leaf has a part of the state, and that of a full node all of it.
        let wants_leaf = invitation.is_some_and(|ticket| ticket.labels.contains_key(LEAF_LABEL));
        if wants_leaf && !belonging.is_leaf() && belonging.membership.is_some() {
            return Err(ClusterError::NotLeaf);
        }
        let is_leaf = wants_leaf || belonging.is_leaf();
        if let Some(ticket) = invitation.filter(|ticket| !belonging.came_by(ticket)) {
            belonging.ticket = Some(ticket.clone());
            let before = belonging.membership.take();
            belonging.root = before.map(|member| member.root).or(belonging.root);
        }
        if let Some(ticket) = belonging.ticket.as_mut().filter(|_| is_leaf) {
            ticket
                .labels
                .insert(LEAF_LABEL.to_owned(), "true".to_owned());
        }
        belonging.use_root(dir, now)?;
        belonging.renew(now);
        // A member must also start on a full disk. Renewed certificates are made again at the next start.
        if is_known_member && belonging.membership.is_some() {
            let _retried_later = belonging.remember(dir);
        } else {
            belonging.remember(dir)?;
        }
        earlier_tickets::note(dir, belonging.ticket.as_ref());
        Ok(belonging)
    }

    fn invited(key: &SecretKey, ticket: &Ticket) -> Self {
        Self {
            key: key.clone(),
            cluster: ticket.cluster,
            membership: None,
            ticket: Some(ticket.clone()),
            removed: false,
            root: None,
        }
    }

    fn found(dir: &Path, key: &SecretKey, now: Seconds) -> Result<Self, ClusterError> {
        let path = dir.join(ROOT_FILE);
        let (root, keyring) = (random(&path)?, random(&path)?);
        let founding = Founding::new(root, keyring, key.public(), now);
        write_root(dir, &founding.root)?;
        let public = founding.root.public();
        Ok(Self {
            key: key.clone(),
            cluster: ClusterId::of(&public),
            membership: Some(Membership {
                root: public,
                keyring: founding.keyring,
                node: founding.node,
                role: Some(founding.admin),
            }),
            ticket: None,
            removed: false,
            root: None,
        })
    }

    fn check(&self, dir: &Path, invitation: Option<&Ticket>) -> Result<(), ClusterError> {
        if let Some(ticket) = invitation.filter(|ticket| ticket.cluster != self.cluster) {
            return Err(ClusterError::Foreign {
                ours: self.name(),
                theirs: ticket.cluster.to_string(),
            });
        }
        if self.removed {
            return Err(ClusterError::Removed {
                cluster: self.name(),
                dir: dir.to_owned(),
            });
        }
        if let Some(member) = &self.membership {
            for chain in [Some(&member.node), member.role.as_ref()] {
                let verified = chain.map(|chain| chain.verify(&member.root)).transpose();
                verified.map_err(|source| ClusterError::Certificate {
                    path: dir.join(CLUSTER_FILE),
                    source,
                })?;
            }
        }
        Ok(())
    }

    fn came_by(&self, ticket: &Ticket) -> bool {
        self.ticket
            .as_ref()
            .is_some_and(|used| used.secret == ticket.secret)
    }

    /// Grants this node the admin role if it holds the root key.
    fn use_root(&mut self, dir: &Path, now: Seconds) -> Result<(), ClusterError> {
        let Some(root) = read_root(dir)? else {
            return Ok(());
        };
        if ClusterId::of(&root.public()) != self.cluster {
            return Err(ClusterError::BadRoot(dir.join(ROOT_FILE)));
        }
        let Some(member) = &mut self.membership else {
            return Ok(());
        };
        let verified = member.role.as_ref().map(|role| role.verify(&member.root));
        let lasting = verified
            .and_then(Result::ok)
            .filter(|v| v.not_before <= now && !v.is_half_over(now))
            .is_some_and(|v| v.role() == Some(&Role::Admin));
        if !lasting {
            member.role = Some(issue_admin(&root, self.key.public(), now));
        }
        Ok(())
    }

    /// Reissues the admin certificate with the root key if half of its lifetime has passed, or if it is not valid yet.
    /// It starts in the future if the clock was ahead when the cluster was founded. Returns whether a new one was
    /// issued.
    pub fn renew_role(&mut self, dir: &Path, now: Seconds) -> bool {
        let is_due = |node: &Self| {
            let member = node.membership.as_ref();
            let role = member.and_then(|member| member.role.as_ref()?.verify(&member.root).ok());
            role.is_some_and(|role| role.check_time(now).is_err() || role.is_half_over(now))
        };
        // An unreadable root key was already reported at startup.
        is_due(self) && self.use_root(dir, now).is_ok() && !is_due(self)
    }

    /// Renews the node's certificate with the admission key that every member holds. Renews when half of its lifetime
    /// has passed, or if it was issued while the clock was ahead, because peers reject it until its start time. Returns
    /// whether a new one was issued.
    pub fn renew(&mut self, now: Seconds) -> bool {
        let Some(member) = &mut self.membership else {
            return false;
        };
        let verified = member.node.verify(&member.root);
        let ours = member.keyring.secret.admission_key().public();
        // A new certificate cannot start before the admission certificate that signs it.
        let admission = member.keyring.admission.verify(&member.root);
        let earliest = admission.map_or(now, |v| v.not_before.max(now));
        let lasting = verified.as_ref().is_ok_and(|v| {
            v.not_before <= earliest && !v.is_half_over(now) && v.issuers.last() == Some(&ours)
        });
        if !lasting {
            // Either the clock was ahead when the last certificate was issued, or it is behind now. The new one covers
            // both cases.
            let later = verified.ok().filter(|v| v.not_before > now);
            let end = later.map_or(0, |v| v.not_after);
            let (keyring, subject) = (&member.keyring, self.key.public());
            member.node = issue_node_until(self.cluster, keyring, subject, now, end);
        }
        !lasting
    }

    /// Whether this node, as an admin, should replace the keyring because of the keyring's certificate: half of its
    /// lifetime has passed, or it was issued while an admin's clock was ahead.
    pub fn outlives_keyring(&self, now: Seconds) -> bool {
        let (Some(admin), Some(member)) = (self.admin(), &self.membership) else {
            return false;
        };
        let Ok(ours) = member.keyring.admission.verify(&member.root) else {
            return false;
        };
        let admin = admin.verified();
        if admin.check_time(now).is_err() {
            return false;
        }
        // A new keyring expires with the admin's own certificate, so it gains nothing if that expires soon.
        let until = admin.not_after.min(now.saturating_add(ADMISSION_SECONDS));
        let gains = until >= ours.not_after.saturating_add(LEAST_GAIN);
        let early = now < ours.not_before && ours.check_time(now).is_err();
        early || (ours.is_half_over(now) && gains)
    }

    pub fn welcome(&mut self, welcome: &Welcome) {
        let before = self.membership.take().and_then(|member| member.role);
        self.membership = Some(Membership {
            root: welcome.root,
            keyring: welcome.keyring.clone(),
            node: welcome.node.clone(),
            role: welcome.role.clone().or(before),
        });
    }

    /// Replaces or removes the node's role certificate.
    pub fn set_role(&mut self, role: Option<Chain>) {
        if let Some(member) = &mut self.membership {
            member.role = role;
        }
    }

    /// Adopts a newer keyring and issues a node certificate with it. Returns whether the keyring was adopted.
    pub fn rotate(&mut self, keyring: Keyring, now: Seconds) -> bool {
        let Some(member) = &mut self.membership else {
            return false;
        };
        let newer = keyring.order() > member.keyring.order();
        if newer && keyring.verify_at(&member.root, now).is_ok() {
            member.node = issue_node(self.cluster, &keyring, self.key.public(), now);
            member.keyring = keyring;
            return true;
        }
        false
    }

    /// The cluster's id as shown to users.
    pub fn name(&self) -> String {
        self.cluster.to_string()
    }

    pub fn key(&self) -> &SecretKey {
        &self.key
    }

    /// Credential for the node's role, if it has one.
    pub fn credential(&self) -> Option<Credential> {
        let member = self.membership.as_ref()?;
        let role = member.role.clone()?;
        Credential::new(self.key.clone(), role, &member.root).ok()
    }

    /// Credential of the node, if it has the admin role.
    pub fn admin(&self) -> Option<Credential> {
        self.credential()
            .filter(|credential| credential.verified().role() == Some(&Role::Admin))
    }

    /// Trust rules: the trusted root key, and the credentials to sign with.
    pub fn rules(&self) -> Rules {
        let Some(member) = &self.membership else {
            return Rules::new(self.root, Vec::new());
        };
        let node = Credential::new(self.key.clone(), member.node.clone(), &member.root);
        let credentials = self.credential().into_iter().chain(node.ok());
        Rules::new(Some(member.root), credentials.collect())
    }

    pub fn admission(&self) -> Option<Admission> {
        if let Some(member) = &self.membership {
            return Some(Admission::Member {
                root: member.root,
                chain: member.node.clone(),
                keyring: member.keyring.clone(),
            });
        }
        let ticket = self.ticket.as_ref()?;
        Some(Admission::Invited(InviteKey::of(&ticket.secret)))
    }

    /// The gate's initial rules; `None` if the node is neither a member nor has a ticket.
    pub fn gatekeeper(&self) -> Option<Gatekeeper> {
        let mut gatekeeper = Gatekeeper::new(self.key.clone(), self.cluster, self.admission()?);
        gatekeeper.set_admin(self.admin());
        Some(gatekeeper)
    }

    /// Saves the cluster file.
    pub fn remember(&self, dir: &Path) -> Result<(), IdentityError> {
        write_durably(&dir.join(CLUSTER_FILE), file::encode(self).as_bytes())
    }

    /// Forgets the cluster, so that the next start founds or joins another one. A root key is kept, renamed after its
    /// cluster, because that cluster might have no admin without it.
    pub fn forget(dir: &Path) -> Result<(), IdentityError> {
        if let Ok(Some(root)) = read_root(dir) {
            let path = dir.join(ROOT_FILE);
            let kept = dir.join(format!("root-{}.key", ClusterId::of(&root.public())));
            fs::rename(&path, &kept).map_err(io_error("rename", &path))?;
        }
        for file in [crate::lan::CONSENT_FILE, crate::rejoin::FIRST] {
            let _none = fs::remove_file(dir.join(file));
        }
        let path = dir.join(CLUSTER_FILE);
        fs::remove_file(&path).map_err(io_error("remove", &path))
    }
}

/// The root key of this data directory, if it is here.
pub fn read_root(dir: &Path) -> Result<Option<SecretKey>, ClusterError> {
    let path = dir.join(ROOT_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error("read", &path)(source).into()),
    };
    let seed = data_encoding::HEXLOWER.decode(text.trim().as_bytes()).ok();
    let seed = seed.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    match seed {
        Some(seed) => Ok(Some(SecretKey::from_seed(seed))),
        None => Err(ClusterError::BadRoot(path)),
    }
}

/// Writes the root key into this data directory, readable by its owner only.
pub fn write_root(dir: &Path, root: &SecretKey) -> Result<(), IdentityError> {
    let text = data_encoding::HEXLOWER.encode(&root.seed());
    write_durably(&dir.join(ROOT_FILE), text.as_bytes())
}

/// Which cluster the node of this data directory belongs to, if it is known.
pub fn cluster_of(dir: &Path) -> Result<Option<ClusterId>, ClusterError> {
    let path = dir.join(CLUSTER_FILE);
    match fs::read(&path) {
        Ok(bytes) => match file::cluster(&bytes) {
            Some(cluster) => Ok(Some(cluster)),
            None => Err(ClusterError::Damaged(path)),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(io_error("read", &path)(source).into()),
    }
}

pub(crate) fn ticket_of(dir: &Path) -> Option<String> {
    file::ticket(&fs::read(dir.join(CLUSTER_FILE)).ok()?)
}

fn random(path: &Path) -> Result<[u8; 32], IdentityError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|e| io_error("generate a key for", path)(io::Error::other(e.to_string())))?;
    Ok(bytes)
}

impl fmt::Debug for Belonging {
    /// Never shows a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Belonging({})", self.name())
    }
}
