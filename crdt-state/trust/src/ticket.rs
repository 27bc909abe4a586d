//! The join ticket: everything a fresh host needs to ask for admission, as one line of text.
//!
//! A ticket holds the cluster's id (a hash of the root key), with which the newcomer verifies a member's chain; a
//! 16-byte secret, from which the *invite key* is derived; and addresses. Desired state gives members the public half
//! of the invite key with its role, expiry and uses. A ticket therefore stays short, its uses can be counted, it can be
//! revoked, and it grants nothing by itself.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use thiserror::Error;

use crate::keys::{ClusterId, PublicKey, SecretKey, Signature};

const PREFIX: &str = "dunlin2-";
/// More addresses than this do not help a newcomer.
pub const MAX_ADDRESSES: usize = 8;
const CHECKSUM: usize = 4;
/// Bytes of all labels of a ticket as `KEY=VALUE`. The ticket's record must fit into one write of a plain node.
pub const MAX_TICKET_LABELS: usize = 400;
/// Stands in the place of an address family. The rest of the ticket is its labels, one `KEY=VALUE` on each line.
const LABELS: u8 = 0;
/// The longest text worth decoding: 16 + 16 bytes, 8 IPv6 addresses, labels and a checksum, in base32.
const MAX_TEXT: usize = 1_024;

const INVITE_CONTEXT: &str = "dunlin 2026 invite key";
const PROOF: &[u8] = b"dunlin invite proof 1\0";

#[derive(Clone, PartialEq, Eq)]
pub struct Ticket {
    pub cluster: ClusterId,
    /// Proves that the newcomer was invited. Never print it except as part of the ticket.
    pub secret: [u8; 16],
    /// Membership addresses of some members.
    pub addresses: Vec<SocketAddr>,
    /// Labels that the newcomer has from its first moment, before it can win a replica.
    pub labels: BTreeMap<String, String>,
}

/// The signing key that is derived from a ticket's secret.
#[derive(Debug, Clone)]
pub struct InviteKey(SecretKey);

impl InviteKey {
    pub fn of(secret: &[u8; 16]) -> Self {
        Self(SecretKey::from_seed(blake3::derive_key(
            INVITE_CONTEXT,
            secret,
        )))
    }

    /// The public key by which members identify the invite.
    pub fn id(&self) -> PublicKey {
        self.0.public()
    }

    /// Proves to `member` that `newcomer` holds the ticket. The proof is invalid for any other member.
    pub fn prove(&self, cluster: ClusterId, newcomer: &PublicKey, member: &PublicKey) -> Signature {
        self.0.sign(&proof(cluster, newcomer, member))
    }

    pub fn is_proven(
        id: &PublicKey,
        cluster: ClusterId,
        newcomer: &PublicKey,
        member: &PublicKey,
        signature: &Signature,
    ) -> bool {
        id.verifies(&proof(cluster, newcomer, member), signature)
    }
}

fn proof(cluster: ClusterId, newcomer: &PublicKey, member: &PublicKey) -> Vec<u8> {
    [PROOF, &cluster.0, &newcomer.0, &member.0].concat()
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadTicket {
    #[error(
        "this is not a ticket: a ticket starts with '{PREFIX}'; `dunlin ticket` on a member prints one"
    )]
    NotATicket,
    #[error(
        "this ticket was made by an older dunlin: make a new one with `dunlin ticket` on an upgraded member"
    )]
    Older,
    #[error("this ticket was made by a newer dunlin: upgrade this host")]
    Newer,
    #[error("the ticket is damaged (its checksum does not match): copy all of it")]
    Damaged,
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(MAX_TEXT);
        bytes.extend_from_slice(&self.cluster.0);
        bytes.extend_from_slice(&self.secret);
        for address in self.addresses.iter().take(MAX_ADDRESSES) {
            match address.ip() {
                IpAddr::V4(ip) => {
                    bytes.push(4);
                    bytes.extend_from_slice(&ip.octets());
                }
                IpAddr::V6(ip) => {
                    bytes.push(6);
                    bytes.extend_from_slice(&ip.octets());
                }
            }
            bytes.extend_from_slice(&address.port().to_be_bytes());
        }
        if !self.labels.is_empty() {
            bytes.push(LABELS);
        }
        for (key, value) in &self.labels {
            bytes.extend_from_slice(format!("{key}={value}\n").as_bytes());
        }
        let sum = checksum(&bytes);
        bytes.extend_from_slice(&sum);
        let text = data_encoding::BASE32_NOPAD
            .encode(&bytes)
            .to_ascii_lowercase();
        write!(f, "{PREFIX}{text}")
    }
}

impl fmt::Debug for Ticket {
    /// Never shows the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("cluster", &self.cluster)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl FromStr for Ticket {
    type Err = BadTicket;

    fn from_str(text: &str) -> Result<Self, BadTicket> {
        let text = text.trim();
        let Some(body) = text.strip_prefix(PREFIX) else {
            return Err(other_version(text));
        };
        if body.len() > MAX_TEXT {
            return Err(BadTicket::Damaged);
        }
        let bytes = data_encoding::BASE32_NOPAD
            .decode(body.to_ascii_uppercase().as_bytes())
            .map_err(|_malformed| BadTicket::Damaged)?;
        let split = bytes.len().checked_sub(CHECKSUM);
        let (content, sum) = bytes.split_at(split.ok_or(BadTicket::Damaged)?);
        if checksum(content) != sum {
            return Err(BadTicket::Damaged);
        }
        parse(content).ok_or(BadTicket::Damaged)
    }
}

fn other_version(text: &str) -> BadTicket {
    match text.strip_prefix("dunlin").and_then(|t| t.chars().next()) {
        Some('1') => BadTicket::Older,
        Some(c) if c.is_ascii_digit() => BadTicket::Newer,
        Some(_) | None => BadTicket::NotATicket,
    }
}

fn parse(content: &[u8]) -> Option<Ticket> {
    let (cluster, rest) = content.split_first_chunk::<16>()?;
    let (secret, mut rest) = rest.split_first_chunk::<16>()?;
    let mut addresses = Vec::new();
    let mut labels = BTreeMap::new();
    while let Some((family, after)) = rest.split_first() {
        if *family == LABELS {
            for line in std::str::from_utf8(after).ok()?.split_terminator('\n') {
                let (key, value) = line.split_once('=')?;
                labels.insert(key.to_owned(), value.to_owned());
            }
            break;
        }
        let (ip, after): (IpAddr, &[u8]) = match family {
            4 => after
                .split_first_chunk::<4>()
                .map(|(ip, r)| (IpAddr::from(*ip), r))?,
            6 => after
                .split_first_chunk::<16>()
                .map(|(ip, r)| (IpAddr::from(*ip), r))?,
            _ => return None,
        };
        let (port, after) = after.split_first_chunk::<2>()?;
        if addresses.len() == MAX_ADDRESSES {
            return None;
        }
        addresses.push(SocketAddr::new(ip, u16::from_be_bytes(*port)));
        rest = after;
    }
    Some(Ticket {
        cluster: ClusterId(*cluster),
        secret: *secret,
        addresses,
        labels,
    })
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM] {
    let hash = blake3::hash(content);
    let mut sum = [0; CHECKSUM];
    sum.copy_from_slice(&hash.as_bytes()[..CHECKSUM]);
    sum
}
