//! A repository on a host that is reached by `ssh`, with the keys of the daemon's user.

mod session;

use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use rustic_core::{FileType, Id};

use self::session::{Entry, Session};
use super::folder::size;
use super::{Store, path};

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
        }
    }

    fn with<T>(&self, act: impl FnOnce(&mut Session) -> io::Result<T>) -> io::Result<T> {
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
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
        let mut folders = vec![self.root.clone()];
        folders.extend(["data", "index", "keys", "locks", "snapshots"].map(|name| self.at(name)));
        folders.extend((0..=255_u8).map(|first| self.at(&format!("data/{first:02x}"))));
        self.with(|session| session.make_folders(&folders))
    }

    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.with(|session| {
            if kind == FileType::Config {
                let found = session.size(&self.at("config"))?;
                let found = found.map(|bytes| Ok((Id::default(), size(bytes)?)));
                return found.into_iter().collect();
            }
            let top = self.at(kind.dirname());
            let mut entries = session.list(std::slice::from_ref(&top))?;
            if kind == FileType::Pack {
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

    fn read(&self, kind: FileType, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let path = self.at(&path(kind, id));
        self.with(|session| {
            let (offset, length) = match part {
                Some((offset, length)) => (offset.into(), length.into()),
                None => (0, session.size(&path)?.ok_or(io::ErrorKind::NotFound)?),
            };
            session.read(&path, offset, length).map(Bytes::from)
        })
    }

    fn write(&self, kind: FileType, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        let path = self.at(&path(kind, id));
        let mut part = [0; 8];
        getrandom::fill(&mut part).map_err(|error| io::Error::other(error.to_string()))?;
        let part = self.at(&format!(
            ".dunlin-part-{}",
            data_encoding::HEXLOWER.encode(&part)
        ));
        self.with(|session| {
            let written = session
                .write(&part, &content)
                .and_then(|()| session.rename(&part, &path));
            if written.is_err() && session.is_in_order() {
                // The temporary file may not exist.
                let _gone = session.remove(&part);
            }
            written
        })
    }

    fn remove(&self, kind: FileType, id: &Id) -> io::Result<()> {
        let path = self.at(&path(kind, id));
        self.with(|session| session.remove(&path))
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
        let root = folder.path().join("repository");
        let store = Sftp::by(vec![server.to_owned()], root.to_str().unwrap());
        store.create().unwrap();
        store.create().unwrap();
        assert!(store.list(FileType::Config).unwrap().is_empty());
        assert!(store.list(FileType::Pack).unwrap().is_empty());
        // More data than can be in flight at once.
        let content: Vec<u8> = (0..5_000_000_u32).map(|i| (i % 251) as u8).collect();
        let pieces = vec![
            Bytes::from(content[..7].to_vec()),
            Bytes::from(content[7..].to_vec()),
        ];
        let id = Id::random();
        store.write(FileType::Pack, &id, pieces).unwrap();
        assert_eq!(store.list(FileType::Pack).unwrap(), [(id, 5_000_000)]);
        assert_eq!(store.read(FileType::Pack, &id, None).unwrap(), content);
        let part = store.read(FileType::Pack, &id, Some((4_000_000, 100_000)));
        assert_eq!(part.unwrap(), content[4_000_000..4_100_000]);
        store.remove(FileType::Pack, &id).unwrap();
        let gone = store.read(FileType::Pack, &id, None).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotFound);
        let gone = store.remove(FileType::Pack, &id).unwrap_err();
        assert_eq!(gone.kind(), io::ErrorKind::NotFound);
        let left = std::fs::read_dir(&root).unwrap().count();
        assert_eq!(left, 5, "no part is left");
    }

    #[test]
    fn why_ssh_fails_is_reported() {
        let fails = ["sh", "-c", "echo 'no such host' >&2; exit 255"].map(str::to_owned);
        let store = Sftp::by(fails.to_vec(), "/x");
        let error = store.list(FileType::Config).unwrap_err();
        assert!(error.to_string().contains("no such host"), "{error}");
    }
}
