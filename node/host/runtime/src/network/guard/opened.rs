//! Keeps a file of the addresses that names have opened, from which a flushed filter gets them back.
//!
//! Each line has a set and an address. Only the kernel knows which addresses are still being called, so the file is
//! written anew from its sets now and then.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tracing::warn;

use super::filter::INET;
use crate::network::tools;

const RENEWAL: Duration = Duration::from_secs(300);

/// At most about 60,000 lines, which fit into a set.
const MAX_BYTES: u64 = 2_000_000;

type Entry = (String, IpAddr);

pub(super) struct Opened {
    file: PathBuf,
    renewed: Instant,
}

fn text<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> String {
    let lines = entries.into_iter();
    String::from_iter(lines.map(|(set, address)| format!("{set} {address}\n")))
}

impl Opened {
    pub(super) fn new(file: PathBuf) -> Self {
        let renewed = Instant::now();
        Self { file, renewed }
    }

    pub(super) fn add(&self, entries: &[Entry]) {
        let mut options = std::fs::File::options();
        if let Ok(mut file) = options.create(true).append(true).open(&self.file)
            && file.metadata().is_ok_and(|known| known.len() < MAX_BYTES)
        {
            let _written_at_renewal = file.write_all(text(entries).as_bytes());
        }
    }

    fn read(&self) -> BTreeSet<Entry> {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        // A full disk may have cut the last address short.
        let lines = text.split_inclusive('\n').filter_map(|line| {
            let (set, address) = line.strip_suffix('\n')?.split_once(' ')?;
            Some((set.to_owned(), address.parse().ok()?))
        });
        lines.collect()
    }

    fn replace(&self, entries: &BTreeSet<Entry>) {
        let next = self.file.with_extension("new");
        let _written_at_renewal = match entries.is_empty() {
            true => std::fs::remove_file(&self.file),
            false => std::fs::write(&next, text(entries))
                .and_then(|()| std::fs::rename(&next, &self.file)),
        };
    }

    /// Fills the sets that a load has made anew, and forgets those that the filter no longer has.
    pub(super) async fn restore(&self, all: &BTreeSet<&str>, kept: &BTreeSet<&str>) {
        let mut entries = self.read();
        let before = entries.len();
        entries.retain(|(set, _)| all.contains(set.as_str()));
        if entries.len() < before {
            self.replace(&entries);
        }
        let lost = entries
            .iter()
            .filter(|(set, _)| !kept.contains(set.as_str()));
        let lines = lost.map(|(set, ip)| format!("add element {INET} {set} {{ {ip} }}\n"));
        let script = String::from_iter(lines);
        if !script.is_empty()
            && let Err(why) = tools::nft(&["-f", "-"], &script).await
        {
            warn!(
                why,
                "the addresses of names stay closed until their next query"
            );
        }
    }

    /// Drops the addresses that have expired in the kernel.
    pub(super) async fn renew(&mut self) {
        if self.renewed.elapsed() < RENEWAL || !self.file.exists() {
            return;
        }
        self.renewed = Instant::now();
        let words = Vec::from_iter(
            ["--json", "list", "table"]
                .into_iter()
                .chain(INET.split(' ')),
        );
        let listed = tools::nft(&words, "").await.ok();
        if let Some(entries) = listed.as_deref().and_then(elements) {
            self.replace(&entries);
        }
    }
}

fn elements(listed: &str) -> Option<BTreeSet<Entry>> {
    let listed: serde_json::Value = serde_json::from_str(listed).ok()?;
    let sets = listed["nftables"].as_array()?.iter().map(|one| &one["set"]);
    let entries = sets.flat_map(|set| {
        let elements = set["elem"].as_array().into_iter().flatten();
        elements.filter_map(|element| {
            let address = element.as_str().or(element["elem"]["val"].as_str())?;
            Some((set["name"].as_str()?.to_owned(), address.parse().ok()?))
        })
    });
    Some(entries.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_follows_answers_and_the_kernel() {
        let folder = tempfile::tempdir().unwrap();
        let opened = Opened::new(folder.path().join("names"));
        let entry = |ip: &str| ("name4_a".to_owned(), ip.parse::<IpAddr>().unwrap());
        let (called, expired) = (entry("192.0.2.1"), entry("192.0.2.2"));
        opened.add(std::slice::from_ref(&called));
        opened.add(&[called.clone(), expired.clone()]);
        assert_eq!(opened.read(), [called.clone(), expired].into());
        let listed = r#"{"nftables": [{"table": {"name": "dunlin-rules"}},
            {"set": {"name": "name4_a", "elem": [{"elem": {"val": "192.0.2.1", "expires": 3599}}]}}]}"#;
        opened.replace(&elements(listed).unwrap());
        assert_eq!(opened.read(), [called].into());
        std::fs::write(&opened.file, "name4_a 192.0.2.1").unwrap();
        assert!(opened.read().is_empty());
    }
}
