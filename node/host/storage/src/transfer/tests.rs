mod judge;
mod writers;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use dunlin_state::model::{NodeId, VolumeId};
use tempfile::TempDir;

use super::apply::apply;
use super::source::list;
use super::steps::{Sink as _, Step, StepWriter};
use super::*;
use crate::archive::pack;

fn archive(directory: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    pack(directory, &mut bytes).unwrap();
    bytes
}

struct Lab {
    from: TempDir,
    to: TempDir,
    source: Source,
}

impl Lab {
    fn new() -> Self {
        let (from, to) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let source = Source::new(from.path());
        let mut lab = Self { from, to, source };
        lab.learn();
        lab
    }

    fn at(&self, name: &str) -> PathBuf {
        self.from.path().join(name)
    }

    fn learn(&mut self) {
        let mut found = Vec::new();
        list(self.to.path(), None, &mut found).unwrap();
        self.source.learn(&*found).unwrap();
    }

    /// Updates the copy, compares it with the original, and returns the number of bytes sent.
    fn check(&mut self, what: &str) -> usize {
        let mut changes = Vec::new();
        self.source.send(true, &mut changes).unwrap();
        apply(&*changes, self.to.path()).unwrap();
        let same = archive(self.from.path()) == archive(self.to.path());
        assert!(same, "after {what}");
        changes.len()
    }
}

fn large() -> Vec<u8> {
    let numbers = (0..700_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[2]);
    numbers.collect()
}

#[test]
fn only_what_has_changed_travels() {
    let mut lab = Lab::new();
    fs::create_dir_all(lab.at("d/inner")).unwrap();
    fs::write(lab.at("d/large"), large()).unwrap();
    fs::write(lab.at("small"), "one").unwrap();
    symlink("small", lab.at("link")).unwrap();
    assert!(lab.check("the first time") > 700_000);
    assert!(lab.check("nothing") < 200);

    let file = File::options().write(true).open(lab.at("d/large")).unwrap();
    file.write_all_at(b"changed", 300_000).unwrap();
    let sent = lab.check("a change within a block");
    assert!((BLOCK..BLOCK + 1_000).contains(&sent), "{sent} bytes");

    lab.source.set_renames(true);
    fs::rename(lab.at("d/large"), lab.at("d/next")).unwrap();
    assert!(lab.check("another name") < 1_000);
    file.write_all_at(b"again", 300_000).unwrap();
    fs::rename(lab.at("d/next"), lab.at("d/large")).unwrap();
    assert!(lab.check("a name and a change") < BLOCK + 1_000);

    file.set_len(100_000).unwrap();
    lab.check("a shorter file");
    file.set_len(400_000).unwrap();
    lab.check("a longer one");
    fs::set_permissions(lab.at("small"), fs::Permissions::from_mode(0o640)).unwrap();
    assert!(lab.check("another mode") < 500);
    fs::write(lab.at("small"), "two").unwrap();
    lab.check("other content of the same size");
}

#[test]
fn entries_may_take_the_place_of_others() {
    let mut lab = Lab::new();
    fs::create_dir_all(lab.at("a/b/c")).unwrap();
    fs::write(lab.at("a/b/file"), "x").unwrap();
    fs::write(lab.at("f"), "y").unwrap();
    lab.check("the first time");
    fs::rename(lab.at("a/b"), lab.at("b")).unwrap();
    lab.check("a directory that moves");
    fs::remove_dir_all(lab.at("b")).unwrap();
    fs::write(lab.at("b"), "now a file").unwrap();
    fs::remove_file(lab.at("f")).unwrap();
    fs::create_dir(lab.at("f")).unwrap();
    fs::write(lab.at("f/in"), "z").unwrap();
    lab.check("a file and a directory that change places");
    fs::remove_dir_all(lab.at("f")).unwrap();
    symlink("/etc", lab.at("f")).unwrap();
    lab.check("a link");
    fs::remove_file(lab.at("f")).unwrap();
    fs::create_dir(lab.at("f")).unwrap();
    fs::write(lab.at("f/passwd"), "harmless").unwrap();
    lab.check("a directory in place of a link");
}

