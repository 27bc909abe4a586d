//! Saves a folder of another node, which gets neither the repository's key nor its credentials.
//!
//! The node with the repository asks for the list of files, and then for those that have changed. It builds every entry
//! anew, so that the other node cannot name data that is in the repository already.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustic_core::repofile::{Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::{Mode, OFlags, openat};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::fault::Faults;
use crate::source::{MAX_DEPTH, Source};
use crate::{Backup, Fault, Repository, Stop, Subject};

/// The bytes of a file in one answer, and the limit for any message of the node with the folder.
pub const PIECE: usize = 4 << 20;

/// The limit for the entries of a folder and its parents, which stay in memory: about a million.
const MAX_OPEN_BYTES: usize = 256 << 20;

/// `None` in its place ends the conversation.
#[derive(Serialize, Deserialize)]
enum Ask {
    Entries { from_start: bool },
    Content { path: Vec<OsString>, offset: u64 },
}

/// Each with the number of folders above it.
type Entries = VecDeque<(usize, Node)>;

pub fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    send_bytes(to, &serde_json::to_vec(message)?)
}

fn send_bytes(to: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    to.write_all(&[&(bytes.len() as u64).to_be_bytes(), bytes].concat())?;
    to.flush()
}

pub fn receive<T: DeserializeOwned>(from: &mut impl Read, max: usize) -> io::Result<T> {
    Ok(serde_json::from_slice(&receive_bytes(from, max)?)?)
}

fn receive_bytes(from: &mut impl Read, max: usize) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    let length = usize::try_from(u64::from_be_bytes(length))
        .ok()
        .filter(|length| *length <= max);
    let mut bytes = vec![0; length.ok_or_else(|| io::Error::other("a message is too long"))?];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// Answers [`Repository::save_from`], until the other side calls [`dismiss`].
pub fn lend(
    link: &mut (impl Read + Write),
    folder: &Path,
    settled: Option<u64>,
    is_copy: bool,
) -> io::Result<()> {
    let faults = Faults::until(&Stop::default());
    let source = Source {
        folder: folder.to_owned(),
        name: "top".into(),
        settled,
        is_copy,
        faults: faults.clone(),
    };
    let mut walk = None;
    while let Some(ask) = receive(link, PIECE)? {
        match ask {
            Ask::Entries { from_start } => {
                walk.take_if(|_| from_start);
                let entries = faults.run(|| {
                    let (walk, mut entries, mut bytes) = (
                        walk.get_or_insert_with(|| source.entries()),
                        Entries::new(),
                        0,
                    );
                    while bytes < PIECE / 8
                        && let Some(entry) = walk.next().transpose()?
                    {
                        bytes += size(&entry.node);
                        entries.push_back((entry.path.iter().skip(1).count(), entry.node));
                    }
                    Ok(entries)
                });
                send(link, &entries.map_err(io::Error::other)?)?;
            }
            Ask::Content { path, offset } => send_bytes(
                link,
                &piece(folder, &path, offset).map_err(|error| {
                    io::Error::other(format!(
                        "{} cannot be read: {error}",
                        PathBuf::from_iter(&path).display()
                    ))
                })?,
            )?,
        }
    }
    Ok(())
}

pub fn dismiss(link: &mut impl Write) -> io::Result<()> {
    send(link, &None::<Ask>)
}

fn size(node: &Node) -> usize {
    serde_json::to_vec(node).map_or(PIECE, |text| text.len())
}

fn is_name(name: &OsString) -> bool {
    Path::new(name).file_name() == Some(name) && !name.as_bytes().contains(&0)
}

fn piece(folder: &Path, path: &[OsString], offset: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(folder)?, Vec::new());
    for name in path {
        let name = Some(name)
            .filter(|name| is_name(name))
            .ok_or(io::ErrorKind::InvalidInput)?;
        file = openat(
            &file,
            name,
            OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        )?
        .into();
    }
    if !file.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    file.seek(SeekFrom::Start(offset))?;
    file.take(PIECE as u64)
        .read_to_end(&mut bytes)
        .map(|_| bytes)
}

