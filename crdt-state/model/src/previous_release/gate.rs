//! Tells the programs that may run beside this one from those that are too old.

use semver::Version;

/// The oldest version that may run beside this one.
const OLDEST: Version = Version::new(0, 5, 0);

/// The advice in every refusal of an older program.
pub const UPGRADE_FIRST: &str = "upgrade all hosts to 0.5.0 first";

/// Whether a daemon of this version is too old to work with this program.
pub fn is_too_old(version: &str) -> bool {
    Version::parse(version).is_ok_and(|version| version < OLDEST)
}