#[test]
fn holes_stay_holes_and_cost_nothing() {
    let mut lab = Lab::new();
    let file = File::create(lab.at("sparse")).unwrap();
    file.set_len(100 << 30).unwrap();
    file.write_all_at(b"middle", 50 << 30).unwrap();
    let mut changes = Vec::new();
    lab.source.send(true, &mut changes).unwrap();
    apply(&*changes, lab.to.path()).unwrap();
    let found = fs::metadata(lab.to.path().join("sparse")).unwrap();
    assert_eq!(found.len(), 100 << 30);
    assert!(found.blocks() * 512 < 1 << 20, "{} blocks", found.blocks());
    assert!(changes.len() < 2 * BLOCK, "{} bytes", changes.len());
    let copy = File::open(lab.to.path().join("sparse")).unwrap();
    let mut bytes = [0; 6];
    copy.read_exact_at(&mut bytes, 50 << 30).unwrap();
    assert_eq!(&bytes, b"middle");
}

/// A writer that fails after this many bytes.
struct Broken(usize);

impl io::Write for Broken {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.checked_sub(bytes.len()) {
            Some(left) => {
                self.0 = left;
                Ok(bytes.len())
            }
            None => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_broken_transfer_goes_on_where_it_was() {
    let mut lab = Lab::new();
    for name in ["a", "b"] {
        fs::write(lab.at(name), large()).unwrap();
    }
    let mut changes = Vec::new();
    lab.source.send(false, &mut changes).unwrap();
    let cut = &changes[..1_000_000];
    assert!(apply(cut, lab.to.path()).is_err());
    lab.source.forget();
    assert!(lab.source.send(true, &mut Vec::new()).is_err());
    lab.learn();
    assert!(lab.source.send(true, Broken(100)).is_err());
    assert!(lab.source.needs_list());
    lab.learn();
    let sent = lab.check("a break");
    assert!(sent < 600_000, "{sent} bytes");
}

#[test]
fn damaged_and_hostile_differences_are_refused() {
    let lab = Lab::new();
    let attributes = crate::archive::Attributes::of(&File::open(lab.from.path()).unwrap()).unwrap();
    let outside = TempDir::new().unwrap();
    symlink(outside.path(), lab.to.path().join("link")).unwrap();
    for name in [c"..", c".", c"", c"a/b", c"/etc"] {
        let mut bytes = Vec::new();
        let mut steps = StepWriter::new(&mut bytes);
        let step = Step::File {
            name: name.into(),
            is_new: true,
        };
        steps.take(step, &[]).unwrap();
        steps.finish().unwrap();
        let error = apply(&*bytes, lab.to.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{name:?}");
    }
    // A link in the way is replaced, and not followed.
    let mut bytes = Vec::new();
    let mut steps = StepWriter::new(&mut bytes);
    for step in [
        Step::Enter(c"link".into()),
        Step::File {
            name: c"file".into(),
            is_new: true,
        },
        Step::Close {
            size: 0,
            attributes: attributes.clone(),
        },
        Step::Leave(attributes.clone()),
        Step::Leave(attributes),
    ] {
        steps.take(step, &[]).unwrap();
    }
    steps.finish().unwrap();
    apply(&*bytes, lab.to.path()).unwrap();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    assert!(lab.to.path().join("link/file").is_file());
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    assert!(apply(&*bytes, lab.to.path()).is_err());
}

fn named(mark: &str, at: Option<u64>) -> CopyState {
    CopyState {
        mark: mark.to_owned(),
        at,
        generation: 1,
        from: NodeId::from_bytes([1; 32]),
        lineage: None,
        with: None,
        progress: None,
    }
}

fn changes(source: &mut Source) -> Vec<u8> {
    let mut changes = Vec::new();
    source.send(true, &mut changes).unwrap();
    changes
}

#[test]
fn a_whole_copy_stays_whole_until_all_differences_are_there() {
    let (root, from) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let copies = Copies::below(root.path());
    let volume: VolumeId = "shop/data@db.0".parse().unwrap();
    assert_eq!(copies.state(&volume), None);
    let mut found = Vec::new();
    copies
        .list(&volume, &named("a", None), None, &mut found)
        .unwrap();
    let mut source = Source::new(from.path());
    source.learn(&*found).unwrap();
    fs::write(from.path().join("file"), large()).unwrap();
    let first = changes(&mut source);
    let wrong = copies.update(&volume, "b", &named("c", Some(1)), &*first);
    assert!(matches!(wrong, Err(CopyError::Unknown)));
    copies
        .update(&volume, "a", &named("b", Some(1)), &*first)
        .unwrap();
    assert_eq!(copies.state(&volume), Some(named("b", Some(1))));
    let whole = archive(from.path());
    let data = root.path().join(".copies/shop/data@db.0/data");
    assert!(archive(&data) == whole);

    fs::write(from.path().join("file"), "short").unwrap();
    fs::write(from.path().join("other"), "new").unwrap();
    let second = changes(&mut source);
    let cut = &second[..second.len() - 1];
    let next = named("c", Some(2));
    assert!(copies.update(&volume, "b", &next, cut).is_err());
    assert_eq!(copies.state(&volume), Some(named("b", Some(1))));
    assert!(archive(&data) == whole);

    // Simulate a crash after all differences have arrived and some have been applied.
    let at = data.parent().unwrap();
    fs::write(at.join("changes"), &second).unwrap();
    fs::write(at.join("next"), serde_json::to_vec(&next).unwrap()).unwrap();
    fs::write(data.join("other"), "half").unwrap();
    assert_eq!(copies.all(), [(volume.clone(), next)]);
    let place = root.path().join("place");
    let put = |data: &Path| fs::rename(data, &place);
    copies.take(&volume, put).unwrap();
    copies.take(&volume, |_| unreachable!()).unwrap();
    copies.remove(&volume).unwrap();
    assert!(archive(&place) == archive(from.path()));
    assert_eq!(copies.all(), []);
}

fn wall() -> u64 {
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

#[test]
fn a_move_back_reads_only_what_has_changed_since_the_arrival() {
    let mut lab = Lab::new();
    for name in ["a", "b", "c"] {
        fs::create_dir(lab.at(name)).unwrap();
        for file in ["same", "other"] {
            let path = lab.at(name).join(file);
            fs::write(&path, name).unwrap();
            let file = File::open(path).unwrap();
            file.set_modified(std::time::SystemTime::UNIX_EPOCH)
                .unwrap();
        }
    }
    lab.check("the arrival");
    let arrived = wall() + 30;
    while wall() < arrived {
        std::thread::yield_now();
    }
    // Sizes and modification times show none of these changes.
    let rewrite = |path: PathBuf| {
        fs::write(&path, "x").unwrap();
        let file = File::open(path).unwrap();
        file.set_modified(std::time::SystemTime::UNIX_EPOCH)
            .unwrap();
    };
    rewrite(lab.at("c/other"));
    for (from, to) in [("a", "between"), ("b", "a"), ("between", "b")] {
        fs::rename(lab.at(from), lab.at(to)).unwrap();
    }
    lab.learn();
    lab.source.set_arrived(arrived);
    lab.check("changes that keep sizes and times");

    // A difference that only reading would find shows that the file is not read.
    rewrite(lab.to.path().join("c/same"));
    lab.learn();
    lab.source.set_arrived(arrived);
    let sent = lab.source.send(true, io::sink()).unwrap();
    let is_reliable = crate::times_are_reliable(lab.from.path()).unwrap();
    assert_eq!(sent.is_same, is_reliable);
}

#[test]
fn a_node_knows_whether_its_old_data_is_as_it_was_given() {
    for is_changed in [false, true] {
        let mut lab = Lab::new();
        fs::write(lab.at("rows"), "one").unwrap();
        lab.check("the move");
        let (root, volume) = (TempDir::new().unwrap(), "shop/data".parse().unwrap());
        let copies = Copies::below(root.path());
        copies.save_given(&volume, &lab.source).unwrap();
        assert_eq!(copies.all(), []);
        if is_changed {
            fs::write(lab.at("rows"), "two").unwrap();
        }
        let state = CopyState {
            mark: "first".to_owned(),
            at: None,
            generation: 2,
            from: NodeId::from_bytes([1; 32]),
            lineage: None,
            with: None,
            progress: None,
        };
        let list = |seed| copies.list(&volume, &state, seed, io::sink()).unwrap();
        assert_eq!(list(Some(lab.from.path())), !is_changed);
        assert!(!list(None), "an update may have changed the copy");
    }
}

#[test]
fn the_copies_of_a_set_change_together_or_not_at_all() {
    let (root, from) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let set: [VolumeId; 2] = ["shop/data", "shop/log"].map(|name| name.parse().unwrap());
    // Each step is that of a new daemon.
    let copies = || Copies::below(root.path());
    let send = |index: usize, at: u64| {
        fs::write(from.path().join("rows"), at.to_string()).unwrap();
        let (mut source, mut listed) = (Source::new(from.path()), Vec::new());
        copies()
            .list(&set[index], &named("base", None), None, &mut listed)
            .unwrap();
        source.learn(&*listed).unwrap();
        let next = CopyState {
            with: Some(set[1 - index].clone()),
            ..named("next", Some(at))
        };
        copies()
            .update(&set[index], "base", &next, &*changes(&mut source))
            .unwrap();
    };
    let times = || -> Vec<_> {
        copies()
            .all()
            .iter()
            .filter_map(|(_, state)| state.at)
            .collect()
    };
    let rows = || {
        set.each_ref().map(|volume| {
            fs::read_to_string(copies().claim(volume).unwrap().0.data().join("rows")).unwrap()
        })
    };
    for (index, at) in [(0, 1), (1, 1), (0, 2)] {
        send(index, at);
    }
    assert_eq!(times(), [1, 1]);
    send(1, 3);
    assert_eq!(rows(), ["1", "1"], "each pause has arrived only in part");
    send(0, 4);
    send(1, 4);
    assert_eq!(
        (times(), rows()),
        (vec![4, 4], ["4", "4"].map(str::to_owned))
    );
}

#[test]
fn pipes_and_privileged_attributes_travel() {
    let mut lab = Lab::new();
    rustix::fs::mkfifoat(rustix::fs::CWD, lab.at("pipe"), rustix::fs::Mode::RWXU).unwrap();
    fs::write(lab.at("shared"), "one").unwrap();
    let names = ["trusted.a", "security.NTACL"];
    // Only root may set them.
    let set = names.map(|name| {
        rustix::fs::setxattr(
            lab.at("shared"),
            name,
            b"v",
            rustix::fs::XattrFlags::empty(),
        )
        .is_ok()
    });
    let (pipe, shared) = (lab.to.path().join("pipe"), lab.to.path().join("shared"));
    let arrived = || {
        (
            pipe.exists(),
            names.map(|name| rustix::fs::getxattr(&shared, name, &mut [0; 1]).is_ok()),
        )
    };

    lab.check("the first time");
    assert_eq!(arrived(), (true, set));
    lab.learn();
    assert!(lab.source.send(true, io::sink()).unwrap().is_same);
    fs::remove_file(lab.at("pipe")).unwrap();
    fs::write(lab.at("pipe"), "now a file").unwrap();
    lab.check("a file in its place");
}

#[test]
fn a_receiver_that_cannot_store_a_privileged_attribute_fails() {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    let mut lab = Lab::new();
    fs::write(lab.at("shared"), "one").unwrap();
    let flags = rustix::fs::XattrFlags::empty();
    if rustix::fs::setxattr(lab.at("shared"), "security.NTACL", b"v", flags).is_err() {
        return println!("skipped: only root may set the attribute");
    }
    let mut changes = Vec::new();
    lab.source.send(true, &mut changes).unwrap();
    let to = lab.to.path().to_owned();
    // Capabilities belong to a thread.
    let receiver = std::thread::spawn(move || {
        let mut own = capabilities(None).unwrap();
        own.effective.remove(CapabilitySet::SYS_ADMIN);
        set_capabilities(None, own).unwrap();
        apply(&*changes, &to).map(drop)
    });
    let error = receiver.join().unwrap().unwrap_err().to_string();
    assert!(error.contains("attribute \"security.NTACL\""), "{error}");
}

#[test]
fn a_file_that_is_emptied_while_it_is_read_keeps_its_content_in_the_copy() {
    /// Empties the original once its block has been read, as a program that rewrites it does.
    struct Emptying(apply::Copy, PathBuf);

    impl steps::Sink for Emptying {
        fn take(&mut self, step: Step, data: &[u8]) -> io::Result<()> {
            if matches!(step, Step::Data { .. }) {
                fs::write(&self.1, "")?;
            }
            self.0.take(step, data)
        }
    }

    let mut lab = Lab::new();
    fs::write(lab.at("state"), "ready").unwrap();
    let copy = apply::Copy::open(lab.to.path(), false).unwrap();
    let mut sink = Emptying(copy, lab.at("state"));
    let round = crate::snapshot::Round::new(crate::snapshot::Writing::GoesOn, &[]);
    lab.source.scan(&round, &mut sink).unwrap();
    fs::write(lab.at("state"), "ready").unwrap();
    lab.check("the same content again");
}

#[test]
fn a_fork_is_like_its_source_until_one_of_them_goes_on() {
    let mut lab = Lab::new();
    fs::write(lab.at("rows"), "one").unwrap();
    lab.check("the first time");
    let mut fork = lab.source.fork();
    assert!(fork.is_like(&lab.source));
    fs::write(lab.at("rows"), "two").unwrap();
    let sent = lab.check("a change");
    assert!(!fork.is_like(&lab.source));
    assert_eq!(changes(&mut fork).len(), sent);
    assert!(fork.is_like(&lab.source));
    fork.set_renames(true);
    assert!(!fork.is_like(&lab.source));
}

#[test]
fn a_confirmed_time_holds_for_a_whole_set_until_its_content_changes() {
    let (root, from) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let set: [VolumeId; 2] = ["shop/data", "shop/log"].map(|name| name.parse().unwrap());
    let (copies, sender) = (Copies::below(root.path()), named("", None).from);
    let list = |volume, mark| {
        let (mut source, mut listed) = (Source::new(from.path()), Vec::new());
        copies
            .list(volume, &named(mark, None), None, &mut listed)
            .unwrap();
        source.learn(&*listed).unwrap();
        source
    };
    let refresh = |at| {
        for volume in &set {
            let steps = changes(&mut list(volume, "base"));
            copies
                .update(volume, "base", &named("next", Some(at)), &*steps)
                .unwrap();
        }
    };
    let times =
        |copies: &Copies| Vec::from_iter(copies.all().iter().filter_map(|(_, state)| state.at));
    let marks = set.clone().map(|volume| (volume, "next".to_owned()));
    refresh(1);
    assert!(
        copies
            .confirm(NodeId::from_bytes([2; 32]), &marks, 5)
            .is_err()
    );
    copies.confirm(sender, &marks, 5).unwrap();
    assert_eq!(times(&copies), [5, 5]);
    assert_eq!(copies.claim(&set[0]).unwrap().1.at, Some(5));
    assert_eq!(
        times(&Copies::below(root.path())),
        [1, 1],
        "after a restart"
    );

    list(&set[1], "other");
    assert!(matches!(
        copies.confirm(sender, &marks, 6),
        Err(CopyError::Unknown)
    ));
    assert_eq!(times(&copies), [5, 5]);
    refresh(7);
    assert_eq!(times(&copies), [7, 7]);
}
