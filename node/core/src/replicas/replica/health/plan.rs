//! Builds at most two health checks from a specification and an image.

use dunlin_state::model::{HealthCheck, HealthTest, ServiceSpec};

use super::Test;

/// The default maximum milliseconds between probes until the first success. A connection or a request costs next to
/// nothing.
const START_INTERVAL_MS: u64 = 1_000;

/// The default for command probes, each of which starts a process.
const START_INTERVAL_EXEC_MS: u64 = 2_000;

/// Milliseconds that the first connect to a replica's port may take.
const CONNECT_TIMEOUT_MS: u64 = 500;

/// Milliseconds after the start from which a closed port is reported. No action is taken: some programs load for
/// minutes before they listen.
const LISTEN_PATIENCE_MS: u64 = 8_000;

/// Milliseconds after the start from which any port, not only the first, shows that a replica listens. Earlier that
/// would mislead: a metrics port is often open long before the client port.
const FIRST_PORT_PATIENCE_MS: u64 = 30_000;

/// Milliseconds that a replica gets to open an undeclared port. After that it is treated as having no clients, and is
/// ready.
const OPENING_PATIENCE_MS: u64 = 5_000;

/// Connects in a row that have to fail before a port that was open counts as closed.
const CONNECT_RETRIES: u32 = 3;

/// Minimum milliseconds between two probes, so that a typo cannot overload a host.
const MIN_INTERVAL_MS: u64 = 100;

/// Maximum characters of a failure reason, which shares a claim's message with other text.
const MAX_COMPLAINT: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Both,
    Traffic,
    Restart,
    /// Passes once, before the other checks begin.
    Startup,
}

impl Role {
    pub(super) fn decides_traffic(self) -> bool {
        match self {
            Self::Both | Self::Traffic | Self::Startup => true,
            Self::Restart => false,
        }
    }

