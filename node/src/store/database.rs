//! The database tables.

mod salvage;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dunlin_core::cluster::roster::Entry;
use dunlin_core::io::{Recovered, Write};
use dunlin_core::lease::Memory;
use dunlin_state::model::{Claim, HeldVolume, NodeId, Notice};
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde::de::DeserializeOwned;

use super::StoreError;

pub(super) const FILE: &str = "state.redb";

/// Appended changes, by order of arrival.
const CHANGES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("changes");
/// Registers of other nodes that hold volumes, by node.
const HOLDERS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("holders");
/// Single values, by name.
const VALUES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");

const DOCUMENT: &str = "document";
const CLAIMS: &str = "claims";
const PEERS: &str = "peers";
const NODES: &str = "nodes";
/// The prefix of the roster's entries. The node's id follows.
const MEMBER: &str = "member/";
const VOLUMES: &str = "volumes";
const PARTS: &str = "parts";
const FORGOT: &str = "forgot";
const NOTICES: &str = "notices";
const SITES: &str = "sites";

/// The database caches pages on top of the kernel; a node's state is small and read once.
const CACHE_BYTES: usize = 1 << 20;
const CHECKSUM_BYTES: usize = 8;

pub(super) struct Database {
    /// `None` after a failed write, because the library requires reopening the file.
    db: Option<redb::Database>,
    path: PathBuf,
    next_change: u64,
}

