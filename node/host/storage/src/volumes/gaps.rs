//! Finds data of a service that the copies of its folder or file would lack.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use dunlin_state::model::HostLayout;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    #[error("{link} leads to {target}, and copies have only the link: mount {target} itself")]
    Link { link: String, target: PathBuf },
    #[error(
        "{0} is an SQLite database whose newest writes are in a log beside it, inside the container: mount its folder instead"
    )]
    WriteAheadLog(String),
}

impl Gap {
    /// Blocking.
    pub fn find(layout: &HostLayout) -> Option<Self> {
        let root = fs::canonicalize(&layout.path).ok()?;
        if has_log(&root) {
            return Some(Self::WriteAheadLog(layout.path.clone()));
        }
        layout.sources.iter().find_map(|source| {
            let target = fs::canonicalize(source)
                .ok()
                .filter(|target| !target.starts_with(&root))?;
            Some(Self::Link {
                link: source.clone(),
                target,
            })
        })
    }
}

/// Byte 18 of SQLite's header is 2 in WAL mode.
fn has_log(path: &Path) -> bool {
    let mut header = [0; 19];
    path.is_file()
        && File::open(path)
            .and_then(|mut file| file.read_exact(&mut header))
            .is_ok()
        && header.starts_with(b"SQLite format 3\0")
        && header[18] == 2
}
