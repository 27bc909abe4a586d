//! An SFTP version 3 client that pipelines requests.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use bytes::Bytes;

/// Maximum requests in flight. At 32 KiB each that is 2 MiB, enough for 160 Mbit/s with a round trip of 100 ms.
const UNDER_WAY: usize = 64;
/// Bytes per request that every server accepts.
const PIECE: usize = 32 * 1024;
/// Maximum response size in bytes. Conforming servers send nothing longer.
const MAX_ANSWER: usize = 256 * 1024;

const INIT: u8 = 1;
const OPEN: u8 = 3;
const CLOSE: u8 = 4;
const READ: u8 = 5;
const WRITE: u8 = 6;
const OPEN_FOLDER: u8 = 11;
const READ_FOLDER: u8 = 12;
const REMOVE: u8 = 13;
const MAKE_FOLDER: u8 = 14;
const STAT: u8 = 17;
const RENAME: u8 = 18;
const EXTENDED: u8 = 200;
const STATUS: u8 = 101;
const HANDLE: u8 = 102;
const DATA: u8 = 103;
const NAME: u8 = 104;
const ATTRIBUTES: u8 = 105;

const OK: u32 = 0;
const END: u32 = 1;

pub(super) struct Session {
    child: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    next: u32,
    /// False when a response is missing, so that later ones could not be matched to their requests.
    in_order: bool,
    /// Whether the server supports renaming over an existing file, and fsync.
    replaces: bool,
    syncs: bool,
}

pub(super) struct Entry {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) is_folder: bool,
}

type Question = (u8, Vec<u8>);

struct Answer {
    kind: u8,
    body: Vec<u8>,
}