impl Database {
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        if !path.exists() {
            create_file(path).map_err(|error| StoreError::Open {
                path: path.to_owned(),
                reason: error.to_string(),
            })?;
        }
        let db = open_file(path).map_err(|error| match error {
            redb::DatabaseError::Storage(redb::StorageError::Io(e))
                if e.kind() != std::io::ErrorKind::InvalidData
                    && e.kind() != std::io::ErrorKind::UnexpectedEof =>
            {
                StoreError::Open {
                    path: path.to_owned(),
                    reason: e.to_string(),
                }
            }
            other => StoreError::Damaged {
                path: path.to_owned(),
                what: match std::fs::metadata(path) {
                    Ok(file) if file.len() == 0 => "it is empty".to_owned(),
                    _ => other.to_string(),
                },
            },
        })?;
        restrict(path)?;
        Ok(Self {
            db: Some(db),
            path: path.to_owned(),
            next_change: 0,
        })
    }

    #[cfg(test)]
    pub(super) fn on(disk: impl redb::StorageBackend) -> Result<Self, redb::DatabaseError> {
        Ok(Self {
            db: Some(builder().create_with_backend(disk)?),
            path: PathBuf::from(FILE),
            next_change: 0,
        })
    }

    pub(super) fn recover(&mut self) -> Result<Recovered, StoreError> {
        let Some(db) = &self.db else {
            return Err(self.damaged("it could not be written"));
        };
        create_tables(db).map_err(|e| self.damaged(&e.to_string()))?;
        let read = || -> Result<_, redb::Error> {
            let transaction = db.begin_read()?;
            let values = transaction.open_table(VALUES)?;
            let value = |name: &str| -> Result<Option<Vec<u8>>, redb::Error> {
                Ok(values.get(name)?.map(|v| v.value().to_vec()))
            };
            let mut changes = Vec::new();
            for entry in transaction.open_table(CHANGES)?.iter()? {
                let (key, bytes) = entry?;
                changes.push((key.value(), bytes.value().to_vec()));
            }
            let mut holders = Vec::new();
            for entry in transaction.open_table(HOLDERS)?.iter()? {
                holders.push(entry?.1.value().to_vec());
            }
            let names = [
                DOCUMENT, CLAIMS, PEERS, VOLUMES, PARTS, FORGOT, NOTICES, NODES,
            ];
            let values = names
                .map(value)
                .into_iter()
                .collect::<Result<Vec<_>, _>>()?;
            Ok((values, changes, holders))
        };
        let (values, changes, holders) = read().map_err(|e| self.damaged(&e.to_string()))?;
        let mut values = values.into_iter();
        let mut next = || values.next().flatten();
        let (document, claims, peers) = (next(), next(), next());
        let (volumes, parts, forgot, notices) = (next(), next(), next(), next());
        self.next_change = changes.last().map_or(0, |(key, _)| key + 1);
        let changes = changes
            .into_iter()
            .map(|(key, sealed)| self.unseal(&format!("change {key}"), &sealed))
            .collect::<Result<Vec<_>, _>>()?;
        let document = match document {
            Some(sealed) => Some((self.unseal(DOCUMENT, &sealed)?, changes)),
            None if changes.is_empty() => None,
            None => Some((Bytes::new(), changes)),
        };
        let forgot = self.unseal_json::<Option<bool>>(FORGOT, forgot)?;
        Ok(Recovered {
            forgot: forgot.unwrap_or(document.is_none()),
            document,
            claims: self.unseal_json::<Vec<Claim>>(CLAIMS, claims)?,
            peers: self.unseal_json::<Vec<SocketAddr>>(PEERS, peers)?,
            nodes: self.unseal_json(NODES, next())?,
            roster: self.roster().map_err(|e| self.damaged(&e.to_string()))?,
            volumes: self.unseal_json::<Vec<HeldVolume>>(VOLUMES, volumes)?,
            parts: self.unseal_json::<Memory>(PARTS, parts)?,
            notices: self.unseal_json::<Vec<Notice>>(NOTICES, notices)?,
            // A later release may have written a specification that this one cannot read.
            sites: self.whole(SITES).unwrap_or_default(),
            holders: holders
                .iter()
                .map(|sealed| self.unseal("what another node said of its volumes", sealed))
                .collect::<Result<_, _>>()?,
            rules: None,
            progress: Default::default(),
        })
    }

    /// Leaves out damaged entries, which peers supply again.
    fn roster(&self) -> Result<BTreeMap<NodeId, Entry>, redb::Error> {
        let mut roster = BTreeMap::new();
        let Some(db) = &self.db else {
            return Ok(roster);
        };
        for row in db.begin_read()?.open_table(VALUES)?.range(MEMBER..)? {
            let (name, sealed) = row?;
            let Some(node) = name.value().strip_prefix(MEMBER) else {
                break;
            };
            roster.extend(
                node.parse()
                    .ok()
                    .zip(self.unseal_json(MEMBER, Some(sealed.value().to_vec())).ok()),
            );
        }
        Ok(roster)
    }

    /// Writes everything in one transaction and syncs. After an error none of it will be found again, and the next call
    /// reopens the file. The library refuses all operations after a disk error, even once there is free space again.
    pub(super) fn write<'a>(
        &mut self,
        writes: impl Iterator<Item = &'a Write>,
    ) -> Result<(), String> {
        let result = self.try_write(writes);
        if result.is_err() {
            self.db = None;
        }
        result.map_err(|e| format!("{}: {e}", self.path.display()))
    }

    fn try_write<'a>(
        &mut self,
        writes: impl Iterator<Item = &'a Write>,
    ) -> Result<(), redb::Error> {
        let mut next = self.next_change;
        let db = match &mut self.db {
            Some(db) => db,
            closed @ None => closed.insert(reopen(&self.path, next)?),
        };
        let transaction = db.begin_write()?;
        {
            let mut values = transaction.open_table(VALUES)?;
            let mut changes = transaction.open_table(CHANGES)?;
            let mut holders = transaction.open_table(HOLDERS)?;
            for write in writes {
                match write {
                    Write::Document(bytes) => {
                        values.insert(DOCUMENT, &*seal(bytes))?;
                        changes.retain(|_, _| false)?;
                    }
                    Write::Change(bytes) => {
                        changes.insert(next, &*seal(bytes))?;
                        next += 1;
                    }
                    Write::Claims(claims) => {
                        values.insert(CLAIMS, &*seal(&json(claims)))?;
                    }
                    Write::Peers(peers) => {
                        values.insert(PEERS, &*seal(&json(peers)))?;
                    }
                    Write::Nodes(nodes) => {
                        values.insert(NODES, &*seal(&json(nodes)))?;
                    }
                    Write::Roster(entries) => {
                        for (node, entry) in entries {
                            let name = format!("{MEMBER}{node}");
                            match entry {
                                Some(entry) => values.insert(&*name, &*seal(&json(entry)))?,
                                None => values.remove(&*name)?,
                            };
                        }
                    }
                    Write::Volumes(volumes) => {
                        values.insert(VOLUMES, &*seal(&json(volumes)))?;
                    }
                    Write::Forgot(forgot) => {
                        values.insert(FORGOT, &*seal(&json(forgot)))?;
                    }
                    Write::Parts(parts) => {
                        values.insert(PARTS, &*seal(&json(parts)))?;
                    }
                    Write::Notices(notices) => {
                        values.insert(NOTICES, &*seal(&json(notices)))?;
                    }
                    Write::Sites(sites) => {
                        values.insert(SITES, &*seal(&json(sites)))?;
                    }
                    Write::Holder(node, bytes) if bytes.is_empty() => {
                        holders.remove(node.as_bytes().as_slice())?;
                    }
                    Write::Holder(node, bytes) => {
                        holders.insert(node.as_bytes().as_slice(), &*seal(bytes))?;
                    }
                }
            }
        }
        transaction.commit()?;
        self.next_change = next;
        Ok(())
    }

    fn damaged(&self, what: &str) -> StoreError {
        StoreError::Damaged {
            path: self.path.clone(),
            what: what.to_owned(),
        }
    }

    fn unseal(&self, what: &str, sealed: &[u8]) -> Result<Bytes, StoreError> {
        match sealed.split_first_chunk::<CHECKSUM_BYTES>() {
            Some((sum, content)) if *sum == checksum(content) => {
                Ok(Bytes::copy_from_slice(content))
            }
            _ => Err(self.damaged(&format!("the checksum of '{what}' does not match"))),
        }
    }

    fn unseal_json<T: DeserializeOwned + Default>(
        &self,
        what: &str,
        sealed: Option<Vec<u8>>,
    ) -> Result<T, StoreError> {
        let Some(sealed) = sealed else {
            return Ok(T::default());
        };
        let content = self.unseal(what, &sealed)?;
        serde_json::from_slice(&content).map_err(|e| self.damaged(&format!("'{what}': {e}")))
    }
}

