//! Direct access to a registry, with the engine's settings, for queries that the engine's API lacks.

use std::net::IpAddr;

use bollard::models::RegistryServiceConfig;
use dunlin_state::model::{Cidr, DEFAULT_REGISTRY, ImageRef};

use super::super::{DockerRuntime, Engine};
use super::Images;
use crate::registry::Access;

impl DockerRuntime {
    pub(crate) async fn registry_access(&self, image: &str, namespace: &str) -> Access {
        match self.inner.client() {
            Some(engine) => self.inner.images.access(&engine, image, namespace).await,
            None => Access::default(),
        }
    }
}

impl Images {
    pub(super) async fn access(&self, engine: &Engine, image: &str, namespace: &str) -> Access {
        let login = self.login(image, namespace);
        let registry = ImageRef::new(image).registry();
        let info = engine.client.info().await.unwrap_or_default();
        let config = info.registry_config.unwrap_or_default();
        let mut proxies = [info.http_proxy, info.https_proxy].into_iter().flatten();
        let has_mirror = config.mirrors.iter().flatten().next().is_some();
        Access {
            login: login.map(|(_, login)| login),
            is_insecure: is_insecure(&config, &registry)
                || (engine.is_podman && has_insecure_prefix(&config, image)),
            is_indirect: proxies.any(|proxy| !proxy.is_empty())
                || (has_mirror && registry == DEFAULT_REGISTRY),
        }
    }
}

/// Podman's settings name a prefix of the repository, and the longest one counts.
fn has_insecure_prefix(config: &RegistryServiceConfig, image: &str) -> bool {
    let repository = ImageRef::new(image).repository();
    let matching = config.index_configs.iter().flatten().filter(|(prefix, _)| {
        let rest = repository.strip_prefix(prefix.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '/']))
    });
    let longest = matching.max_by_key(|(prefix, _)| prefix.len());
    longest.is_some_and(|(_, one)| one.secure == Some(false))
}

/// Whether the engine's settings mark a registry as insecure (no TLS), by name or by address.
fn is_insecure(config: &RegistryServiceConfig, registry: &str) -> bool {
    let named = config
        .index_configs
        .as_ref()
        .and_then(|all| all.get(registry));
    let host = match registry.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        Some(_) | None => registry,
    };
    let address = match host {
        "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
        host => host.trim_matches(['[', ']']).parse().ok(),
    };
    let networks = config.insecure_registry_cidrs.iter().flatten();
    let mut networks = networks.filter_map(|network| network.parse::<Cidr>().ok());
    named.is_some_and(|one| one.secure == Some(false))
        || address.is_some_and(|address| networks.any(|network| network.contains(address)))
}

#[cfg(test)]
mod tests {
    use bollard::models::IndexInfo;

    use super::*;

    #[test]
    fn the_engine_says_which_registries_need_no_tls() {
        let named = |secure| IndexInfo {
            secure: Some(secure),
            ..IndexInfo::default()
        };
        let names = [("docker.io", true), ("lab:5000", false)];
        let names = names.map(|(name, secure)| (name.to_owned(), named(secure)));
        let config = RegistryServiceConfig {
            insecure_registry_cidrs: Some(vec!["::1/128".to_owned(), "127.0.0.0/8".to_owned()]),
            index_configs: Some(names.into()),
            ..RegistryServiceConfig::default()
        };
        for (registry, expected) in [
            ("docker.io", false),
            ("lab:5000", true),
            ("lab", false),
            ("localhost:5000", true),
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("10.0.0.1:5000", false),
            ("ghcr.io", false),
        ] {
            assert_eq!(is_insecure(&config, registry), expected, "{registry}");
        }
    }
}
