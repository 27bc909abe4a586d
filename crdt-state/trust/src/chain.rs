//! Certificates from the root key to a key.

use std::sync::OnceLock;

use thiserror::Error;

use crate::Seconds;
use crate::certificate::{Certificate, MAX_CERTIFICATE};
use crate::encode::{Malformed, Reader};
use crate::keys::{ClusterId, PublicKey};
use crate::power::{Power, Role};

/// Maximum number of certificates in a chain. Most have one to three: root → admin → admission → node. Each admin who
/// was appointed by another admin, without the root key, adds one.
const MAX_LINKS: usize = 8;

/// Maximum number of admin certificates in a chain, leaving room for an admission key and a node.
pub(crate) const MAX_ADMINS: usize = MAX_LINKS - 2;

/// Size in bytes of a certificate for an admin or an admission key. All certificates in a chain but the last are of
/// these kinds.
const MAX_ISSUER: usize = 32 + 9 + 16 + 64;

/// Size of the longest chain, in bytes.
pub const MAX_CHAIN: usize = 1 + (MAX_LINKS - 1) * MAX_ISSUER + MAX_CERTIFICATE;

/// Tolerated clock skew: a certificate is accepted this many seconds before its start and after its expiry.
pub const SKEW_SECONDS: Seconds = 300;

/// A certificate chain, from the certificate that the root key signed to the holder's.
#[derive(Debug, Clone, Eq)]
pub struct Chain {
    links: Vec<Certificate>,
    /// The root key for which all signatures have held. A node checks its own chains every second.
    signed_from: OnceLock<PublicKey>,
}

impl PartialEq for Chain {
    fn eq(&self, other: &Self) -> bool {
        self.links == other.links
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChainError {
    #[error("it has {0} certificates, and 1 to {MAX_LINKS} make a chain")]
    Length(usize),
    #[error(
        "its certificate for {0} was not signed by the key before it: it is of another cluster, or altered"
    )]
    Forged(String),
    #[error("a key with the power '{issuer}' granted '{granted}', which it may not")]
    Overreach { issuer: String, granted: String },
    #[error(
        "the certificate for {subject} only becomes valid in {seconds} s: compare the clocks of both hosts"
    )]
    NotYet { subject: String, seconds: Seconds },
    #[error("the certificate for {subject} expired {seconds} s ago")]
    Expired { subject: String, seconds: Seconds },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    pub subject: PublicKey,
    pub power: Power,
    /// The intermediate keys, starting with the one that the root key certified; excludes the subject.
    pub issuers: Vec<PublicKey>,
    /// The epoch of the chain's admission key, if it has one.
    pub epoch: Option<u64>,
    /// Latest start of validity among the chain's certificates.
    pub not_before: Seconds,
    /// Earliest end of validity among the chain's certificates.
    pub not_after: Seconds,
}

impl Verified {
    pub fn role(&self) -> Option<&Role> {
        match &self.power {
            Power::Role(role) => Some(role),
            Power::Admission(_) => None,
        }
    }

    /// Checks that all of its certificates are valid at this time, give or take
    /// [`SKEW_SECONDS`].
    pub fn check_time(&self, at: Seconds) -> Result<(), ChainError> {
        if at.saturating_add(SKEW_SECONDS) < self.not_before {
            let subject = self.subject.short();
            let seconds = self.not_before - at;
            return Err(ChainError::NotYet { subject, seconds });
        }
        self.check_end(at)
    }

    /// Checks only that no certificate has expired. A start in the future means only that two hosts' clocks differ:
    /// many hosts boot with their clock at 1970, and certificates are issued for immediate use.
    pub fn check_end(&self, at: Seconds) -> Result<(), ChainError> {
        if at > self.not_after.saturating_add(SKEW_SECONDS) {
            let subject = self.subject.short();
            let seconds = at - self.not_after;
            return Err(ChainError::Expired { subject, seconds });
        }
        Ok(())
    }

    /// Whether half of the validity period is over, so that the chain should be renewed.
    pub fn is_half_over(&self, at: Seconds) -> bool {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        at >= self.not_before.saturating_add(lifetime / 2)
    }
}

impl Chain {
    fn of(links: Vec<Certificate>) -> Self {
        let signed_from = OnceLock::new();
        Self { links, signed_from }
    }

