//! Typed register values, which are validated regardless of their source.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::confined::{ConfinedSigner, check_confined};
use super::hooks::Tries;
use super::in_place::{self, UNHASHED};
use super::register::{Register, Stamp};
use super::rules::confined_signer;
use super::snapshot::{Previous, Rollout, Service};
use super::validate::{MAX_REGISTER_BYTES, MAX_REPLICAS, check_image, check_labels, check_spec};
use crate::model::{Availability, Canary, MAX_PORTS, PortRange, ServiceSpec, VipIndex};

/// A register with a decoded and validated value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cell<T> {
    pub(super) stamp: Stamp,
    /// Milliseconds since the Unix epoch, by the clock of the node that accepted the write.
    pub(super) time: u64,
    /// The value; `None` in a tombstone.
    pub(super) value: Option<T>,
    pub(super) signer: Option<Arc<ConfinedSigner>>,
}

impl<T: Value> Cell<T> {
    /// Reads and checks a register's value. The error says why it cannot be used.
    pub(super) fn read(bytes: &[u8], register: Register) -> Result<Self, String> {
        if bytes.len() > MAX_REGISTER_BYTES {
            return Err(format!("it takes {} bytes", bytes.len()));
        }
        let signer = confined_signer(bytes).map(Arc::new);
        let value = if register.is_tombstone() {
            None
        } else if signer.is_some() {
            Some(T::read_confined(register.value)?)
        } else {
            Some(T::read(register.value)?)
        };
        Ok(Self {
            stamp: register.stamp,
            time: register.time,
            value,
            signer,
        })
    }
}

pub(super) trait Value: Sized {
    /// Decodes and validates a value. The error says why it cannot be used.
    fn read(json: serde_json::Value) -> Result<Self, String>;

    /// Like [`Self::read`], for a value written by an operator who is limited to namespaces.
    fn read_confined(json: serde_json::Value) -> Result<Self, String> {
        Self::read(json)
    }
}

/// A specification, with the hash of its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SpecValue {
    /// As deployed, with the image of that time.
    pub(super) spec: Arc<ServiceSpec>,
    /// Hash of the stored text, without the image and the fields that do not affect a running replica. Hashing the
    /// stored text rather than the parsed value gives the same revision on daemons of different releases.
    digest: [u8; 32],
}

/// The field of a specification that stores consecutive ports as [one entry](PortRange).
pub(super) const PORTS: &str = "ports";

/// Reads a specification as it is stored. The error says what is wrong with it.
pub fn read_spec(mut json: serde_json::Value) -> Result<ServiceSpec, String> {
    let mut original = None;
    let mut ports = None;
    if let Some(fields) = json.as_object_mut() {
        crate::migration::remove_rules_barrier(fields);
        original = in_place::load(fields)?;
        ports = fields.remove(PORTS);
    }
    let mut spec: ServiceSpec = serde_json::from_value(json).map_err(|e| e.to_string())?;
    spec.original = original.map(Box::new);
    if let Some(ports) = ports {
        let ranges: Vec<PortRange> = serde_json::from_value(ports).map_err(|e| e.to_string())?;
        let ports = PortRange::unfold(&ranges);
        spec.ports = ports.ok_or_else(|| format!("a service has at most {MAX_PORTS} ports"))?;
    }
    Ok(spec)
}

/// Bytes of the hash in a revision: 64 bits, so that no two versions of one service collide.
const REVISION_BYTES: usize = 8;

impl SpecValue {
    /// The service with this specification; `image` is that of the image register.
    pub(super) fn service(&self, image: Option<&str>, replicas: u32, running: bool) -> Service {
        let spec = match image {
            Some(image) if image != self.spec.image => {
                let mut spec = ServiceSpec::clone(&self.spec);
                image.clone_into(&mut spec.image);
                Arc::new(spec)
            }
            Some(_) | None => Arc::clone(&self.spec),
        };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.digest);
        hasher.update(spec.image.as_bytes());
        let hash = hasher.finalize();
        Service {
            revision: data_encoding::HEXLOWER.encode(&hash.as_bytes()[..REVISION_BYTES]),
            spec,
            replicas,
            running,
            rollout: Arc::default(),
            jobs: Arc::default(),
        }
    }
}

impl SpecValue {
    fn previous(&self) -> Previous {
        let service = self.service(None, 1, true);
        Previous {
            revision: service.revision,
            spec: service.spec,
        }
    }
}

pub(super) fn digest_of(mut json: serde_json::Value) -> [u8; 32] {
    if let Some(fields) = json.as_object_mut() {
        for name in UNHASHED {
            fields.remove(*name);
        }
    }
    // Objects of serde_json are ordered by key, so this text is canonical.
    *blake3::hash(json.to_string().as_bytes()).as_bytes()
}

