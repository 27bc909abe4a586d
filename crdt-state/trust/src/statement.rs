//! A signed text that carries its author's certificates, so that any holder of the public root key can verify it at any
//! time without contacting the author.
//!
//! ```text
//! version (1) | length of the chain (2) | chain | Merkle path | signature (64) | text
//! ```
//!
//! The signature covers the cluster, a context (such as the key of the register that holds the text), and the text, so
//! a statement is invalid in any other place. Statements that are made together share one signature over the root of a
//! hash tree ([`tree`](crate::tree)). Each carries its path to that root, so it can still be verified alone, while the
//! signature, which takes most of the time, is checked only once.

use thiserror::Error;

use crate::chain::{Chain, ChainError, MAX_CHAIN, Verified};
use crate::credential::Credential;
use crate::encode::{Malformed, Reader};
use crate::keys::{ClusterId, PublicKey, Signature};
use crate::tree::{self, Hash, MAX_TOGETHER, Path};

/// Largest removal order that a refusal can carry, in bytes.
pub(crate) const MAX_ORDER: usize = 8 * 1024;

const VERSION: u8 = 2;
const DOMAIN: &[u8] = b"dunlin statement 2\0";

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StatementError {
    #[error("it is not signed: {0}")]
    Malformed(#[from] Malformed),
    #[error("its author's certificate is not valid: {0}")]
    Chain(#[from] ChainError),
    #[error("its signature is not that of {0}, or it was altered")]
    Forged(String),
}

/// A decoded statement that has not been verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signed<'a> {
    /// The author's certificates, encoded.
    pub chain: &'a [u8],
    pub text: &'a [u8],
    path: Path,
    signature: Signature,
}

pub fn sign(credential: &Credential, cluster: ClusterId, context: &str, text: &[u8]) -> Vec<u8> {
    let leaf = tree::leaf(&cluster.0, context, text);
    let signature = credential.key().sign(&signed(&leaf));
    statement(
        &credential.chain().encode(),
        &Path::default(),
        &signature,
        text,
    )
}

/// Signs texts, each with its context, using one signature per sixteen texts. Returns the statements in the same order.
pub fn sign_all<C: AsRef<str>, T: AsRef<[u8]>>(
    credential: &Credential,
    cluster: ClusterId,
    texts: &[(C, T)],
) -> Vec<Vec<u8>> {
    let chain = credential.chain().encode();
    let mut statements = Vec::with_capacity(texts.len());
    for together in texts.chunks(MAX_TOGETHER) {
        let leaf =
            |(context, text): &(C, T)| tree::leaf(&cluster.0, context.as_ref(), text.as_ref());
        let leaves: Vec<Hash> = together.iter().map(leaf).collect();
        let (top, paths) = tree::grow(&leaves);
        let signature = credential.key().sign(&signed(&top));
        let each = together.iter().zip(&paths);
        statements.extend(
            each.map(|((_, text), path)| statement(&chain, path, &signature, text.as_ref())),
        );
    }
    statements
}

fn statement(chain: &[u8], path: &Path, signature: &Signature, text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + 2 + chain.len() + 64 + 192 + text.len());
    bytes.push(VERSION);
    bytes.extend_from_slice(&u16::try_from(chain.len()).unwrap_or(u16::MAX).to_be_bytes());
    bytes.extend_from_slice(chain);
    path.write(&mut bytes);
    bytes.extend_from_slice(&signature.0);
    bytes.extend_from_slice(text);
    bytes
}

fn signed(top: &Hash) -> Vec<u8> {
    [DOMAIN, top].concat()
}

impl<'a> Signed<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed(
                "it is not signed, or not in a way that this daemon knows",
            ));
        }
        let len = usize::from(reader.u16()?);
        if len > MAX_CHAIN {
            return Err(Malformed("its certificates are too long"));
        }
        let chain = reader.bytes(len)?;
        let path = Path::read(&mut reader)?;
        let signature = Signature(reader.array()?);
        let text = reader.rest();
        Ok(Self {
            chain,
            text,
            path,
            signature,
        })
    }

    /// Verifies chain and signature; the caller must check the time and the rights.
    pub fn verify(&self, root: &PublicKey, context: &str) -> Result<Verified, StatementError> {
        let verified = Chain::decode(self.chain)?.verify(root)?;
        self.verify_by(&verified.subject, ClusterId::of(root), context)?;
        Ok(verified)
    }

    /// Verifies only the signature; the caller must have verified [`Self::chain`].
    pub fn verify_by(
        &self,
        author: &PublicKey,
        cluster: ClusterId,
        context: &str,
    ) -> Result<(), StatementError> {
        self.seal(cluster, context).verify_by(author)
    }

    /// Computes the root hash for the text in this context, and pairs it with the signature to verify. Statements that
    /// were made together have the same seal.
    pub fn seal(&self, cluster: ClusterId, context: &str) -> Seal {
        let leaf = tree::leaf(&cluster.0, context, self.text);
        Seal {
            top: self.path.climb(leaf),
            signature: self.signature,
        }
    }
}

/// A signature and the hash that it should cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seal {
    top: Hash,
    signature: Signature,
}

impl Seal {
    /// Verifies the signature. The verdict depends only on the author and on [`Self::to_bytes`].
    pub fn verify_by(&self, author: &PublicKey) -> Result<(), StatementError> {
        match author.verifies(&signed(&self.top), &self.signature) {
            true => Ok(()),
            false => Err(StatementError::Forged(author.short())),
        }
    }

    /// Serves as a key for caching the verdict of [`Self::verify_by`].
    pub fn to_bytes(&self) -> [u8; 96] {
        let mut bytes = [0; 96];
        bytes[..32].copy_from_slice(&self.top);
        bytes[32..].copy_from_slice(&self.signature.0);
        bytes
    }
}