    /// A chain of one: a certificate that the root key signed.
    pub fn root_signed(certificate: Certificate) -> Self {
        Self::of(vec![certificate])
    }

    /// The chain extended by a certificate that this chain's subject has signed.
    #[must_use]
    pub fn with(&self, certificate: Certificate) -> Self {
        let mut links = self.links.clone();
        links.push(certificate);
        Self::of(links)
    }

    /// The subject's key; untrusted until the chain is verified.
    pub fn subject(&self) -> Option<PublicKey> {
        self.links.last().map(|certificate| certificate.subject)
    }

    /// The subject's power; untrusted until the chain is verified.
    pub fn power(&self) -> Option<&Power> {
        self.links.last().map(|certificate| &certificate.power)
    }

    /// The certificates, starting with the one that the root key signed; not verified.
    pub(crate) fn links(&self) -> &[Certificate] {
        &self.links
    }

    /// The start of the last certificate's validity; not verified.
    pub fn begins(&self) -> Seconds {
        self.links
            .last()
            .map_or(0, |certificate| certificate.not_before)
    }

    /// The earliest end of its certificates; not verified.
    pub fn ends(&self) -> Seconds {
        let ends = self.links.iter().map(|certificate| certificate.not_after);
        ends.min().unwrap_or(0)
    }

    /// The number of certificates.
    pub fn length(&self) -> usize {
        self.links.len()
    }

    /// The subject's role; untrusted until the chain is verified.
    pub fn role(&self) -> Option<&Role> {
        match self.power()? {
            Power::Role(role) => Some(role),
            Power::Admission(_) => None,
        }
    }

    /// The subjects of all certificates, including the last; not verified.
    pub fn subjects(&self) -> impl Iterator<Item = PublicKey> + '_ {
        self.links.iter().map(|certificate| certificate.subject)
    }

    /// Verifies signatures and powers against the root key, but no time:
    /// [`Verified::check_time`] does.
    pub fn verify(&self, root: &PublicKey) -> Result<Verified, ChainError> {
        let (Some(leaf), 1..=MAX_LINKS) = (self.links.last(), self.links.len()) else {
            return Err(ChainError::Length(self.links.len()));
        };
        let (cluster, is_signed) = (ClusterId::of(root), self.signed_from.get() == Some(root));
        let (mut issuer, mut power): (PublicKey, Option<&Power>) = (*root, None);
        let (mut not_before, mut not_after) = (0, Seconds::MAX);
        let mut epoch = None;
        for certificate in &self.links {
            if let Some(power) = power.filter(|power| !power.may_issue(&certificate.power)) {
                return Err(ChainError::Overreach {
                    issuer: power.to_string(),
                    granted: certificate.power.to_string(),
                });
            }
            if !is_signed && !certificate.is_by(cluster, &issuer) {
                return Err(ChainError::Forged(certificate.subject.short()));
            }
            not_before = not_before.max(certificate.not_before);
            not_after = not_after.min(certificate.not_after);
            if let Power::Admission(number) = certificate.power {
                epoch = Some(number);
            }
            (issuer, power) = (certificate.subject, Some(&certificate.power));
        }
        self.signed_from.get_or_init(|| *root);
        let before = &self.links[..self.links.len() - 1];
        Ok(Verified {
            subject: leaf.subject,
            power: leaf.power.clone(),
            issuers: before.iter().map(|c| c.subject).collect(),
            epoch,
            not_before,
            not_after,
        })
    }

    /// Verifies the chain, and that it has not expired at this time.
    pub fn verify_at(&self, root: &PublicKey, at: Seconds) -> Result<Verified, ChainError> {
        let verified = self.verify(root)?;
        verified.check_end(at)?;
        Ok(verified)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![u8::try_from(self.links.len()).unwrap_or(u8::MAX)];
        for certificate in &self.links {
            certificate.write(&mut bytes);
        }
        bytes
    }

    /// Decodes a chain; rejects trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let chain = Self::read(&mut reader)?;
        reader.end()?;
        Ok(chain)
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = usize::from(from.u8()?);
        if count == 0 || count > MAX_LINKS {
            return Err(Malformed("a chain has 1 to 8 certificates"));
        }
        let mut links = Vec::with_capacity(count);
        for _ in 0..count {
            links.push(Certificate::read(from)?);
        }
        Ok(Self::of(links))
    }
}