impl Value for SpecValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let spec = read_spec(json.clone()).map_err(|e| format!("it cannot be read: {e}"))?;
        check_spec(&spec).map_err(|fault| fault.to_string())?;
        let digest = super::variables::sealed_digest(&spec).unwrap_or_else(|| digest_of(json));
        Ok(Self {
            spec: Arc::new(spec),
            digest,
        })
    }

    fn read_confined(json: serde_json::Value) -> Result<Self, String> {
        let value = Self::read(json)?;
        match check_confined(&value.spec) {
            Ok(()) => Ok(value),
            Err(escape) => Err(format!(
                "its author is an operator of single namespaces: {escape}"
            )),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RolloutValue {
    pub(super) revision: String,
    pub(super) rollout: Arc<Rollout>,
    /// See [`StoredRollout::earlier`].
    pub(super) earlier: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredRollout {
    pub(super) revision: String,
    /// The replaced specification in its stored form, including its image.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub(super) previous: serde_json::Value,
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub(super) proven: serde_json::Value,
    /// For a restart: the revision to which a user's rollback returns, or an empty text if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) earlier: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) paused: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) canary: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) groups: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) rollback: bool,
    pub(super) round: u32,
    #[serde(skip_serializing_if = "Tries::is_none")]
    pub(super) hooks: Tries,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) unattended: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) release: Option<super::Release>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) rejected: Vec<String>,
}

impl Value for RolloutValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let stored: StoredRollout =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        let version = |json| match json {
            serde_json::Value::Null => Ok(None),
            json => SpecValue::read(json).map(|value| Some(value.previous())),
        };
        let (previous, proven) = (version(stored.previous)?, version(stored.proven)?);
        let rejected = stored
            .rejected
            .into_iter()
            .filter(|digest| digest.len() <= MAX_DIGEST);
        // A revision cannot be its own rollback target.
        let previous = previous.filter(|previous| previous.revision != stored.revision);
        Ok(Self {
            revision: stored.revision,
            earlier: stored.earlier,
            rollout: Arc::new(Rollout {
                previous,
                proven,
                paused: stored.paused,
                canary: stored.canary,
                groups: stored
                    .groups
                    .iter()
                    .take(Canary::MAX_GROUPS)
                    .map(|text| Canary::group(text))
                    .collect::<Result<_, _>>()?,
                is_rollback: stored.rollback,
                done: false,
                round: stored.round,
                hooks: stored.hooks,
                reason: stored.reason.map(|r| r.chars().take(MAX_REASON).collect()),
                unattended: stored.unattended,
                release: stored.release,
                rejected: rejected.take(Rollout::MAX_REJECTED).collect(),
                ..Rollout::default()
            }),
        })
    }

    /// The replaced specification may come from an author with more rights. It cannot be distinguished from one that
    /// this author forged, so it is no rollback target if it escapes the namespace.
    fn read_confined(json: serde_json::Value) -> Result<Self, String> {
        let mut value = Self::read(json)?;
        let rollout = Arc::make_mut(&mut value.rollout);
        for version in [&mut rollout.previous, &mut rollout.proven] {
            version.take_if(|version| check_confined(&version.spec).is_err());
        }
        Ok(value)
    }
}

/// The revision that has been rolled out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DoneValue(pub(super) String);

impl Value for DoneValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let revision =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        Ok(Self(revision))
    }
}

/// Longest digest of a rejected image, in bytes. SHA-512 fits.
const MAX_DIGEST: usize = 160;

/// Longest reason of a rollout, in characters.
const MAX_REASON: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageValue {
    pub(super) image: String,
    /// Whether the author is limited to namespaces.
    pub(super) confined: bool,
}

impl Value for ImageValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let image: String =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        check_image(&image).map_err(|fault| fault.to_string())?;
        let confined = false;
        Ok(Self { image, confined })
    }

    fn read_confined(json: serde_json::Value) -> Result<Self, String> {
        let confined = true;
        Self::read(json).map(|value| Self { confined, ..value })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ScaleValue(pub(super) u32);

impl Value for ScaleValue {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let replicas: u32 =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        if replicas > MAX_REPLICAS {
            return Err(format!("{replicas} replicas are more than {MAX_REPLICAS}"));
        }
        Ok(Self(replicas))
    }
}

impl Value for bool {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}

impl Value for VipIndex {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}

impl Value for Availability {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}

impl Value for BTreeMap<String, String> {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        let labels: Self =
            serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))?;
        check_labels(labels.iter()).map_err(|fault| fault.to_string())?;
        Ok(labels)
    }
}

impl Value for u32 {
    fn read(json: serde_json::Value) -> Result<Self, String> {
        serde_json::from_value(json).map_err(|e| format!("it cannot be read: {e}"))
    }
}