/// Opens an existing file without creating a database. The library would treat an empty file as a new database, and the
/// cluster's state would look empty.
fn open_file(path: &Path) -> Result<redb::Database, redb::DatabaseError> {
    builder().open(path)
}

fn builder() -> redb::Builder {
    let mut builder = redb::Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

/// Creates the file under a temporary name and then renames it, because the power may fail before it is complete.
fn create_file(path: &Path) -> Result<(), redb::Error> {
    let beside = path.with_extension("new");
    match std::fs::remove_file(&beside) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
        _removed_or_never_there => {}
    }
    create_tables(&builder().create(&beside)?)?;
    let file = std::fs::File::open(&beside)?;
    Ok(dunlin_runtime::durable::replace(&file, &beside, path)?)
}

/// Reopens the file after a failed write. A write that failed at its very end may have been stored anyway. Its changes,
/// from `next` on, were reported as refused, so they are removed.
fn reopen(path: &Path, next: u64) -> Result<redb::Database, redb::Error> {
    let db = open_file(path)?;
    let transaction = db.begin_write()?;
    transaction
        .open_table(CHANGES)?
        .retain(|key, _| key < next)?;
    transaction.commit()?;
    Ok(db)
}

fn create_tables(db: &redb::Database) -> Result<(), redb::Error> {
    let transaction = db.begin_write()?;
    transaction.open_table(VALUES)?;
    transaction.open_table(CHANGES)?;
    transaction.open_table(HOLDERS)?;
    transaction.commit()?;
    Ok(())
}

fn restrict(path: &Path) -> Result<(), StoreError> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map_err(|e| {
        StoreError::Open {
            path: path.to_owned(),
            reason: e.to_string(),
        }
    })
}

fn seal(content: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(CHECKSUM_BYTES + content.len());
    sealed.extend_from_slice(&checksum(content));
    sealed.extend_from_slice(content);
    sealed
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&blake3::hash(content).as_bytes()[..CHECKSUM_BYTES]);
    sum
}

/// These types have string keys and no fallible serialisers, so this cannot fail. If it ever does, the stored value is
/// empty and the next start reports that instead of losing it silently.
fn json<T: serde::Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}
