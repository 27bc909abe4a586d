//! Tests a replica's port before calls are translated to it. Until a test has passed, the proxy takes them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddrV4;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::Instant;

use super::namespace::Namespace;
use super::plan::{Detour, Target};
use super::{AT_ONCE, netfilter};
use crate::network::window;

/// The pause after a failed test doubles from the first value to the second. A passed test lasts for the second.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_secs(60);

/// A test packet goes to this port, so that the program notices nothing.
const DISCARD: u16 = 9;

#[derive(Debug, Clone, Copy)]
pub(super) enum Test {
    Local {
        caller: Namespace,
        replica: Namespace,
        /// Whether `callers` lets no packet through to another port.
        is_guarded: bool,
    },
    Remote {
        caller: Namespace,
    },
}

#[derive(Debug)]
struct Proof {
    result: Result<(), Detour>,
    pause: Duration,
    again: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Proofs(BTreeMap<Target, Proof>);

impl Proofs {
    pub(super) fn result(&self, target: &Target) -> Option<&Result<(), Detour>> {
        self.0.get(target).map(|proof| &proof.result)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(|proof| proof.again).min()
    }

    /// Forgets other targets, and runs the tests that are due. Returns whether a result has changed. Once the routes
    /// are outdated, the other tests wait for the next call.
    pub(super) async fn renew(
        &mut self,
        mut tests: BTreeMap<Target, Test>,
        is_outdated: impl Fn() -> bool,
    ) -> bool {
        self.0.retain(|target, _| tests.contains_key(target));
        let now = Instant::now();
        tests.retain(|target, _| self.0.get(target).is_none_or(|proof| proof.again <= now));
        let running = Vec::from_iter(tests.into_iter().map(|(target, test)| {
            let has_passed = self.result(&target) == Some(&Ok(()));
            async move { (test.run(target.address, has_passed).await, target) }
        }));
        let (mut begun, running) = (0, running.into_iter());
        let running = running.take_while(move |_| {
            begun += 1;
            begun <= AT_ONCE || !is_outdated()
        });
        let mut results = futures::stream::iter(running).buffer_unordered(AT_ONCE);
        let mut has_changed = false;
        while let Some((result, target)) = results.next().await {
            let same = self.0.get(&target).filter(|known| known.result == result);
            has_changed |= same.is_none();
            let pause = match result {
                Ok(()) => PAUSE,
                Err(_) => same.map_or(FIRST_PAUSE, |known| PAUSE.min(2 * known.pause)),
            };
            let again = Instant::now() + pause;
            self.0.insert(
                target,
                Proof {
                    result,
                    pause,
                    again,
                },
            );
        }
        has_changed
    }
}

impl Test {
    async fn run(self, address: SocketAddrV4, has_passed: bool) -> Result<(), Detour> {
        let (caller, to) = match self {
            Self::Local {
                caller,
                replica,
                is_guarded,
            } => {
                let listens = move || window::accepts(replica.pid, address);
                if !matches!(tokio::task::spawn_blocking(listens).await, Ok(Ok(true))) {
                    return Err(Detour::NotListening(address));
                }
                match (is_guarded, has_passed) {
                    (false, _) => (caller, SocketAddrV4::new(*address.ip(), DISCARD)),
                    (true, false) => (caller, address),
                    // Databases block a client that keeps connecting without logging in.
                    (true, true) => return Ok(()),
                }
            }
            // From then on, the probes of the direct path watch it.
            Self::Remote { .. } if has_passed => return Ok(()),
            Self::Remote { .. } if !netfilter::can_abort() => return Err(Detour::CannotAbort),
            Self::Remote { caller } => (caller, address),
        };
        match caller.knock(to).await {
            Ok(()) => Ok(()),
            Err(error) if error.kind() != ErrorKind::ConnectionRefused => {
                Err(Detour::Blocked(*address.ip()))
            }
            // A refusal proves that packets arrive.
            Err(_refused) if to != address => Ok(()),
            Err(_refused) => Err(Detour::NotListening(address)),
        }
    }
}
