//! Chooses where the engine puts a container's output.
//!
//! A service that names no driver gets the engine's default, with the default's options. Docker keeps a local copy of
//! what it sends elsewhere, so the log stays readable. Only `json-file` needs a limit from here: Docker gives it none.

use std::collections::HashMap;
use std::sync::Arc;

use bollard::models::{ContainerCreateBody, HostConfig, HostConfigLogConfig};
use bollard::query_parameters::{CreateContainerOptions, RemoveContainerOptions};
use dunlin_state::model::{Logging, ServiceSpec};
use tokio::sync::OnceCell;

use super::super::LOG_FILE_BYTES;
use super::{Engine, Inner};

pub(super) const LOG_FILES: &str = "json-file";

const MAX_SIZE: &str = "max-size";
const MAX_FILE: &str = "max-file";

/// The engine's default for logs.
#[derive(Debug, Clone)]
pub(super) struct DefaultLog {
    driver: String,
    /// Whether the engine's own options limit `json-file`.
    has_limit: Arc<OnceCell<bool>>,
}

impl DefaultLog {
    pub(super) fn new(driver: Option<String>, is_podman: bool) -> Self {
        // Podman's other drivers are `json-file` under another name, or do not work through its API.
        let is_usable = |name: &String| match name.as_str() {
            "" => false,
            "journald" | "none" => true,
            _ => !is_podman,
        };
        Self {
            driver: driver.filter(is_usable).unwrap_or(LOG_FILES.to_owned()),
            has_limit: Arc::default(),
        }
    }
}

impl Inner {
    pub(super) async fn log_config(
        &self,
        engine: &Engine,
        spec: &ServiceSpec,
        image: &str,
    ) -> HostConfigLogConfig {
        let default = &engine.default_log;
        let mut has_limit = false;
        if default.driver == LOG_FILES && !engine.is_podman {
            let ask = || self.has_log_limit(engine, image);
            has_limit = matches!(default.has_limit.get_or_try_init(ask).await, Ok(true));
        }
        let options = spec.container.as_ref();
        let logging = options.and_then(|options| options.logging.clone());
        config(logging.unwrap_or_default(), &default.driver, has_limit)
    }

    /// Docker shows its default options only in a container that it has created.
    async fn has_log_limit(
        &self,
        engine: &Engine,
        image: &str,
    ) -> Result<bool, bollard::errors::Error> {
        let name = format!("dunlin-log-options-{}", self.owner.node_part());
        let remove = || {
            let options = RemoveContainerOptions {
                v: true,
                ..RemoveContainerOptions::default()
            };
            engine.client.remove_container(&name, Some(options))
        };
        let options = CreateContainerOptions {
            name: Some(name.clone()),
            ..CreateContainerOptions::default()
        };
        let body = ContainerCreateBody {
            image: Some(image.to_owned()),
            cmd: Some(vec!["never-started".to_owned()]),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_owned()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let _left_by_a_crash = remove().await;
        engine.client.create_container(Some(options), body).await?;
        let found = engine.inspect(&name).await;
        let _removed_next_time = remove().await;
        let options = found?.host_config.and_then(|host| host.log_config?.config);
        Ok(options.is_some_and(|options| options.contains_key(MAX_SIZE)))
    }
}

/// Limited files on this host, whatever the engine's default is.
pub(super) fn local_files() -> HostConfigLogConfig {
    config(Logging::default(), LOG_FILES, false)
}

/// The engine adds its default options to those of a container with its default driver.
fn config(logging: Logging, default: &str, has_limit: bool) -> HostConfigLogConfig {
    let mut options: HashMap<String, String> = logging.options.into_iter().collect();
    let is_for_files = [MAX_SIZE, MAX_FILE, "compress"]
        .iter()
        .any(|key| options.contains_key(*key));
    let driver = match logging.driver.as_str() {
        // Other drivers would refuse these options.
        "" if is_for_files && default != "local" => LOG_FILES,
        "" => default,
        named => named,
    };
    if driver == LOG_FILES && !has_limit {
        for (key, limit) in [(MAX_SIZE, LOG_FILE_BYTES), (MAX_FILE, 2)] {
            options.entry(key.to_owned()).or_insert(limit.to_string());
        }
    }
    HostConfigLogConfig {
        typ: Some(driver.to_owned()),
        config: Some(options),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_engines_default_holds_unless_the_file_names_another() {
        let size = LOG_FILE_BYTES.to_string();
        let limit = json!({"max-size": size, "max-file": "2"});
        let three = json!({"max-size": size, "max-file": "3"});
        let sized = json!({"options": {"max-file": "3"}});
        let tagged = json!({"options": {"tag": "web"}});
        #[rustfmt::skip]
        let table = [
            (json!({}), "json-file", false, "json-file", limit.clone()),
            (json!({}), "json-file", true, "json-file", json!({})),
            (json!({}), "syslog", false, "syslog", json!({})),
            (tagged, "syslog", false, "syslog", json!({"tag": "web"})),
            (sized.clone(), "json-file", false, "json-file", three.clone()),
            (sized.clone(), "syslog", false, "json-file", three),
            (sized, "local", false, "local", json!({"max-file": "3"})),
            (json!({"driver": "json-file"}), "syslog", false, "json-file", limit),
            (json!({"driver": "gelf"}), "json-file", false, "gelf", json!({})),
        ];
        for (logging, default, has_limit, driver, options) in table {
            let found = config(serde_json::from_value(logging).unwrap(), default, has_limit);
            let expected = json!({"Type": driver, "Config": options});
            assert_eq!(serde_json::to_value(found).unwrap(), expected);
        }
    }

    #[test]
    fn podman_keeps_only_the_drivers_that_its_api_can_use() {
        let of = |name: &str| DefaultLog::new(Some(name.to_owned()), true).driver;
        assert_eq!(of("journald"), "journald");
        assert_eq!(of("k8s-file"), LOG_FILES);
        assert_eq!(of("passthrough"), LOG_FILES);
    }
}
