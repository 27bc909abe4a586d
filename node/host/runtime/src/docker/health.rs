//! The health check that an image defines.
//!
//! The engine's own health checks are disabled. This node's monitor runs all checks, including those of images, so that
//! a single component decides on readiness and restarts for every runtime, and nothing is checked twice.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bollard::models::{ContainerInspectResponse, HealthConfig};
use dunlin_state::model::{HealthCheck, HealthTest, HealthTimes, ServiceSpec};

use super::{Engine, Inner, images};

/// Nanoseconds per millisecond.
const NANOS: i64 = 1_000_000;

/// Maximum number of cached image checks: more images than a host would reasonably run.
const MAX_KNOWN: usize = 256;

/// A cache of image health checks, by image id. An id is a hash of the image's configuration, so entries never go
/// stale. Asking once per image instead of once per container saves a quarter of the engine's requests while it starts
/// many containers.
#[derive(Debug, Default)]
pub(super) struct ImageChecks {
    known: Mutex<BTreeMap<String, Option<HealthCheck>>>,
}

impl ImageChecks {
    fn known(&self, image: &str) -> Option<Option<HealthCheck>> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(image).cloned()
    }

    fn remember(&self, image: &str, check: Option<HealthCheck>) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_KNOWN {
            known.clear();
        }
        known.insert(image.to_owned(), check);
    }
}

/// Disables the engine's own health checks; every container gets this.
pub(super) fn none() -> HealthConfig {
    HealthConfig {
        test: Some(vec!["NONE".to_owned()]),
        ..HealthConfig::default()
    }
}

impl Inner {
    /// The health check of a container's image. Also `None` if the engine does not report it.
    pub(super) async fn image_health(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
    ) -> Option<HealthCheck> {
        let mut check = self.check_of_image(engine, found).await?;
        if let Some(times) = times(found) {
            times.put_into(&mut check);
        }
        Some(check)
    }

    async fn check_of_image(
        &self,
        engine: &Engine,
        found: &ContainerInspectResponse,
    ) -> Option<HealthCheck> {
        let id = found.image.as_ref()?;
        if let Some(known) = self.image_checks.known(id) {
            return known;
        }
        let config = images::config(engine, id).await?;
        let check = config.healthcheck.as_ref().and_then(read);
        self.image_checks.remember(id, check.clone());
        check
    }
}

/// The label that holds a specification's overrides of its image's health check.
const TIMES: &str = "io.dunlin.image_health";

/// The label for a container that overrides its image's health check. After a restart, the daemon knows only the
/// container's labels.
pub(super) fn label(spec: &ServiceSpec) -> Option<(String, String)> {
    let times = spec.container.as_ref()?.image_health.as_ref()?;
    Some((TIMES.to_owned(), serde_json::to_string(times).ok()?))
}

fn times(found: &ContainerInspectResponse) -> Option<HealthTimes> {
    let labels = found.config.as_ref()?.labels.as_ref()?;
    serde_json::from_str(labels.get(TIMES)?).ok()
}

fn read(config: &HealthConfig) -> Option<HealthCheck> {
    let words = config.test.as_deref()?;
    let test = match words.first().map(String::as_str) {
        Some("CMD") if words.len() > 1 => HealthTest::Exec(words[1..].to_vec()),
        Some("CMD-SHELL") if words.len() > 1 => HealthTest::Shell(words[1..].join(" ")),
        Some(_) | None => return None,
    };
    let millis = |nanos: Option<i64>| u64::try_from(nanos.unwrap_or(0) / NANOS).unwrap_or(0);
    Some(HealthCheck {
        test,
        interval_ms: millis(config.interval),
        timeout_ms: millis(config.timeout),
        retries: config.retries.and_then(|n| n.try_into().ok()).unwrap_or(0),
        successes: 1,
        start_period_ms: millis(config.start_period),
        start_interval_ms: millis(config.start_interval),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(words: &[&str]) -> HealthConfig {
        HealthConfig {
            test: Some(words.iter().map(|w| (*w).to_owned()).collect()),
            interval: Some(5_000 * NANOS),
            retries: Some(4),
            ..HealthConfig::default()
        }
    }

    #[test]
    fn the_checks_of_a_bounded_number_of_images_are_remembered() {
        let checks = ImageChecks::default();
        let some = read(&config(&["CMD", "true"]));
        checks.remember("with", some.clone());
        checks.remember("without", None);
        assert_eq!(checks.known("with"), Some(some));
        assert_eq!(checks.known("without"), Some(None));
        assert_eq!(checks.known("other"), None);
        for number in 0..2 * MAX_KNOWN {
            checks.remember(&number.to_string(), None);
            assert!(checks.known.lock().unwrap().len() <= MAX_KNOWN);
        }
    }

    #[test]
    fn a_specification_changes_values_of_the_images_check() {
        let options = serde_json::json!({"image_health": {"interval_ms": 9_000, "retries": 2}});
        let spec = ServiceSpec {
            container: serde_json::from_value(options).unwrap(),
            ..ServiceSpec::default()
        };
        let labels: std::collections::HashMap<String, String> = label(&spec).into_iter().collect();
        let found = serde_json::json!({"Config": {"Labels": labels}});
        let found: ContainerInspectResponse = serde_json::from_value(found).unwrap();
        let mut check = read(&config(&["CMD", "true"])).unwrap();
        times(&found).unwrap().put_into(&mut check);
        assert_eq!(
            (check.interval_ms, check.retries, check.timeout_ms),
            (9_000, 2, 0)
        );
        assert_eq!(times(&ContainerInspectResponse::default()), None);
    }

    #[test]
    fn what_images_define_is_read() {
        let exec = read(&config(&["CMD", "curl", "-f", "http://localhost"])).unwrap();
        assert!(matches!(exec.test, HealthTest::Exec(words) if words.len() == 3));
        assert_eq!(
            (exec.interval_ms, exec.timeout_ms, exec.retries),
            (5_000, 0, 4)
        );
        let shell = read(&config(&["CMD-SHELL", "exit 0"])).unwrap();
        assert_eq!(shell.test, HealthTest::Shell("exit 0".to_owned()));
        for none in [&["NONE"][..], &[], &["CMD"]] {
            assert_eq!(read(&config(none)), None, "{none:?}");
        }
    }
}
