//! This node's key and boot epoch.
//!
//! The key is generated once and never leaves its file. The boot epoch must never repeat for a key, because a reused
//! (actor, sequence) pair would make the document diverge permanently. It is therefore stored apart from the state file
//! and synced before anything is sent. It is also raised to the wall clock if that is higher, so that even a lost file
//! does not bring back an old epoch.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use dunlin_runtime::durable::{self, FileError};
use dunlin_state::model::NodeId;
use ed25519_dalek::SigningKey;
use thiserror::Error;

const KEY_FILE: &str = "node.key";
const BOOT_FILE: &str = "boot";
const LOCK_FILE: &str = "lock";

/// The content of the lock file once its daemon is shutting down.
const ENDS: &[u8] = b"ends";

/// How long a daemon waits for its predecessor to exit. Open connections can delay the exit for this long.
const PATIENCE: Duration = Duration::from_secs(15);

const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Why a node cannot load its identity. Nothing has been changed on disk.
#[derive(Debug, Error)]
pub enum IdentityError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "{0} is damaged: it should hold 64 hexadecimal digits; restore it from a backup, or remove the whole data directory to start as a new node"
    )]
    BadKey(PathBuf),
    #[error("another dunlin daemon is using {0}: choose another --data-dir, or stop that one")]
    Locked(PathBuf),
}

/// A node's key, its boot epoch, and the lock on its data directory.
#[derive(Debug)]
pub struct Identity {
    pub key: SigningKey,
    /// Boot epoch; greater than at every earlier start.
    pub boot: u64,
    /// Held while the daemon runs.
    lock: File,
}

impl Identity {
    /// Opens the data directory: locks it, reads or generates the key, and advances the boot epoch.
    pub fn open(dir: &Path, wall_seconds: u64) -> Result<Self, IdentityError> {
        fs::create_dir_all(dir).map_err(io_error("create", dir))?;
        restrict(dir)?;
        let lock = lock(dir)?;
        crate::host::reserve::prepare_start(dir);
        let key = load_or_make_key(&dir.join(KEY_FILE))?;
        let boot = next_boot(&dir.join(BOOT_FILE), wall_seconds)?;
        Ok(Self { key, boot, lock })
    }

    /// Marks this daemon as shutting down, so that the next one waits for it.
    pub fn end(&self) {
        if let Err(error) = (&self.lock).write_all(ENDS) {
            tracing::debug!(%error, "the next daemon will not know that this one ends");
        }
    }

    pub fn node(&self) -> NodeId {
        NodeId::from_bytes(self.key.verifying_key().to_bytes())
    }
}

fn restrict(dir: &Path) -> Result<(), IdentityError> {
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).map_err(io_error("restrict", dir))
}

fn lock(dir: &Path) -> Result<File, IdentityError> {
    let path = dir.join(LOCK_FILE);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(io_error("open", &path))?;
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(fs::TryLockError::WouldBlock) => {}
            Err(fs::TryLockError::Error(source)) => return Err(io_error("lock", &path)(source)),
        }
        let ends = fs::read(&path).is_ok_and(|text| text == ENDS);
        if !ends || begun.elapsed() >= PATIENCE {
            return Err(IdentityError::Locked(dir.to_owned()));
        }
        thread::sleep(LOOK_AGAIN);
    }
    file.set_len(0).map_err(io_error("clear", &path))?;
    Ok(file)
}

fn load_or_make_key(path: &Path) -> Result<SigningKey, IdentityError> {
    match fs::read_to_string(path) {
        Ok(text) => {
            let seed = data_encoding::HEXLOWER
                .decode(text.trim().as_bytes())
                .ok()
                .and_then(|bytes| <[u8; 32]>::try_from(bytes).ok())
                .ok_or_else(|| IdentityError::BadKey(path.to_owned()))?;
            Ok(SigningKey::from_bytes(&seed))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed).map_err(|e| {
                io_error("generate a key for", path)(io::Error::other(e.to_string()))
            })?;
            let text = data_encoding::HEXLOWER.encode(&seed);
            write_durably(path, text.as_bytes())?;
            Ok(SigningKey::from_bytes(&seed))
        }
        Err(source) => Err(io_error("read", path)(source)),
    }
}

fn next_boot(path: &Path, wall_seconds: u64) -> Result<u64, IdentityError> {
    let last = match fs::read_to_string(path) {
        // A damaged boot epoch is replaced by the clock. Refusing to start would be worse.
        Ok(text) => text.trim().parse::<u64>().unwrap_or(0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(source) => return Err(io_error("read", path)(source)),
    };
    let boot = last.saturating_add(1).max(wall_seconds);
    let text = boot.to_string();
    // A full disk has no room for a second file. The text lies within one sector, and never gets shorter.
    let in_place = || {
        let mut file = OpenOptions::new().write(true).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write_durably(path, text.as_bytes()).or_else(|error| in_place().map_err(|_failed| error))?;
    Ok(boot)
}

/// See [`durable::write_durably`].
pub fn write_durably(path: &Path, content: &[u8]) -> Result<(), IdentityError> {
    Ok(durable::write_durably(path, content)?)
}

pub fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let explain = durable::io_error(action, path);
    move |source| explain(source).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_stays_and_the_boot_count_grows_even_when_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let first = Identity::open(dir.path(), 1_000).unwrap();
        let (node, boot) = (first.node(), first.boot);
        drop(first);
        let second = Identity::open(dir.path(), 10).unwrap();
        assert_eq!(second.node(), node);
        assert_eq!((boot, second.boot), (1_000, 1_001));
    }

    #[test]
    fn a_lost_boot_file_does_not_bring_an_old_count_back() {
        let dir = tempfile::tempdir().unwrap();
        let boot = Identity::open(dir.path(), 1_000).unwrap().boot;
        fs::remove_file(dir.path().join(BOOT_FILE)).unwrap();
        assert!(Identity::open(dir.path(), 1_005).unwrap().boot > boot);
    }

    #[test]
    fn two_daemons_do_not_share_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let _first = Identity::open(dir.path(), 1).unwrap();
        let second = Identity::open(dir.path(), 1);
        assert!(
            matches!(second, Err(IdentityError::Locked(_))),
            "{second:?}"
        );
    }

    #[test]
    fn a_daemon_waits_for_one_that_ends() {
        let dir = tempfile::tempdir().unwrap();
        let first = Identity::open(dir.path(), 1).unwrap();
        first.end();
        let path = dir.path().to_owned();
        let second = thread::spawn(move || Identity::open(&path, 1));
        thread::sleep(LOOK_AGAIN);
        assert!(!second.is_finished());
        drop(first);
        let second = second.join().unwrap().unwrap();
        // The first daemon's shutdown mark does not apply to the second.
        let third = Identity::open(dir.path(), 1);
        assert!(matches!(third, Err(IdentityError::Locked(_))), "{third:?}");
        drop(second);
    }

    #[test]
    fn a_damaged_key_is_named_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(KEY_FILE), "not a key").unwrap();
        let error = Identity::open(dir.path(), 1).unwrap_err();
        assert!(error.to_string().contains("node.key is damaged"), "{error}");
        assert_eq!(
            fs::read_to_string(dir.path().join(KEY_FILE)).unwrap(),
            "not a key"
        );
    }

    // docs/operate/security.md: readable key files
    #[test]
    fn secrets_are_readable_by_their_owner_only() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let _identity = Identity::open(dir.path(), 1).unwrap();
        let mode = fs::metadata(dir.path().join(KEY_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
