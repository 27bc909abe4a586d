//! Additional names of services, as users wrote them: container names, network aliases, links, and Compose service
//! names that are not valid host names (`web_app`).
//!
//! They may contain dots: `cache.db` in the namespace `shop` is `cache.db.shop.dunlin.internal`. A service or replica
//! of the same name takes precedence. If two services claim the same additional name, the first in sort order gets it.

use std::collections::{BTreeMap, BTreeSet};

use super::shards::Shards;
use super::wire;

/// A name with its namespace in wire form, and whether the name is complete. If only `cache.db` was given, `db` is not
/// complete but exists as an empty non-terminal (RFC 8020).
pub(super) type Path = (Box<[u8]>, bool);

/// The service that each additional name belongs to.
#[derive(Debug, Clone)]
pub(super) struct FurtherNames {
    holders: Shards<BTreeSet<Holder>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    /// Whole names sort before partial ones.
    part: bool,
    /// The path without its first length byte, which must not affect the sort order.
    name: Box<[u8]>,
    service: Box<[u8]>,
    /// The service that declares the name. For a link, this is the linking service.
    by: Box<[u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner<'n> {
    /// The name does not exist.
    Absent,
    /// Only names below this one exist.
    Between,
    /// The name belongs to the service with this path.
    Of(&'n [u8]),
}

impl FurtherNames {
    pub(super) fn new() -> Self {
        Self {
            holders: Shards::new(),
        }
    }

    /// Replaces the names `gone`, which `by` declared for a service, with `come`.
    pub(super) fn change(&mut self, by: &[u8], service: &[u8], gone: &[Path], come: &[Path]) {
        if gone == come {
            return;
        }
        let holder = |whole: bool| Holder {
            part: !whole,
            name: service.get(1..).unwrap_or_default().into(),
            service: service.into(),
            by: by.into(),
        };
        for (path, whole) in gone {
            self.holders.change(path, |holders| {
                if let Some(known) = holders {
                    known.remove(&holder(*whole));
                }
                *holders = holders.take().filter(|known| !known.is_empty());
            });
        }
        for (path, whole) in come {
            self.holders.change(path, |holders| {
                holders.get_or_insert_default().insert(holder(*whole));
            });
        }
    }

    pub(super) fn find(&self, path: &[u8]) -> Owner<'_> {
        match self.holders.get(path).and_then(BTreeSet::first) {
            None => Owner::Absent,
            Some(holder) if holder.part => Owner::Between,
            Some(holder) => Owner::Of(&holder.service),
        }
    }
}

/// The paths of all names, and of the intermediate names between them and their namespace.
pub(super) fn paths<'n>(names: impl IntoIterator<Item = &'n String>, namespace: &str) -> Vec<Path> {
    let mut paths: BTreeMap<Box<[u8]>, bool> = BTreeMap::new();
    let namespace = wire(namespace);
    for name in names {
        let name = name.to_ascii_lowercase();
        let labels: Vec<_> = name.split('.').map(wire).collect();
        for first in 0..labels.len() {
            let labels = labels[first..].iter().chain([&namespace]);
            let path: Vec<u8> = labels.flat_map(|label| label.iter().copied()).collect();
            *paths.entry(path.into()).or_default() |= first == 0;
        }
    }
    paths.into_iter().collect()
}
