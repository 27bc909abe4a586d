//! A hash of an image's content that is the same on all engines.
//!
//! An engine's own id is not enough: some engines hash an image's configuration, others its manifest, so an image
//! copied between them has two ids. Its layers and its container configuration are the same in both.

use serde_json::{Map, Value};

use super::ImageRef;

/// Parts of the configuration that containers get.
const CONFIG: [&str; 11] = [
    "Cmd",
    "Entrypoint",
    "Env",
    "ExposedPorts",
    "Healthcheck",
    "Labels",
    "Shell",
    "StopSignal",
    "User",
    "Volumes",
    "WorkingDir",
];

/// A part of `Healthcheck` that engines before Docker 25 do not show.
const NEWER: &str = "StartInterval";

impl ImageRef<'_> {
    /// Prefix of a content hash, which is used in place of the engine's id.
    pub const CONTENT: &'static str = "content:";

    /// Computes the content hash from the output of `docker image inspect`.
    pub fn content(inspected: &Value) -> Option<String> {
        let layers = inspected.pointer("/RootFS/Layers")?;
        let config = inspected.get("Config")?;
        let platform = ["Os", "Architecture"].map(|name| &inspected[name]);
        let parts = CONFIG.iter().map(|name| &config[name]);
        let parts = [layers].into_iter().chain(platform).chain(parts);
        let parts: Vec<Value> = parts.map(plain).collect();
        let hash = blake3::hash(Value::Array(parts).to_string().as_bytes());
        Some(format!("{}{}", Self::CONTENT, hash.to_hex()))
    }
}

/// Normalizes a value across engines: they order fields differently, and some omit empty ones.
fn plain(value: &Value) -> Value {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            let mut fields: Vec<_> = fields.iter().filter(|(name, _)| *name != NEWER).collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            let fields = fields.into_iter();
            let fields: Map<String, Value> = fields
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect();
            Value::Object(fields)
        }
        Value::Array(items) if !items.is_empty() => value.clone(),
        Value::String(text) if !text.is_empty() => value.clone(),
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn content(inspected: &Value) -> String {
        ImageRef::content(inspected).unwrap()
    }

    #[test]
    fn two_engines_name_one_image_alike() {
        let old = json!({
            "Id": "sha256:1",
            "Os": "linux",
            "Architecture": "amd64",
            "RootFS": { "Type": "layers", "Layers": ["sha256:2"] },
            "Config": {
                "Hostname": "", "Image": "sha256:0", "User": "", "Labels": null, "Volumes": {},
                "Cmd": ["a"], "ExposedPorts": { "80/tcp": {}, "443/tcp": {} },
                "Healthcheck": { "Test": ["CMD", "b"] },
            },
        });
        let new = json!({
            "Id": "sha256:3",
            "Descriptor": { "digest": "sha256:3" },
            "Architecture": "amd64",
            "Os": "linux",
            "RootFS": { "Type": "layers", "Layers": ["sha256:2"] },
            "Config": {
                "ExposedPorts": { "443/tcp": {}, "80/tcp": {} },
                "Healthcheck": { "Test": ["CMD", "b"], "StartInterval": 1_000_000_000 },
                "Cmd": ["a"],
            },
        });
        assert_eq!(content(&old), content(&new));
    }

    #[test]
    fn whatever_containers_get_makes_another_image() {
        let image = json!({
            "Os": "linux", "Architecture": "amd64", "RootFS": { "Layers": ["sha256:2"] },
            "Config": { "Labels": { "a": "" } },
        });
        let changes = [
            ("/RootFS/Layers/0", json!("sha256:3")),
            ("/Architecture", json!("arm64")),
            ("/Config/Labels", json!({})),
            (
                "/Config",
                json!({ "Labels": { "a": "" }, "StopSignal": "SIGINT" }),
            ),
            (
                "/Config",
                json!({ "Labels": { "a": "" }, "Cmd": ["a", "b"] }),
            ),
            ("/Config", json!({ "Labels": { "a": "" }, "Cmd": ["a b"] })),
            (
                "/Config",
                json!({ "Labels": { "a": "" }, "Entrypoint": ["a b"] }),
            ),
        ];
        let mut seen = std::collections::BTreeSet::from([content(&image)]);
        for (place, value) in changes {
            let mut other = image.clone();
            *other.pointer_mut(place).unwrap() = value;
            assert!(seen.insert(content(&other)), "{other}");
        }
        assert_eq!(ImageRef::content(&json!({ "Config": {} })), None);
    }
}
