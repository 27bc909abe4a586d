//! What counts as data without a key that says so, and how it is protected by default.

use crate::{ImageRef, Mode, MountKind, ServiceSpec, VolumeId, VolumeKind, VolumeMount, sharing};

/// Images whose `VOLUME` holds nothing of worth unless the service asks for persistence.
const CACHES: [&str; 7] = [
    "dragonfly",
    "keydb",
    "memcached",
    "redis",
    "redis-stack-server",
    "valkey",
    "varnish",
];

/// Parts of arguments and variables with which such a cache persists its data, or may do so.
const PERSISTENCE: [&str; 5] = ["appendonly", "--save", "--snapshot", "aof", ".conf"];

impl ServiceSpec {
    /// The most bytes of one project that are copied and saved by default.
    pub const MAX_PROTECTED: u64 = 10 << 30;

    /// Takes over what a service keeps through all its deploys.
    pub fn inherit(&mut self, known: &Self) {
        let policy = &mut self.policy;
        // A file that has lost `protect: false` asks for the defaults.
        policy.protects = policy.protects.or(known.policy.protects.map(|_| true));
        policy.began_with_several |= known.policy.began_with_several;
        policy.has_image_volumes |= known.policy.has_image_volumes;
    }

    /// Whether its volumes get a standby copy and nightly backups without a key.
    pub fn is_protected(&self) -> bool {
        self.policy.protects == Some(true) && !self.policy.is_preview
    }

    /// Whether its anonymous volumes can be data. Those of a job end with its containers, and Kubernetes promises no
    /// more for those of an image.
    pub fn may_keep_anonymous(&self) -> bool {
        self.mode == Mode::Replicated
            && self.job.is_none()
            && !self.policy.is_preview
            && !self.is_of_kubernetes()
            && !self.is_cache()
    }

    /// Whether this anonymous volume of one of its slots is data, once it has been written to.
    pub fn keeps_anonymous(&self, volume: &VolumeId) -> bool {
        let mut disposable = self.policy.disposable.iter();
        volume.kind() == VolumeKind::Anonymous
            && self.may_keep_anonymous()
            && !volume.is_displaced_by(&self.volumes)
            && !disposable.any(|path| volume.is_anonymous_within(path))
    }

    /// Whether a replica will probably write data to an anonymous volume.
    pub fn expects_anonymous_data(&self) -> bool {
        let is_kept = |mount: &VolumeMount| {
            mount.kind() == MountKind::Anonymous
                && !mount.read_only
                && !self.policy.is_disposable(mount)
        };
        (self.policy.has_image_volumes || self.volumes.iter().any(is_kept))
            && !self.policy.began_with_several
            && self.may_keep_anonymous()
    }

    /// Whether it is a well-known cache with neither a volume nor a setting for persistence.
    fn is_cache(&self) -> bool {
        let name = ImageRef::new(&self.image).name;
        let program = name.rsplit('/').next().unwrap_or(name);
        if !CACHES.contains(&program) {
            return false;
        }
        let words = self.entrypoint.iter().chain(&self.command);
        let variables = self.environment.iter();
        let variables = variables.map(|(name, value)| format!("{name}={value}"));
        let settings: Vec<String> = words.cloned().chain(variables).collect();
        let is_anonymous = |mount: &VolumeMount| mount.kind() == MountKind::Anonymous;
        !self.volumes.iter().any(is_anonymous) && !asks_for_persistence(&settings.join(" "))
    }

    /// Whether a replica writes to storage that other hosts can write to as well, and may expect to be alone there.
    pub fn writes_shared_storage(&self) -> bool {
        self.volumes.iter().any(|mount| {
            let is_shared = match self.driver_of(mount) {
                Some(driver) => {
                    self.is_left_to_driver(mount)
                        && driver.options.get("type").is_none_or(|of| of != "tmpfs")
                }
                None => mount.kind() == MountKind::Shared && sharing::may_hold_data(mount),
            };
            is_shared && !mount.read_only && !self.policy.is_disposable(mount)
        })
    }
}

fn asks_for_persistence(settings: &str) -> bool {
    let mut settings = settings.to_lowercase().replace(['"', '\''], "") + " --";
    while settings.contains("  ") {
        settings = settings.replace("  ", " ");
    }
    for refusal in ["appendonly no", "--save --", "aof_enabled=no"] {
        settings = settings.replace(refusal, "--");
    }
    PERSISTENCE.iter().any(|sign| settings.contains(sign))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(image: &str, command: &[&str]) -> ServiceSpec {
        ServiceSpec {
            image: image.to_owned(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..ServiceSpec::default()
        }
    }

    #[test]
    fn a_cache_has_data_only_if_it_asks_for_persistence() {
        let volume: VolumeId = "shop/anonymous.data@cache.0".parse().unwrap();
        let cases: [(&str, &[&str], bool); 9] = [
            ("postgres:17", &[], true),
            ("redis:7-alpine", &[], false),
            ("docker.io/valkey/valkey:8@sha256:00", &[], false),
            ("redis", &["--maxmemory", "64mb"], false),
            ("redis", &["--save", "", "--appendonly", "no"], false),
            ("redis", &["sh", "-c", "redis-server --save \"\""], false),
            ("redis", &["--appendonly", "yes"], true),
            ("redis", &["--save", "60", "1"], true),
            ("redis", &["redis-server", "/etc/redis.conf"], true),
        ];
        for (image, command, is_data) in cases {
            let spec = service(image, command);
            assert_eq!(
                spec.keeps_anonymous(&volume),
                is_data,
                "{image} {command:?}"
            );
        }
        let mut with_volume = service("redis", &[]);
        with_volume.volumes.push(VolumeMount::anonymous("/data"));
        assert!(with_volume.keeps_anonymous(&volume));
        with_volume.policy.disposable.insert("/data".to_owned());
        assert!(!with_volume.keeps_anonymous(&volume));
    }

    #[test]
    fn only_a_key_or_a_command_changes_the_protection_of_a_service() {
        let cases = [
            (None, None, None),
            (None, Some(true), Some(true)),
            (Some(true), None, Some(true)),
            (Some(true), Some(false), Some(false)),
            (Some(false), None, Some(true)),
        ];
        for (stored, asked, expected) in cases {
            let mut known = ServiceSpec::default();
            known.policy.protects = stored;
            let mut new = ServiceSpec::default();
            new.policy.protects = asked;
            new.inherit(&known);
            assert_eq!(new.policy.protects, expected, "{stored:?}, then {asked:?}");
        }
    }
}
