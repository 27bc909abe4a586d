//! Seals the values of variables in a tightened cluster.
//!
//! A namespace's keys are secrets, which go to the nodes of its pools. A stored specification has empty values, and in
//! `policy.sealed` the hash of the whole specification, the key's name and the encrypted values. So all nodes agree on
//! the revision, and those with the key read the specification as it was deployed.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{BASE64, HEXLOWER};
use dunlin_trust::ContentKey;
use serde_json::Value;

use super::document::Document;
use super::draft::plain_fields;
use super::keys::{Aspect, Key};
use super::register::Register;
use super::rejection::Rejection;
use super::snapshot::Desired;
use super::value::digest_of;
use crate::model::{ItemKey, ServiceKey, ServiceSpec, template_namespace};

const PREFIX: &str = "variables.";

/// The fields of a stored rollout that hold specifications.
const EARLIER: [&str; 2] = ["previous", "proven"];

/// The keys that this node has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VariableKeys(BTreeMap<ItemKey, ContentKey>);

impl VariableKeys {
    /// The label of a key's secret: the [change of access](super::Settings::narrowed_at) after which it was made.
    pub const GENERATION: &str = "dunlin.generation";

    pub fn is_key(secret: &ItemKey) -> bool {
        secret.name().strip_prefix(PREFIX).is_some_and(|hash| {
            hash.len() == 32 && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
        })
    }

    /// A key is named after its hash, so two sides of a partition never overwrite each other's.
    pub fn name(namespace: &str, key: &[u8]) -> Option<ItemKey> {
        ItemKey::new(
            namespace,
            &format!("{PREFIX}{}", &blake3::hash(key).to_hex()[..32]),
        )
        .ok()
    }

    /// The key that an opened secret holds, if it is one.
    pub fn of(secret: &ItemKey, value: &[u8]) -> Option<Self> {
        let name = Self::name(secret.namespace(), value).filter(|name| name == secret)?;
        Some(Self(
            [(name, ContentKey::new(value.try_into().ok()?))].into(),
        ))
    }

    pub fn are_needed_by(spec: &ServiceSpec) -> bool {
        !values(&mut plain_fields(spec).into()).is_empty()
    }

    fn newest(&self, desired: &Desired, namespace: &str) -> Option<(u64, &ItemKey)> {
        let own = self.0.keys().filter(|name| name.namespace() == namespace);
        let dated = own.filter_map(|name| {
            Some((
                desired
                    .items
                    .secrets
                    .get(name)?
                    .labels
                    .get(Self::GENERATION)?
                    .parse()
                    .ok()?,
                name,
            ))
        });
        let current = desired.trust.settings.narrowed_at()?;
        dated.max_by_key(|(generation, _)| {
            (*generation == current, *generation < current, *generation)
        })
    }

    /// Whether there is a key that no node has had which has since lost the namespace.
    pub fn is_current(&self, desired: &Desired, namespace: &str) -> bool {
        self.newest(desired, namespace)
            .is_some_and(|(generation, _)| Some(generation) == desired.trust.settings.narrowed_at())
    }

    pub(super) fn seal(
        &self,
        desired: &Desired,
        key: &Key,
        value: &mut Value,
    ) -> Result<(), Rejection> {
        for (service, spec) in specs_in(key, value) {
            if spec["policy"]["sealed"].is_null() {
                self.encrypt(desired, &service, spec)?;
            }
        }
        Ok(())
    }

    fn encrypt(
        &self,
        desired: &Desired,
        service: &ServiceKey,
        spec: &mut Value,
    ) -> Result<(), Rejection> {
        let Some((_, name)) = self.newest(desired, service.namespace()) else {
            return Ok(());
        };
        let digest = HEXLOWER.encode(&digest_of(spec.clone()));
        let taken = Vec::from_iter(
            values(spec)
                .into_iter()
                .map(|(text, public)| std::mem::replace(text, public)),
        );
        if !taken.is_empty() {
            let sealed = self.0[name].seal_repeatably(
                &service.to_string(),
                Value::from(taken).to_string().as_bytes(),
            );
            let sealed = sealed.map_err(|_too_long| Rejection::Sealed(service.clone()))?;
            spec["policy"]["sealed"] =
                format!("{digest} {} {}", name.name(), BASE64.encode(&sealed)).into();
        }
        Ok(())
    }

    /// The register with its variables, if this node has their key.
    pub(super) fn open(&self, key: &str, mut register: Register) -> Register {
        let is_sealed = |spec: &Value| !spec["policy"]["sealed"].is_null();
        if !is_sealed(&register.value)
            && !EARLIER
                .iter()
                .any(|field| is_sealed(&register.value[field]))
        {
            return register;
        }
        let Some(key) = Key::parse(key) else {
            return register;
        };
        for (service, spec) in specs_in(&key, &mut register.value) {
            if is_sealed(spec) {
                self.open_spec(&service, spec);
            }
        }
        register
    }

