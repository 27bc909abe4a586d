//! A repository on a host that is reached by `ssh`, with the keys of the daemon's user.

mod session;

use std::io;
use std::sync::Mutex;

use bytes::Bytes;
use rustic_core::Id;

use self::session::{Entry, Session};
use super::folder::size;
use super::{Kind, Store, part_name, path};
use crate::fault::locked;

/// Options for `ssh`: never prompt for a password, and detect a dead host.
const OPTIONS: [&str; 8] = [
    "-o",
    "BatchMode=yes",
    "-o",
    "ConnectTimeout=15",
    "-o",
    "ServerAliveInterval=20",
    "-o",
    "ServerAliveCountMax=3",
];

pub(super) struct Sftp {
    command: Vec<String>,
    root: String,
    /// One session is enough, because it pipelines requests.
    session: Mutex<Option<Session>>,
    /// For locks while `session` is busy: on a slow link, they would become stale behind an upload.
    spare: Mutex<Option<Session>>,
}

impl Sftp {
    pub(super) fn new(host: &str, port: Option<u16>, root: &str) -> Self {
        let mut command = vec!["ssh".to_owned()];
        command.extend(OPTIONS.map(str::to_owned));
        if let Some(port) = port {
            command.extend(["-p".to_owned(), port.to_string()]);
        }
        command.extend(["-s", host, "sftp"].map(str::to_owned));
        Self::by(command, root)
    }

    fn by(command: Vec<String>, root: &str) -> Self {
        Self {
            command,
            root: root.trim_end_matches('/').to_owned(),
            session: Mutex::default(),
            spare: Mutex::default(),
        }
    }

    fn with<T>(
        &self,
        kind: Kind,
        act: impl FnOnce(&mut Session) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut session = match kind {
            Kind::Lock => self
                .session
                .try_lock()
                .unwrap_or_else(|_| locked(&self.spare)),
            _ => locked(&self.session),
        };
        let open = match session.take() {
            Some(open) => open,
            None => Session::open(&self.command)?,
        };
        let open = session.insert(open);
        let done = act(open);
        // The session stays usable if the server merely refused the request.
        if done.is_err() && !open.is_in_order() {
            *session = None;
        }
        done
    }

    fn at(&self, path: &str) -> String {
        format!("{}/{path}", self.root)
    }
}

impl Store for Sftp {
    fn create(&self) -> io::Result<()> {
        let parents = self.root.match_indices('/').filter(|(end, _)| *end > 0);
        let mut folders: Vec<_> = parents
            .map(|(end, _)| self.root[..end].to_owned())
            .collect();
        folders.push(self.root.clone());
        folders.extend(["data", "index", "keys", "locks", "snapshots"].map(|name| self.at(name)));
        folders.extend((0..=255_u8).map(|first| self.at(&format!("data/{first:02x}"))));
        self.with(Kind::Config, |session| session.make_folders(&folders))
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u32)>> {
        self.with(kind, |session| {
            if kind == Kind::Config {
                let found = session.size(&self.at("config"))?;
                let found = found.map(|bytes| Ok((Id::default(), size(bytes)?)));
                return found.into_iter().collect();
            }
            let top = self.at(kind.dirname());
            let mut entries = session.list(std::slice::from_ref(&top))?;
            if kind == Kind::Pack {
                let folders = entries.iter().filter(|entry| entry.is_folder);
                let folders: Vec<String> = folders
                    .map(|entry| format!("{top}/{}", entry.name))
                    .collect();
                entries = session.list(&folders)?;
            }
            let ids = entries.iter().filter(|entry| !entry.is_folder);
            let ids =
                ids.filter_map(|Entry { name, bytes, .. }| Some((name.parse().ok()?, *bytes)));
            ids.map(|(id, bytes)| Ok((id, size(bytes)?))).collect()
        })
    }

    fn read(&self, kind: Kind, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let path = self.at(&path(kind, id));
        self.with(kind, |session| {
            let (offset, length) = match part {
                Some((offset, length)) => (offset.into(), length.into()),
                None => (
                    0,
                    size(session.size(&path)?.ok_or(io::ErrorKind::NotFound)?)?.into(),
                ),
            };
            session.read(&path, offset, length).map(Bytes::from)
        })
    }

    fn write(&self, kind: Kind, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        let path = self.at(&path(kind, id));
        let part = self.at(&part_name());
        self.with(kind, |session| {
            let written = session.write(&part, &content).and_then(|()| {
                match (session.rename(&part, &path), path.rsplit_once('/')) {
                    // Copies of a repository often lack its empty folders.
                    (Err(error), Some((folder, _))) if error.kind() == io::ErrorKind::NotFound => {
                        session.make_folders(&[folder.to_owned()])?;
                        session.rename(&part, &path)
                    }
                    (renamed, _) => renamed,
                }
            });
            if written.is_err() && session.is_in_order() {
                // The temporary file may not exist.
                let _gone = session.remove(&part);
            }
            written
        })
    }

    fn remove(&self, kind: Kind, id: &Id) -> io::Result<()> {
        let path = self.at(&path(kind, id));
        self.with(kind, |session| session.remove(&path))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn files_are_written_read_listed_and_removed() {
        let server = "/usr/lib/openssh/sftp-server";
        if !Path::new(server).exists() {
            return eprintln!("skipped: openssh-sftp-server is not installed");
        }
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("new/deep/repository");
        let store = Sftp::by(vec![server.to_owned()], root.to_str().unwrap());
        store.create().unwrap();
        store.create().unwrap();
        assert!(store.list(Kind::Config).unwrap().is_empty());
        assert!(store.list(Kind::Pack).unwrap().is_empty());
        // More data than can be in flight at once.
        let content: Vec<u8> = (0..5_000_000_u32).map(|i| (i % 251) as u8).collect();
        let pieces = vec![
            Bytes::from(content[..7].to_vec()),
            Bytes::from(content[7..].to_vec()),
        ];
        let id = Id::random();
        store.write(Kind::Pack, &id, pieces).unwrap();
        assert_eq!(store.list(Kind::Pack).unwrap(), [(id, 5_000_000)]);
        assert_eq!(store.read(Kind::Pack, &id, None).unwrap(), content);
        let part = store.read(Kind::Pack, &id, Some((4_000_000, 100_000)));
        assert_eq!(part.unwrap(), content[4_000_000..4_100_000]);
        store.remove(Kind::Pack, &id).unwrap();
        let gone = store.read(Kind::Pack, &id, None).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotFound);
        let gone = store.remove(Kind::Pack, &id).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotFound);
        std::fs::remove_dir(root.join("locks")).unwrap();
        let _uploading = locked(&store.session);
        store.write(Kind::Lock, &id, vec!["lock".into()]).unwrap();
        assert_eq!(store.list(Kind::Lock).unwrap(), [(id, 4)]);
        let left = std::fs::read_dir(&root).unwrap().count();
        assert_eq!(left, 5, "no part is left");
    }

    #[test]
    fn why_ssh_fails_is_reported() {
        let fails = ["sh", "-c", "echo 'no such host' >&2; exit 255"].map(str::to_owned);
        let store = Sftp::by(fails.to_vec(), "/x");
        let error = store.list(Kind::Config).unwrap_err();
        assert!(error.to_string().contains("no such host"), "{error}");
    }
}
