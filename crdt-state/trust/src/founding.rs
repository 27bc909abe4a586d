//! Issues certificates for a new cluster and for later members. All certificate lifetimes are defined here.

use crate::Seconds;
use crate::certificate::Certificate;
use crate::chain::Chain;
use crate::credential::Credential;
use crate::keyring::{Keyring, KeyringSecret};
use crate::keys::{ClusterId, PublicKey, SecretKey};
use crate::power::{Power, Role};

const DAY: Seconds = 24 * 3_600;

/// Lifetime of a node's certificate: 90 days, renewed after half of that.
pub const NODE_SECONDS: Seconds = 90 * DAY;
/// Lifetime of an operator's or viewer's certificate: a year.
pub const OPERATOR_SECONDS: Seconds = 365 * DAY;
/// Lifetime of an admin's certificate: ten years, because only the root key or another admin can renew it.
pub const ADMIN_SECONDS: Seconds = 3_650 * DAY;
/// Lifetime of an admission key's certificate: ten years, or until a member is removed. With a shorter one, a cluster
/// would fall apart if its root key is offline and its admins have left.
pub const ADMISSION_SECONDS: Seconds = 3_650 * DAY;

/// A time known to be in the past (1 December 2026). A clock that shows an earlier time is wrong, as on a host without
/// a clock battery before its first time sync.
const PAST: Seconds = 1_796_083_200;

/// A validity period from `now` that lasts `lifetime` even if a clock that is behind gets corrected.
fn span(now: Seconds, lifetime: Seconds) -> (Seconds, Seconds) {
    (now, now.max(PAST).saturating_add(lifetime))
}

/// A new cluster: its root key, the founder's right to do everything, and the first keyring.
#[derive(Debug, Clone)]
pub struct Founding {
    pub root: SecretKey,
    pub admin: Chain,
    pub node: Chain,
    pub keyring: Keyring,
}

impl Founding {
    /// Founds a cluster on `node`. Both seeds must be random.
    pub fn new(root: [u8; 32], keyring: [u8; 32], node: PublicKey, now: Seconds) -> Self {
        let root = SecretKey::from_seed(root);
        let cluster = ClusterId::of(&root.public());
        let secret = KeyringSecret(keyring);
        let admission = Chain::root_signed(Certificate::issue(
            cluster,
            &root,
            secret.admission_key().public(),
            Power::Admission(1),
            span(now, ADMISSION_SECONDS),
        ));
        let keyring = Keyring {
            epoch: 1,
            secret,
            admission,
        };
        Self {
            admin: issue_admin(&root, node, now),
            node: issue_node(cluster, &keyring, node, now),
            keyring,
            root,
        }
    }
}

pub fn issue_admin(root: &SecretKey, subject: PublicKey, now: Seconds) -> Chain {
    let cluster = ClusterId::of(&root.public());
    Chain::root_signed(Certificate::issue(
        cluster,
        root,
        subject,
        Power::Role(Role::Admin),
        span(now, ADMIN_SECONDS),
    ))
}

pub fn issue_role(
    cluster: ClusterId,
    admin: &Credential,
    subject: PublicKey,
    role: Role,
    now: Seconds,
) -> Chain {
    let lifetime = match role {
        Role::Node => NODE_SECONDS,
        Role::Viewer | Role::Operator(_) => OPERATOR_SECONDS,
        Role::Admin => ADMIN_SECONDS,
    };
    admin.chain().with(Certificate::issue(
        cluster,
        admin.key(),
        subject,
        Power::Role(role),
        span(now, lifetime),
    ))
}

/// Issues a node certificate to `subject` with the admission key that all members hold.
pub fn issue_node(
    cluster: ClusterId,
    keyring: &Keyring,
    subject: PublicKey,
    now: Seconds,
) -> Chain {
    issue_node_until(cluster, keyring, subject, now, 0)
}

/// Like [`issue_node`], but valid at least until `end`: for a node with a clock that may have gone back.
pub fn issue_node_until(
    cluster: ClusterId,
    keyring: &Keyring,
    subject: PublicKey,
    now: Seconds,
    end: Seconds,
) -> Chain {
    let (from, until) = span(now, NODE_SECONDS);
    keyring.admission.with(Certificate::issue(
        cluster,
        &keyring.secret.admission_key(),
        subject,
        Power::Role(Role::Node),
        (from, until.max(end)),
    ))
}

/// Signs a new keyring's admission key with an admin's credential.
pub fn issue_admission(
    cluster: ClusterId,
    admin: &Credential,
    secret: KeyringSecret,
    epoch: u64,
    now: Seconds,
) -> Keyring {
    let admission = admin.chain().with(Certificate::issue(
        cluster,
        admin.key(),
        secret.admission_key().public(),
        Power::Admission(epoch),
        span(now, ADMISSION_SECONDS),
    ));
    Keyring {
        epoch,
        secret,
        admission,
    }
}
