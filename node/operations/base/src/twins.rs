//! Tells a host from its twin: a clone of its disk that runs with the same key.
//!
//! The records are on a tmpfs, so they outlast a restart of the daemon, and no clone has them. Of two daemons with one
//! key the earlier stops. Its service manager starts it again, which stops the other. So the twin that has just booted
//! stays out after that, and the other one reports the incident.

use std::fs;
use std::path::{Path, PathBuf};

use dunlin_gossip::membership::MemberId;
use dunlin_runtime::volatile_dir;
use dunlin_state::Now;
use dunlin_state::model::NodeId;

/// Holds the token, and the boot epoch of the daemon that made it.
const TOKEN: &str = "token";
/// Exists on the twin that stays out.
const CLONE: &str = "clone";
/// Holds the wall time at which a twin last stopped this host's daemon.
const SEEN: &str = "twin-seen";

/// Milliseconds in which a clone makes the original stop, and is stopped in turn.
const YOUNG_MS: u64 = 30_000;

/// Seconds by which a twin's boot epoch may be ahead of this host's clock.
const AHEAD_S: u64 = 5;

/// Milliseconds for which a twin is an incident.
const INCIDENT_MS: u64 = 3_600_000;

/// The records of one node on this host.
#[derive(Debug)]
pub struct Twins {
    dir: PathBuf,
    node: NodeId,
}

impl Twins {
    /// `None` on a host without a usable tmpfs.
    pub fn of(data_dir: &Path, node: NodeId) -> Option<Self> {
        let dir = volatile_dir(data_dir).ok()?;
        Some(Self { dir, node })
    }

    /// A host that gets a new key starts afresh.
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}-{}", self.node.short()))
    }

    fn read_token(&self) -> Option<(u64, u64)> {
        let text = fs::read_to_string(self.path(TOKEN)).ok()?;
        let (token, boot) = text.split_once(' ')?;
        Some((token.parse().ok()?, boot.parse().ok()?))
    }

    /// This host's token. The first daemon after a boot makes it.
    pub fn token(&self, boot: u64) -> Option<u64> {
        self.read_token().map(|(token, _)| token).or_else(|| {
            let token = getrandom::u64().ok()?;
            fs::write(self.path(TOKEN), format!("{token} {boot}")).ok()?;
            Some(token)
        })
    }

    /// The file that keeps this host out of the cluster, if it has been found to be a clone.
    pub fn bar(&self) -> Option<PathBuf> {
        Some(self.path(CLONE)).filter(|path| path.exists())
    }

    /// Records that the boot epoch `later` of this node ends the daemon `me`. `now.mono` is the daemon's age.
    pub fn superseded(&self, me: MemberId, later: u64, has_lease: bool, now: Now) {
        // A boot epoch is about the time of its start. One from outside this daemon's run comes from this very host,
        // whose disk or clock has gone back since.
        let started = now.wall.saturating_sub(now.mono) / 1_000;
        if !(started..=now.wall / 1_000 + AHEAD_S).contains(&later) {
            return;
        }
        let is_first = self.read_token().is_some_and(|(_, boot)| boot == me.boot);
        let is_clone = is_first && now.mono < YOUNG_MS && !has_lease;
        let path = self.path(if is_clone { CLONE } else { SEEN });
        if let Err(error) = fs::write(&path, now.wall.to_string()) {
            tracing::warn!(%error, "cannot write {}", path.display());
        }
    }

    /// Whether a twin has stopped this host's daemon within the last hour.
    pub fn was_seen(&self, wall: u64) -> bool {
        let text = fs::read_to_string(self.path(SEEN)).unwrap_or_default();
        text.parse().is_ok_and(|at| wall.abs_diff(at) < INCIDENT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_S: u64 = 1_800_000_000;

    fn me(boot: u64) -> MemberId {
        MemberId {
            node: NodeId::from_bytes([1; 32]),
            boot,
            address: ([10, 0, 0, 1], 7400).into(),
        }
    }

    fn host(dir: &tempfile::TempDir) -> Twins {
        Twins {
            dir: dir.path().to_owned(),
            node: me(0).node,
        }
    }

    #[test]
    fn a_restart_keeps_the_token_and_a_clone_gets_another() {
        let [original, clone] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let token = host(&original).token(1).unwrap();
        assert_eq!(host(&original).token(2), Some(token));
        assert_ne!(host(&clone).token(2).unwrap(), token);
    }

    #[test]
    fn only_a_host_that_has_just_booted_and_has_no_lease_stays_out() {
        // The daemon's boot epoch, its age, the later epoch, its lease; whether it stays out, and reports a twin.
        for (boot, age_s, later, has_lease, expected) in [
            (START_S, 6, START_S + 4, false, (true, false)),
            (START_S, 6, START_S + 4, true, (false, true)),
            (START_S, 600, START_S + 599, false, (false, true)),
            (START_S + 1, 6, START_S + 4, false, (false, true)),
            (START_S, 1, START_S + 3_600, false, (false, false)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (twins, wall) = (host(&dir), (START_S + age_s) * 1_000);
            twins.token(START_S).unwrap();
            let mono = age_s * 1_000;
            twins.superseded(me(boot), later, has_lease, Now { mono, wall });
            let found = (twins.bar().is_some(), twins.was_seen(wall));
            assert_eq!(found, expected, "{boot} {age_s} {later} {has_lease}");
            assert!(!twins.was_seen(wall + INCIDENT_MS));
        }
    }
}
