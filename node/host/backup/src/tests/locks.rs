use std::io::Write as _;
use std::process::Stdio;
use std::sync::Once;
use std::thread;
use std::time::Duration;

use rustic_core::jiff::{SignedDuration, Timestamp};

use super::lab::{Lab, noise, settled, until};
use super::*;
use crate::lock::Holder;
use crate::store::Kind;

fn plant(lab: &Lab, holder: &Holder) {
    let open = lab.open();
    open.place
        .put(Kind::Lock, open.locks.cipher.seal(holder).unwrap())
        .unwrap();
}

fn unlock(lab: &Lab) {
    for file in lab.files(Kind::Lock) {
        let _refreshed = fs::remove_file(file);
    }
}

#[test]
fn restic_and_dunlin_heed_each_other() {
    let lab = Lab::new();
    let (saved, open) = (lab.save(lab.open()), lab.open());
    let lock = open.locks.shared(Duration::ZERO).unwrap().unwrap();
    let first = lab.files(Kind::Lock);
    until("the lock is refreshed", || !first[0].exists());
    if restic(lab.kept.path(), &["unlock"]).is_none() {
        return;
    }
    assert!(open.locks.is_held(&lock));
    let pruned = restic_command(lab.kept.path(), &["prune"])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&pruned.stderr).contains("already locked"),
        "{pruned:?}"
    );
    drop(lock);
    assert!(lab.files(Kind::Lock).is_empty());

    let mut backup = restic_command(lab.kept.path(), &["backup", "--quiet", "--stdin"]);
    let mut backup = backup.stdin(Stdio::piped()).spawn().unwrap();
    until("restic has its lock", || !lab.files(Kind::Lock).is_empty());
    let index = lab.files(Kind::Index);
    open.remove(&[saved.id]).unwrap();
    assert_eq!(
        (open.backups().unwrap(), lab.files(Kind::Index)),
        (vec![], index),
        "nothing is pruned"
    );
    backup.stdin.take().unwrap().write_all(b"text").unwrap();
    assert!(backup.wait().unwrap().success());
}

#[test]
fn an_exclusive_lock_stops_backups_but_no_restore() {
    let lab = Lab::new();
    let saved = lab.save(lab.open());
    plant(
        &lab,
        &Holder {
            hostname: "laptop".to_owned(),
            pid: 7,
            dunlin: None,
            ..Holder::me(true)
        },
    );
    let refused = lab.open().save(lab.data.path(), &settled()).unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("locked by process 7 on laptop"),
        "{refused}"
    );
    lab.restore(lab.open(), &saved).unwrap();
}

#[test]
fn only_abandoned_locks_are_deleted() {
    let lab = Lab::new();
    let (here, away) = (Holder::me(true).dunlin, Some("another host".to_owned()));
    let (alive, dead) = (std::process::id(), 1 << 30);
    for (dunlin, pid, exclusive, minutes, is_stale) in [
        (&here, dead, true, 0, true),
        (&here, alive, true, 0, false),
        (&away, dead, true, 1, false),
        (&away, dead, true, 3, true),
        (&away, dead, true, -3, false),
        (&away, dead, true, -600, true),
        (&away, dead, false, 3, false),
        (&away, dead, false, 11, true),
        (&None, dead, true, 29, false),
        (&None, dead, true, 31, true),
    ] {
        let time = Timestamp::now() - SignedDuration::from_mins(minutes);
        let holder = Holder {
            time,
            pid,
            dunlin: dunlin.clone(),
            ..Holder::me(exclusive)
        };
        plant(&lab, &holder);
        let is_taken = lab
            .open()
            .locks
            .exclusive(Duration::ZERO)
            .unwrap()
            .is_some();
        assert_eq!(
            (is_taken, lab.files(Kind::Lock).is_empty()),
            (is_stale, is_stale),
            "{holder:?}"
        );
        unlock(&lab);
    }
    lab.open().place.put(Kind::Lock, "".into()).unwrap();
    lab.save(lab.open());
}

#[test]
fn nothing_is_deleted_after_the_exclusive_lock_is_lost() {
    let lab = Lab::new();
    let open = lab.open();
    let _lock = open.locks.exclusive(Duration::ZERO).unwrap().unwrap();
    assert!(open.place.may_remove(Kind::Pack));
    until("deletions are refused", || {
        unlock(&lab);
        !open.place.may_remove(Kind::Pack)
    });
}