impl Drop for Session {
    fn drop(&mut self) {
        // The child may already have exited.
        let _ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

impl Session {
    pub(super) fn open(command: &[String]) -> io::Result<Self> {
        let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| {
                io::Error::new(error.kind(), format!("{program} cannot be run: {error}"))
            })?;
        let missing = || io::Error::other("it has no pipes");
        let to = child.stdin.take().ok_or_else(missing)?;
        let from = BufReader::new(child.stdout.take().ok_or_else(missing)?);
        let mut session = Self {
            child,
            to,
            from,
            next: 0,
            in_order: true,
            replaces: false,
            syncs: false,
        };
        match session.greet() {
            Ok(()) => Ok(session),
            Err(error) => Err(session.why(&error)),
        }
    }

    fn greet(&mut self) -> io::Result<()> {
        self.to.write_all(&[0, 0, 0, 5, INIT, 0, 0, 0, 3])?;
        let greeting = self.receive()?;
        let mut rest = Reader(&greeting.body);
        while !rest.0.is_empty() {
            match rest.text()? {
                b"posix-rename@openssh.com" => self.replaces = true,
                b"fsync@openssh.com" => self.syncs = true,
                _ => {}
            }
            rest.text()?;
        }
        Ok(())
    }

    /// Builds an error from the child's stderr.
    fn why(&mut self, error: &io::Error) -> io::Error {
        let _ended = self.child.kill();
        let mut said = String::new();
        if let Some(stderr) = self.child.stderr.take() {
            // Partial output is better than none.
            let _cut = stderr.take(4_096).read_to_string(&mut said);
        }
        match said.trim() {
            "" => io::Error::new(error.kind(), format!("ssh has ended: {error}")),
            said => io::Error::other(said.lines().next_back().unwrap_or(said).to_owned()),
        }
    }

    pub(super) fn is_in_order(&self) -> bool {
        self.in_order
    }

    /// Reads one response. The body of the server's greeting is returned without its version number.
    fn receive(&mut self) -> io::Result<Answer> {
        let mut head = [0; 5];
        self.from.read_exact(&mut head)?;
        let length = u32::from_be_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if !(5..=MAX_ANSWER).contains(&length) {
            return Err(io::Error::other("it does not speak sftp"));
        }
        // The body starts with the request id, or with the version in a greeting.
        let mut body = vec![0; length - 1];
        self.from.read_exact(&mut body)?;
        let kind = head[4];
        if kind == 2 {
            body.drain(..4);
        }
        Ok(Answer { kind, body })
    }

    /// Sends all requests and returns the responses in the same order.
    fn ask(&mut self, questions: Vec<Question>) -> io::Result<Vec<Answer>> {
        self.in_order = false;
        let first = self.next;
        let count = questions.len();
        let mut answers = BTreeMap::new();
        for (kind, body) in questions {
            if (self.next.wrapping_sub(first) as usize) >= answers.len() + UNDER_WAY {
                self.to.flush()?;
                self.take(&mut answers)?;
            }
            let length = u32::try_from(body.len() + 5).map_err(io::Error::other)?;
            let mut packet = Vec::with_capacity(body.len() + 9);
            packet.extend_from_slice(&length.to_be_bytes());
            packet.push(kind);
            packet.extend_from_slice(&self.next.to_be_bytes());
            packet.extend_from_slice(&body);
            self.to.write_all(&packet)?;
            self.next = self.next.wrapping_add(1);
        }
        self.to.flush()?;
        while answers.len() < count {
            self.take(&mut answers)?;
        }
        self.in_order = true;
        let numbers = (0..count).map(|at| first.wrapping_add(u32::try_from(at).unwrap_or(0)));
        let found = numbers.map(|number| answers.remove(&number));
        let found: Option<Vec<Answer>> = found.collect();
        found.ok_or_else(|| io::Error::other("it sent an unexpected answer"))
    }

    fn take(&mut self, answers: &mut BTreeMap<u32, Answer>) -> io::Result<()> {
        let mut answer = self.receive()?;
        let number = Reader(&answer.body).number()?;
        answer.body.drain(..4);
        answers.insert(number, answer);
        Ok(())
    }

    fn ask_one(&mut self, kind: u8, body: Vec<u8>) -> io::Result<Answer> {
        let mut answers = self.ask(vec![(kind, body)])?;
        answers
            .pop()
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    pub(super) fn make_folders(&mut self, folders: &[String]) -> io::Result<()> {
        let questions = folders.iter().map(|folder| {
            let mut body = text(folder.as_bytes());
            body.extend([0, 0, 0, 4]);
            body.extend(0o700_u32.to_be_bytes());
            (MAKE_FOLDER, body)
        });
        self.ask(questions.collect())?;
        // Servers report only "failure" for a folder that already exists, so check the result.
        if let Some(folder) = folders.last()
            && self.size(folder)?.is_none()
        {
            let text = format!("{folder} cannot be made there");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(())
    }

    /// The size of a file; `None` if there is none.
    pub(super) fn size(&mut self, path: &str) -> io::Result<Option<u64>> {
        let answer = self.ask_one(STAT, text(path.as_bytes()))?;
        if answer.kind == ATTRIBUTES {
            return Reader(&answer.body)
                .attributes()
                .map(|(bytes, _)| Some(bytes));
        }
        match answer.done() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(()) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Lists the entries of these folders. A missing folder counts as empty.
    pub(super) fn list(&mut self, folders: &[String]) -> io::Result<Vec<Entry>> {
        let questions = folders
            .iter()
            .map(|path| (OPEN_FOLDER, text(path.as_bytes())));
        let mut open = Vec::new();
        for answer in self.ask(questions.collect())? {
            match answer.handle() {
                Ok(handle) => open.push(handle),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let mut found = Vec::new();
        while !open.is_empty() {
            let questions = open.iter().map(|handle| (READ_FOLDER, handle.clone()));
            let answers = self.ask(questions.collect())?;
            let mut more = Vec::new();
            let mut ended = Vec::new();
            for (handle, answer) in open.into_iter().zip(answers) {
                match answer.kind {
                    NAME => {
                        answer.entries(&mut found)?;
                        more.push(handle);
                    }
                    _ => {
                        answer.ends()?;
                        ended.push((CLOSE, handle));
                    }
                }
            }
            self.ask(ended)?;
            open = more;
        }
        Ok(found)
    }

    fn open_file(&mut self, path: &str, flags: u32) -> io::Result<Vec<u8>> {
        let mut body = text(path.as_bytes());
        body.extend(flags.to_be_bytes());
        // The permissions, which apply only to a new file.
        body.extend([0, 0, 0, 4]);
        body.extend(0o600_u32.to_be_bytes());
        self.ask_one(OPEN, body)?.handle()
    }

    pub(super) fn read(&mut self, path: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let handle = self.open_file(path, 1)?;
        let end = offset.saturating_add(length);
        let mut bytes = Vec::with_capacity(usize::try_from(length).unwrap_or(0));
        let read = self.read_on(&handle, offset, end, &mut bytes);
        self.ask_one(CLOSE, handle)?;
        read.map(|()| bytes)
    }

    fn read_on(
        &mut self,
        handle: &[u8],
        mut offset: u64,
        end: u64,
        bytes: &mut Vec<u8>,
    ) -> io::Result<()> {
        while offset < end {
            let starts = (offset..end).step_by(PIECE).take(UNDER_WAY);
            let pieces: Vec<(u64, usize)> = starts
                .map(|at| (at, usize::try_from(end - at).unwrap_or(PIECE).min(PIECE)))
                .collect();
            let questions = pieces.iter().map(|(at, length)| {
                let mut body = handle.to_vec();
                body.extend(at.to_be_bytes());
                body.extend(u32::try_from(*length).unwrap_or(0).to_be_bytes());
                (READ, body)
            });
            for (answer, (at, length)) in self.ask(questions.collect())?.into_iter().zip(pieces) {
                if answer.kind != DATA {
                    answer.done()?;
                }
                let data = Reader(&answer.body).text()?;
                bytes.extend_from_slice(data);
                offset = at + data.len() as u64;
                // A server may return a short read. The rest is requested again.
                if data.len() < length {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Writes a new file, and fsyncs it if the server supports that.
    pub(super) fn write(&mut self, path: &str, content: &[Bytes]) -> io::Result<()> {
        // Write, create, truncate.
        let handle = self.open_file(path, 2 | 8 | 16)?;
        let written = self.write_on(&handle, content);
        let closed = self.ask_one(CLOSE, handle)?.done();
        written.and(closed)
    }

    fn write_on(&mut self, handle: &[u8], content: &[Bytes]) -> io::Result<()> {
        let mut offset = 0_u64;
        let pieces = content.iter().flat_map(|piece| piece.chunks(PIECE));
        let mut pieces = pieces.peekable();
        while pieces.peek().is_some() {
            let questions = pieces.by_ref().take(UNDER_WAY).map(|piece| {
                let mut body = handle.to_vec();
                body.extend(offset.to_be_bytes());
                body.extend(text(piece));
                offset += piece.len() as u64;
                (WRITE, body)
            });
            let questions = questions.collect();
            for answer in self.ask(questions)? {
                answer.done().map_err(unwritten)?;
            }
        }
        if self.syncs {
            let mut body = text(b"fsync@openssh.com");
            body.extend(handle);
            self.ask_one(EXTENDED, body)?.done()?;
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let names = [text(from.as_bytes()), text(to.as_bytes())].concat();
        if self.replaces {
            let body = [text(b"posix-rename@openssh.com"), names].concat();
            return self.ask_one(EXTENDED, body)?.done();
        }
        // Other servers refuse to overwrite. An existing target is from an earlier attempt and has the same content.
        let _absent = self.remove(to);
        self.ask_one(RENAME, names)?.done()
    }

    pub(super) fn remove(&mut self, path: &str) -> io::Result<()> {
        self.ask_one(REMOVE, text(path.as_bytes()))?.done()
    }
}

/// The protocol has no status code for a full disk.
fn unwritten(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::Other => {
            let text = format!("{error} to write a file; its disk may be full");
            io::Error::new(io::ErrorKind::StorageFull, text)
        }
        _ => error,
    }
}

/// Encodes a length-prefixed string.
fn text(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes(), bytes].concat()
}

impl Answer {
    fn status(&self) -> io::Result<(u32, String)> {
        if self.kind != STATUS {
            return Err(io::Error::other("it answers something else"));
        }
        let mut rest = Reader(&self.body);
        let code = rest.number()?;
        let message = rest.text().unwrap_or_default();
        Ok((code, String::from_utf8_lossy(message).into_owned()))
    }

    fn done(&self) -> io::Result<()> {
        let (code, message) = self.status()?;
        let kind = match code {
            OK => return Ok(()),
            END => io::ErrorKind::InvalidData,
            2 => io::ErrorKind::NotFound,
            3 => io::ErrorKind::PermissionDenied,
            8 => io::ErrorKind::Unsupported,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, message))
    }

    /// Accepts an end-of-file status; any other failure is an error.
    fn ends(&self) -> io::Result<()> {
        match self.status()? {
            (END, _) => Ok(()),
            _ => self.done(),
        }
    }

    /// The handle of an opened file, encoded for use in later requests.
    fn handle(self) -> io::Result<Vec<u8>> {
        match self.kind {
            HANDLE => Ok(self.body),
            _ => {
                self.done()?;
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }

    fn entries(&self, found: &mut Vec<Entry>) -> io::Result<()> {
        let mut rest = Reader(&self.body);
        for _ in 0..rest.number()? {
            let name = String::from_utf8_lossy(rest.text()?).into_owned();
            rest.text()?;
            let (bytes, is_folder) = rest.attributes()?;
            if name != "." && name != ".." {
                found.push(Entry {
                    name,
                    bytes,
                    is_folder,
                });
            }
        }
        Ok(())
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> io::Result<&'a [u8]> {
        let (taken, rest) = self
            .0
            .split_at_checked(length)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> io::Result<u32> {
        let bytes = self.take(4)?.try_into().map_err(io::Error::other)?;
        Ok(u32::from_be_bytes(bytes))
    }

    fn text(&mut self) -> io::Result<&'a [u8]> {
        let length = self.number()? as usize;
        self.take(length)
    }

    /// The size, and whether it is a folder.
    fn attributes(&mut self) -> io::Result<(u64, bool)> {
        let flags = self.number()?;
        let (mut bytes, mut is_folder) = (0, false);
        if flags & 1 != 0 {
            bytes = u64::from(self.number()?) << 32 | u64::from(self.number()?);
        }
        if flags & 2 != 0 {
            self.take(8)?;
        }
        if flags & 4 != 0 {
            is_folder = self.number()? & 0o170_000 == 0o040_000;
        }
        if flags & 8 != 0 {
            self.take(8)?;
        }
        if flags & 0x8000_0000 != 0 {
            for _ in 0..self.number()? {
                self.text()?;
                self.text()?;
            }
        }
        Ok((bytes, is_folder))
    }
}