    fn open_spec(&self, service: &ServiceKey, spec: &mut Value) {
        crate::migration::remove_seal_barrier(spec);
        let Some(opened) = self.decrypt(service, spec) else {
            return;
        };
        for ((text, _), value) in values(spec).into_iter().zip(opened) {
            *text = value;
        }
        if let Some(fields) = spec.as_object_mut()
            && let Some(Value::Object(policy)) = fields.get_mut("policy")
            && policy.remove("sealed").is_some()
            && policy.is_empty()
        {
            fields.remove("policy");
        }
    }

    fn decrypt(&self, service: &ServiceKey, spec: &Value) -> Option<Vec<String>> {
        let mut parts = spec["policy"]["sealed"].as_str()?.split(' ');
        let key = self
            .0
            .get(&ItemKey::new(service.namespace(), parts.nth(1)?).ok()?)?;
        let text = key
            .open(
                &service.to_string(),
                &BASE64.decode(parts.next()?.as_bytes()).ok()?,
            )
            .ok()?;
        serde_json::from_slice(&text).ok()
    }
}

pub(super) fn sealed_digest(spec: &ServiceSpec) -> Option<[u8; 32]> {
    HEXLOWER
        .decode(spec.policy.sealed.as_ref()?.split(' ').next()?.as_bytes())
        .ok()?
        .try_into()
        .ok()
}

/// The specifications in a register, each with the service that it is sealed for.
fn specs_in<'a>(key: &Key, value: &'a mut Value) -> Vec<(ServiceKey, &'a mut Value)> {
    match key {
        Key::Service(service, Aspect::Spec) | Key::Revision(service, Aspect::Spec, _) => {
            vec![(service.clone(), value)]
        }
        Key::Service(service, Aspect::Rollout | Aspect::Hold) => {
            let fields = value.as_object_mut().into_iter().flatten();
            let specs = fields.filter(|(name, _)| EARLIER.contains(&name.as_str()));
            specs.map(|(_, spec)| (service.template(), spec)).collect()
        }
        _ => Vec::new(),
    }
}

/// The texts of a stored specification that hold values of variables, each with what every node may read of it. Their
/// order is part of the stored format.
fn values(part: &mut Value) -> Vec<(&mut String, String)> {
    let mut found = Vec::new();
    for (name, field) in part.as_object_mut().into_iter().flatten() {
        match (name.as_str(), field) {
            ("environment", Value::Object(all)) => {
                for value in all.values_mut() {
                    if let Value::String(text) = value {
                        found.push((text, String::new()));
                    }
                }
            }
            ("text", Value::String(text)) => found.push((text, String::new())),
            ("sent" | "previous", Value::String(text)) => {
                let public = without_env(text);
                found.push((text, public));
            }
            ("post_start" | "pre_stop" | "variables" | "companions", Value::Array(all)) => {
                found.extend(all.iter_mut().flat_map(values))
            }
            ("container" | "pod" | "value" | "spec" | "policy" | "in_place" | "docker", inner) => {
                found.extend(values(inner))
            }
            _ => {}
        }
    }
    found
}

/// Swarm's specification without its variables. All nodes need its labels.
fn without_env(sent: &str) -> String {
    let Ok(mut sent) = serde_json::from_str::<Value>(sent) else {
        return String::new();
    };
    if let Some(Value::Object(container)) = sent.pointer_mut("/TaskTemplate/ContainerSpec") {
        container.remove("Env");
    }
    sent.to_string()
}

impl Document {
    pub fn variable_keys(&self) -> &VariableKeys {
        &self.table.keys
    }

    /// Adds keys, and returns whether desired state has changed.
    pub fn open_variables(&mut self, keys: &VariableKeys) -> bool {
        let mut namespaces = BTreeSet::new();
        for (name, key) in &keys.0 {
            if self
                .table
                .keys
                .0
                .insert(name.clone(), key.clone())
                .is_none()
            {
                namespaces.insert(name.namespace());
            }
        }
        let services = self
            .table
            .service_keys()
            .filter(|service| namespaces.contains(template_namespace(service.namespace())));
        let registers = Vec::from_iter(services.flat_map(|service| {
            let aspects: &[Aspect] = match service.is_instance() {
                true => &[Aspect::Hold],
                false => &[Aspect::Spec, Aspect::Rollout],
            };
            aspects
                .iter()
                .map(|aspect| Key::Service(service.clone(), *aspect).to_string())
        }));
        !self.table.refresh(&self.engine, registers).is_empty()
    }
}
