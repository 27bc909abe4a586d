//! Making certificates: for a new cluster, and for those who come later. How long each kind lives
//! stands here, and nowhere else.

use crate::Seconds;
use crate::certificate::Certificate;
use crate::chain::Chain;
use crate::credential::Credential;
use crate::keyring::{Keyring, KeyringSecret};
use crate::keys::{ClusterId, PublicKey, SecretKey};
use crate::power::{Power, Role};

const DAY: Seconds = 24 * 3_600;

/// How long a node's certificate lives: 90 days; it is renewed after half of them.
pub const NODE_SECONDS: Seconds = 90 * DAY;
/// Lifetime of an operator's or viewer's certificate: a year.
pub const OPERATOR_SECONDS: Seconds = 365 * DAY;
/// How long an admin's lives: ten years, because only the root key or another admin renews it.
pub const ADMIN_SECONDS: Seconds = 3_650 * DAY;
/// How long an admission key is vouched for: ten years, or until a member is removed. A shorter
/// life would make a cluster whose root key is away and whose admins have gone fall apart.
pub const ADMISSION_SECONDS: Seconds = 3_650 * DAY;

/// A time that has been (1 December 2026). A clock that shows an earlier one is wrong, as that of a host
/// without a battery is until it has asked somebody.
const PAST: Seconds = 1_796_083_200;

/// From now on, for so long, also when the clock is set right meanwhile.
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

/// Makes `subject` a node by the admission key that all members hold.
pub fn issue_node(
    cluster: ClusterId,
    keyring: &Keyring,
    subject: PublicKey,
    now: Seconds,
) -> Chain {
    issue_node_until(cluster, keyring, subject, now, 0)
}

/// The same, and at least until `end`: for a node whose clock may have gone back.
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
