//! Secrets and ConfigMaps. Each becomes one item with keys.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use dunlin_compose::ProjectItem;
use dunlin_state::model::{
    EntryValue, ItemKey, ItemKind, ItemRef, Keys, MAX_LARGE_ITEM_BYTES, RegistryLogin, VolumeScope,
    registry,
};

use crate::field::Field;
use crate::objects::{Object, shortened};
use crate::workload::Workload;

pub(crate) const MAX_NAME: usize = 64;

pub(crate) fn reference(kind: ItemKind, field: &Field<'_>, key: Option<String>) -> EntryValue {
    let name = shortened(
        field
            .get("secretName")
            .or(field.get("name"))
            .required()
            .str(),
        MAX_NAME,
    );
    EntryValue::Item(ItemRef {
        kind,
        name,
        key,
        optional: field.get("optional").is_true(),
    })
}

/// The secret from which the HTTP proxy takes the certificate and key of a Secret.
pub(crate) fn certificate_name(secret: &str) -> String {
    shortened(&format!("{secret}.pem"), MAX_NAME)
}

pub(crate) fn read_all(
    objects: &[Object<'_>],
    namespace: &str,
    workloads: &[Workload<'_>],
) -> Vec<ProjectItem> {
    let (mut items, volumes) = (Vec::new(), volumes(workloads));
    for object in objects {
        let (kind, encoded, plain) = match object.kind {
            "Secret" => (ItemKind::Secret, "data", "stringData"),
            "ConfigMap" => (ItemKind::Config, "binaryData", "data"),
            _ => continue,
        };
        let keys = keys(&object.root.get(encoded), &object.root.get(plain));
        let mut add = |key, value: Option<Vec<u8>>, labels| match (key, value) {
            (Ok(key), Some(value)) => items.push(ProjectItem {
                kind,
                key,
                value,
                labels,
            }),
            (Err(bad), _) => object.root.at("metadata.name").refuse(bad, ""),
            (_, None) => object.root.refuse(
                format!(
                    "{} takes more than {} KiB, even compressed",
                    object.root.path,
                    MAX_LARGE_ITEM_BYTES >> 10
                ),
                "split it, or put its files into an image",
            ),
        };
        let mut labels = labels_of(object, &keys);
        match object.root.get("type").str() {
            "kubernetes.io/dockerconfigjson" => {
                for (registry, login) in logins(object, &keys) {
                    add(
                        RegistryLogin::key(namespace, &registry),
                        serde_json::to_vec(&login).ok(),
                        [(RegistryLogin::LABEL.to_owned(), registry)].into(),
                    );
                }
            }
            "kubernetes.io/tls" => {}
            _ if kind == ItemKind::Secret && !volumes.is_empty() => {
                drop(labels.insert(Keys::VOLUMES_LABEL.to_owned(), volumes.clone()))
            }
            _ => {}
        }
        add(
            ItemKey::new(namespace, &shortened(object.name, MAX_NAME)),
            keys.pack(),
            labels,
        );
        if let (ItemKind::Secret, Some(chain), Some(key)) =
            (kind, keys.0.get("tls.crt"), keys.0.get("tls.key"))
        {
            add(
                ItemKey::new(namespace, &certificate_name(object.name)),
                Some([chain, &b"\n"[..], key].concat()),
                BTreeMap::new(),
            );
        }
    }
    items
}

fn labels_of(object: &Object<'_>, keys: &Keys) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from([(
        Keys::LABEL.to_owned(),
        Keys::list(keys.0.keys().map(String::as_str)),
    )]);
    if object.root.get("immutable").is_true() {
        labels.insert(Keys::IMMUTABLE_LABEL.to_owned(), "true".to_owned());
    }
    if !object.hooks().is_empty() {
        labels.insert(Keys::HOOK_LABEL.to_owned(), Keys::list(object.hooks()));
    }
    labels
}

/// The claims of all workloads. Any of them may hold data that only a password of the project opens.
fn volumes(workloads: &[Workload<'_>]) -> String {
    let names = workloads.iter().flat_map(|workload| {
        let mounts = workload
            .containers()
            .flat_map(|one| &one.volumes)
            .filter(|mount| !mount.kind().is_bind());
        mounts.map(|mount| match mount.scope {
            VolumeScope::Node => mount.source.clone(),
            VolumeScope::Replica => format!("{}@{}", mount.source, workload.service.key.name()),
        })
    });
    Keys::list(Vec::from_iter(names).iter().map(String::as_str))
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64
        .decode(text.replace(['\n', '\r'], "").as_bytes())
        .ok()
}

fn keys(encoded: &Field<'_>, plain: &Field<'_>) -> Keys {
    let mut keys = Keys::default();
    for (values, is_encoded) in [(encoded.pairs(), true), (plain.pairs(), false)] {
        for (key, value) in values {
            if !Keys::is_key(key) {
                value.refuse("a key has letters, digits, '-', '_' and '.' alone", "");
            }
            let bytes = if is_encoded {
                value.parsed("in base 64", decode).unwrap_or_default()
            } else {
                value.str().into()
            };
            keys.0.insert(key.to_owned(), bytes);
        }
    }
    keys
}

fn logins(object: &Object<'_>, keys: &Keys) -> BTreeMap<String, RegistryLogin> {
    let config: Option<serde_json::Value> = keys
        .0
        .get(".dockerconfigjson")
        .and_then(|text| serde_json::from_slice(text).ok());
    let Some(all) = config
        .as_ref()
        .and_then(|config| config["auths"].as_object())
    else {
        object
            .root
            .refuse("the key .dockerconfigjson must hold JSON with 'auths'", "");
        return BTreeMap::new();
    };
    let logins = all.iter().map(|(host, login)| {
        let text = |key: &str| login[key].as_str().unwrap_or_default();
        let pair = decode(text("auth"))
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .unwrap_or_default();
        let (username, password) = pair
            .split_once(':')
            .unwrap_or((text("username"), text("password")));
        (
            registry(host),
            RegistryLogin {
                username: username.to_owned(),
                password: password.to_owned(),
                identity_token: text("identitytoken").to_owned(),
            },
        )
    });
    logins.collect()
}