#[test]
fn a_backup_survives_a_prune_that_broke_its_lock() {
    let lab = Lab::new();
    let (kept, once) = (lab.kept.path().to_owned(), Once::new());
    let saved = lab.save(lab.through(move |asked| {
        if asked.starts_with("POST /snapshots") {
            once.call_once(|| {
                restic(&kept, &["version"]).inspect(|_| {
                    until("restic prunes", || {
                        let run = |words: &[&str]| {
                            restic_command(&kept, words)
                                .output()
                                .unwrap()
                                .status
                                .success()
                        };
                        run(&["unlock", "--remove-all"]) && run(&["prune"])
                    });
                });
            });
        }
        None
    }));
    lab.restore(lab.open(), &saved).unwrap();
    assert_eq!(lab.open().backups().unwrap(), [saved]);
}

#[test]
fn targets_that_store_no_locks_work() {
    let lab = Lab::new();
    let old_node = || lab.through(|asked| asked.contains("/locks/").then_some(404));
    let no_deletes = || lab.through(|asked| asked.starts_with("DELETE").then_some(403));
    fs::remove_dir(lab.kept.path().join("locks")).unwrap();
    let saved = [old_node(), no_deletes(), lab.append_only()].map(|to| lab.save(to));
    for from in [old_node(), no_deletes(), lab.append_only(), lab.read_only()] {
        assert_eq!(from.check(true), Ok(vec![]));
        lab.restore(from, &saved[0]).unwrap();
    }
    assert!(lab.files(Kind::Lock).is_empty());
    let index = lab.files(Kind::Index);
    old_node().remove(&saved.map(|saved| saved.id)).unwrap();
    assert_eq!(
        (lab.open().backups().unwrap(), lab.files(Kind::Index)),
        (vec![], index)
    );
}

/// Whether restic got its lock.
fn prune(kept: &Path) -> bool {
    let pruned = restic_command(kept, &["prune", "--max-unused", "0"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&pruned.stderr);
    assert!(pruned.status.success() || said.contains("lock"), "{said}");
    pruned.status.success()
}

fn dawdle() {
    thread::sleep(Duration::from_millis(u64::from(
        getrandom::u32().unwrap() % 500,
    )));
}

/// In each round, three nodes save and keep their last backup while restic tries to prune until it succeeds.
fn three_nodes_beside_restic(rounds: usize) {
    let mut lab = Lab::new();
    lab.network.patient = true;
    let (lab, kept) = (&lab, lab.kept.path());
    if restic(kept, &["version"]).is_none() {
        return;
    }
    let volumes = [(); 3].map(|()| tempdir().unwrap());
    // Content that comes back is at risk: a backup refers to it while a prune finds it unused.
    let recurring = [(); 7].map(|()| noise(2_000));
    let mut refusals = 0;
    for round in 0..rounds {
        let node = |number: usize| {
            let (volume, name) = (volumes[number].path(), format!("/volume/{number}"));
            fs::write(volume.join("new"), noise(2_000)).unwrap();
            fs::write(
                volume.join("recurring"),
                &recurring[(round + 2 * number) % 7],
            )
            .unwrap();
            dawdle();
            let saved = lab
                .open()
                .save(
                    volume,
                    &Subject {
                        name,
                        ..subject(None)
                    },
                )
                .unwrap();
            let all = lab.open().backups().unwrap().into_iter();
            let old = all.filter(|old| old.name == saved.name && *old != saved);
            lab.open()
                .remove(&old.map(|old| old.full_id).collect::<Vec<_>>())
                .unwrap();
            saved
        };
        let saved = thread::scope(|scope| {
            let nodes = [0, 1, 2].map(|number| scope.spawn(move || node(number)));
            until("restic prunes", || {
                dawdle();
                let is_pruned = prune(kept);
                refusals += usize::from(!is_pruned);
                is_pruned
            });
            nodes.map(|node| node.join().unwrap())
        });
        for (saved, volume) in saved.iter().zip(&volumes) {
            let to = tempdir().unwrap();
            lab.open()
                .restore(&saved.id, Path::new(""), to.path())
                .unwrap();
            for name in ["new", "recurring"] {
                let read = |folder: &TempDir| fs::read(folder.path().join(name)).unwrap();
                assert!(read(&to) == read(volume), "round {round}: {saved:?}");
            }
        }
        assert_eq!(lab.open().check(true), Ok(vec![]), "round {round}");
    }
    restic(kept, &["check", "--read-data"]);
    println!("{rounds} rounds; a lock refused restic {refusals} times");
}

#[test]
fn every_backup_restores_beside_restic_prune() {
    three_nodes_beside_restic(4);
}

mod long {
    /// Content returns to a node after seven rounds, so each node repeats each content three times.
    #[test]
    fn every_backup_restores_beside_restic_prune() {
        super::three_nodes_beside_restic(28);
    }
}