impl Repository {
    /// Saves the folder that the other end of the link [lends](lend).
    ///
    /// # Errors
    /// As for [`Self::save`].
    pub fn save_from(
        self,
        link: impl Read + Write + Send + 'static,
        subject: &Subject,
    ) -> Result<Backup, Fault> {
        self.store(
            &Remote {
                link: Arc::new(Mutex::new(link)),
                name: Path::new(&subject.name).into(),
                faults: self.faults.clone(),
            },
            subject,
        )
    }
}

trait Link: Read + Write + Send {}

impl<T: Read + Write + Send> Link for T {}

#[derive(Clone)]
struct Remote {
    link: Arc<Mutex<dyn Link>>,
    name: Arc<Path>,
    faults: Faults,
}

impl Remote {
    fn ask(&self, ask: &Ask) -> io::Result<Vec<u8>> {
        self.faults.stop.check()?;
        let mut link = &mut *self.link.lock().unwrap_or_else(PoisonError::into_inner);
        send(&mut link, ask)?;
        receive_bytes(&mut link, PIECE)
    }

    fn fail(&self, error: &io::Error) {
        self.faults
            .note(&format!("the other node's files cannot be read: {error}"));
    }
}

impl ReadSource for Remote {
    type Open = Content;
    type Iter = std::iter::Fuse<Walk>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        Walk {
            remote: self.clone(),
            coming: Entries::new(),
            open: Vec::new(),
        }
        .fuse()
    }
}

struct Walk {
    remote: Remote,
    coming: Entries,
    /// For each folder down to the present one: the name of its last entry, and the size of all.
    open: Vec<(OsString, usize)>,
}

impl Walk {
    fn step(&mut self) -> io::Result<Option<ReadSourceEntry<Content>>> {
        let (is_top, invalid) = (self.open.is_empty(), || {
            io::Error::other("their list is invalid, or a folder is too large")
        });
        if self.coming.is_empty() {
            self.coming =
                serde_json::from_slice(&self.remote.ask(&Ask::Entries { from_start: is_top })?)?;
        }
        let Some((depth, sent)) = self.coming.pop_front() else {
            return if is_top { Err(invalid()) } else { Ok(None) };
        };
        let is_kept = matches!(
            sent.node_type,
            NodeType::File | NodeType::Symlink { .. } | NodeType::Fifo
        ) && !is_top
            || sent.is_dir();
        if !is_kept || depth > self.open.len().min(MAX_DEPTH) || (depth == 0) != is_top {
            return Err(invalid());
        }
        self.open.truncate(depth);
        if let Some((last, bytes)) = self.open.last_mut() {
            *last = Some(sent.name().into_owned())
                .filter(|name| is_name(name) && name > last)
                .ok_or_else(invalid)?;
            *bytes += size(&sent);
        }
        if self.open.iter().map(|(_, bytes)| bytes).sum::<usize>() > MAX_OPEN_BYTES {
            return Err(invalid());
        }
        let names = Vec::from_iter(self.open.iter().map(|(name, _)| name.clone()));
        let mut path = self.remote.name.to_path_buf();
        path.extend(&names);
        self.open.extend(sent.is_dir().then(Default::default));
        let open = sent.is_file().then(|| Content {
            remote: self.remote.clone(),
            path: names,
            next: Some(0),
            piece: Cursor::default(),
        });
        let node = Node::new_node(
            path.file_name().unwrap_or_default(),
            sent.node_type,
            sent.meta,
        );
        Ok(Some(ReadSourceEntry { path, node, open }))
    }
}

impl Iterator for Walk {
    type Item = RusticResult<ReadSourceEntry<Content>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step()
            .inspect_err(|error| self.remote.fail(error))
            .ok()?
            .map(Ok)
    }
}

struct Content {
    remote: Remote,
    path: Vec<OsString>,
    /// The offset of the next piece, unless the file has ended.
    next: Option<u64>,
    piece: Cursor<Vec<u8>>,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(offset) = self.next
            && self.piece.position() == self.piece.get_ref().len() as u64
        {
            let piece = self
                .remote
                .ask(&Ask::Content {
                    path: self.path.clone(),
                    offset,
                })
                .inspect_err(|error| self.remote.fail(error))?;
            self.next = (piece.len() == PIECE).then_some(offset + PIECE as u64);
            self.piece = Cursor::new(piece);
        }
        self.piece.read(buffer)
    }
}
