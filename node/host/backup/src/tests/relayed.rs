//! Backups of another node's folder.

use std::os::unix::net::UnixStream;

use serde_json::{Value, json};

use super::lab::{Lab, settled};
use super::*;
use crate::remote::{PIECE, dismiss, lend, receive, send};

fn save(lab: &Lab, other: impl FnOnce(UnixStream) + Send) -> Result<Backup, Fault> {
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| other(theirs));
        let saved = lab.open().save_from(ours.try_clone().unwrap(), &settled());
        let _gone = dismiss(&mut ours);
        saved
    })
}

#[test]
fn a_relayed_backup_continues_the_nodes_own() {
    let lab = Lab::new();
    let relayed = || {
        save(&lab, |mut link| {
            lend(&mut link, lab.data.path(), settled().settled, false).unwrap()
        })
        .unwrap()
    };
    lab.save(lab.open());
    assert_eq!(relayed().added, 0);
    fs::write(lab.at("small"), "changed").unwrap();
    lab.restore(lab.open(), &relayed()).unwrap();
}

#[test]
fn a_false_list_or_a_broken_link_leaves_no_backup() {
    let lab = Lab::new();
    let entry = |depth: u8, name: &str, kind: &str| json!([depth, {"name": name, "type": kind}]);
    let top = entry(0, "top", "dir");
    let listing = |entries: Value| {
        save(&lab, move |mut link| {
            let mut entries = Some(entries);
            while receive::<Value>(&mut link, PIECE)
                .unwrap()
                .get("Entries")
                .is_some()
            {
                send(&mut link, &entries.take().unwrap_or(json!([]))).unwrap();
            }
        })
    };
    for entries in [
        json!([]),
        json!([top, top]),
        json!([top, entry(1, "..", "dir")]),
        json!([top, entry(1, "/bank", "dir")]),
        json!([top, entry(2, "a", "dir")]),
        json!([top, entry(1, "a", "dir"), entry(1, "a", "dir")]),
        json!([top, entry(1, "unsent", "file")]),
    ] {
        assert!(listing(entries.clone()).is_err(), "{entries}");
    }
    assert_eq!(lab.open().backups().unwrap(), []);
    listing(json!([top, entry(1, "a", "dir")])).unwrap();
}