    pub(super) fn decides_restart(self) -> bool {
        match self {
            Self::Both | Self::Restart | Self::Startup => true,
            Self::Traffic => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// An explicit `readiness` or `liveness`, which is enforced as written.
    Named,
    /// The service's `healthcheck`.
    Common,
    /// The health check of the image; the service has none.
    Image,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pace {
    pub(super) test: Test,
    pub(super) interval_ms: u64,
    pub(super) start_interval_ms: u64,
    pub(super) start_period_ms: u64,
    pub(super) timeout_ms: u64,
    pub(super) retries: u32,
    pub(super) successes: u32,
    /// Whether the check ends after its first success.
    pub(super) once: bool,
    pub(super) origin: Origin,
    /// Whether it begins only after its start period, and may restart an attempt that has never passed it.
    pub(super) is_strict: bool,
}

impl Pace {
    fn of(check: &HealthCheck) -> Option<Self> {
        let (test, usual) = match &check.test {
            HealthTest::None => return None,
            HealthTest::Exec(words) => (Test::Exec(words.clone()), START_INTERVAL_EXEC_MS),
            HealthTest::Shell(line) => {
                let words = ["/bin/sh", "-c", line].map(str::to_owned);
                (Test::Exec(words.to_vec()), START_INTERVAL_EXEC_MS)
            }
            HealthTest::Http(test) => (Test::Http(test.clone()), START_INTERVAL_MS),
            HealthTest::Tcp(port) => (Test::Tcp(*port), START_INTERVAL_MS),
        };
        let or = |value: u64, default: u64| if value == 0 { default } else { value };
        let interval_ms = or(check.interval_ms, HealthCheck::DEFAULT_INTERVAL_MS);
        let interval_ms = interval_ms.max(MIN_INTERVAL_MS);
        Some(Self {
            test,
            interval_ms,
            start_interval_ms: or(check.start_interval_ms, usual.min(interval_ms))
                .max(MIN_INTERVAL_MS),
            start_period_ms: check.start_period_ms,
            timeout_ms: or(check.timeout_ms, HealthCheck::DEFAULT_TIMEOUT_MS),
            retries: match check.retries {
                0 => HealthCheck::DEFAULT_RETRIES,
                retries => retries,
            },
            successes: check.successes.max(1),
            once: false,
            origin: Origin::Named,
            is_strict: false,
        })
    }

    /// A check that the replica's port accepts connections. A proxy needs that regardless of other checks.
    fn connect_once() -> Self {
        Self {
            test: Test::Tcp(None),
            interval_ms: START_INTERVAL_MS,
            start_interval_ms: START_INTERVAL_MS,
            start_period_ms: LISTEN_PATIENCE_MS,
            timeout_ms: CONNECT_TIMEOUT_MS,
            retries: CONNECT_RETRIES,
            successes: 1,
            once: true,
            origin: Origin::Named,
            is_strict: false,
        }
    }

    /// Milliseconds after the start from which a replica that has never been healthy counts as unhealthy, if a probe
    /// takes `probe_ms`.
    pub(super) fn start_patience(&self, probe_ms: u64) -> u64 {
        let each = self.interval_ms.saturating_add(probe_ms);
        self.start_period_ms
            .saturating_add(each.saturating_mul(u64::from(self.retries)))
    }

    /// Milliseconds after the start by which the check has passed or failed, even if each probe times out.
    pub(super) fn longest_start(&self) -> u64 {
        self.start_patience(self.timeout_ms)
            .saturating_add(self.start_interval_ms)
            .saturating_add(self.timeout_ms)
    }

    /// A check that any of these undeclared ports accepts connections.
    pub(super) fn awaits(ports: Vec<u16>) -> Self {
        Self {
            test: Test::Open(ports),
            start_period_ms: OPENING_PATIENCE_MS,
            origin: Origin::Image,
            ..Self::connect_once()
        }
    }

    /// Moves on to another port after a failed connect `age` milliseconds after the start.
    pub(super) fn try_next_port(&mut self, age: u64) {
        if age >= FIRST_PORT_PATIENCE_MS {
            self.try_any_port();
        }
        if let Test::InTurn(number) = &mut self.test {
            *number = number.wrapping_add(1);
        }
    }

    pub(super) fn try_any_port(&mut self) {
        if self.once && self.test == Test::Tcp(None) {
            self.test = Test::InTurn(0);
        }
    }

    /// Whether it only waits for a port that may never be opened.
    pub(super) fn is_guess(&self) -> bool {
        match &self.test {
            Test::Open(_) => true,
            Test::Tcp(_) | Test::InTurn(_) | Test::Http(_) | Test::Exec(_) | Test::Sidecar(..) => {
                false
            }
        }
    }

    /// Whether a success shows that the traffic port accepts connections.
    pub(super) fn tries_the_port(&self) -> bool {
        match &self.test {
            Test::Tcp(port) => port.is_none(),
            Test::Open(_) | Test::InTurn(_) => true,
            Test::Http(test) => test.port.is_none(),
            Test::Exec(_) | Test::Sidecar(..) => false,
        }
    }

    /// Whether this is a user-defined check with failure reasons more informative than a closed port.
    pub(super) fn speaks(&self) -> bool {
        match &self.test {
            Test::Http(_) | Test::Exec(_) => self.origin != Origin::Image,
            Test::Tcp(_) | Test::Open(_) | Test::InTurn(_) | Test::Sidecar(..) => self.is_strict,
        }
    }

    /// Why a replica is not ready while the failures of its check do not count yet.
    pub(super) fn not_passed_yet(reason: &str) -> String {
        format!("starting, and its health check has not passed yet: {reason:.MAX_COMPLAINT$}")
    }

    pub(super) fn complain(&self, reason: &str) -> String {
        let what = match &self.test {
            Test::Open(_) | Test::InTurn(_) => "its TCP port accepts no connection",
            Test::Tcp(_) if self.once => "its TCP port accepts no connection",
            Test::Tcp(_) => "the TCP health check fails",
            Test::Http(test) if test.scheme == Some(dunlin_state::model::HttpScheme::Grpc) => {
                "the gRPC health check fails"
            }
            Test::Http(_) => "the HTTP health check fails",
            Test::Exec(_) | Test::Sidecar(..) => "the health check fails",
        };
        let reason: String = reason.chars().take(MAX_COMPLAINT).collect();
        format!("{what}: {reason}")
    }
}

/// The checks of one attempt: one or two defined checks, plus a connect if none of them shows that the replica listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(super) checks: Vec<(Role, Pace)>,
    pub(super) sidecars: Vec<(String, Plan)>,
    /// The name of the main container, if it restarts alone like a sidecar.
    pub(super) main: Option<String>,
}

impl Plan {
    /// Chooses the checks. The specification overrides the image, and a check for only traffic or only restarts
    /// overrides one for both.
    pub(crate) fn of(
        spec: Option<&ServiceSpec>,
        image: Option<&HealthCheck>,
        has_tcp: bool,
    ) -> Self {
        let (common, origin) = match spec.and_then(|s| s.health.as_ref()) {
            Some(check) => (Some(check), Origin::Common),
            None => (image, Origin::Image),
        };
        let common = common.and_then(Pace::of);
        let common = common.map(|pace| Pace { origin, ..pace });
        let traffic = spec.and_then(|s| s.readiness.as_ref());
        let restart = spec.and_then(|s| s.liveness.as_ref());
        let pace = |own: Option<&HealthCheck>| match own {
            Some(check) => Pace::of(check),
            None => common.clone(),
        };
        let mut checks = Vec::new();
        if traffic.is_none() && restart.is_none() {
            checks.extend(pace(None).map(|pace| (Role::Both, pace)));
        } else {
            checks.extend(pace(traffic).map(|pace| (Role::Traffic, pace)));
            checks.extend(pace(restart).map(|pace| (Role::Restart, pace)));
        }
        // A command can pass, or another port can answer, while the port that the proxies use is closed. Only an
        // explicit `readiness` skips the connect, which is the workaround for a declared port that is not always open.
        let mut deciding = checks.iter().filter(|(role, _)| role.decides_traffic());
        let tried = deciding.any(|(_, pace)| pace.tries_the_port());
        if has_tcp && traffic.is_none() && !tried {
            // Swarm updates a service whose ports stay closed.
            let pace = spec.filter(|spec| spec.is_of_swarm()).map_or_else(
                || Pace {
                    test: Test::Tcp(spec.and_then(site_port)),
                    ..Pace::connect_once()
                },
                |spec| Pace::awaits(spec.ports.iter().map(|port| port.target).collect()),
            );
            checks.push((Role::Traffic, pace));
        }
        if let Some(pod) = spec.and_then(|spec| spec.pod.as_ref()) {
            let startup = pod.startup.as_ref().and_then(Pace::of);
            checks.extend(startup.map(|pace| (Role::Startup, Pace { once: true, ..pace })));
            for (role, pace) in &mut checks {
                pace.is_strict = pod.kubernetes || *role == Role::Startup;
            }
        }
        let sidecars = spec.into_iter().flat_map(ServiceSpec::sidecars);
        let sidecars = sidecars.map(|spec| {
            (
                spec.container_name().to_owned(),
                Self::of(Some(spec), None, false),
            )
        });
        Self {
            checks,
            sidecars: sidecars.collect(),
            main: spec
                .filter(|spec| spec.restarts_alone())
                .map(|spec| spec.container_name().to_owned()),
        }
    }
}

/// For a service deployed from git: the port that all its HTTP routes use. Readiness requires this port; otherwise a
/// commit that listens on a different port would count as deployed.
fn site_port(spec: &ServiceSpec) -> Option<u16> {
    let routes = &spec.traffic.http;
    let port = routes.first()?.port;
    port.filter(|_| spec.policy.starts_first && routes.iter().all(|route| route.port == port))
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::HttpRoute;

    use super::*;

    #[test]
    fn a_site_from_git_is_not_ready_by_another_port() {
        for (starts_first, later) in [(true, Test::Tcp(Some(80))), (false, Test::InTurn(1))] {
            let mut spec = ServiceSpec::default();
            spec.policy.starts_first = starts_first;
            spec.traffic.http.push(HttpRoute {
                port: Some(80),
                ..HttpRoute::default()
            });
            let (_, mut pace) = Plan::of(Some(&spec), None, true).checks.remove(0);
            pace.try_next_port(FIRST_PORT_PATIENCE_MS);
            assert_eq!(pace.test, later);
        }
    }
}
