use super::*;
use crate::{CheckoutPath, HostVolume, NodeId, SentFolder};
use Tracking::{Ignored, Tracked, Untracked};

#[derive(Default)]
struct Folder {
    files: BTreeMap<String, String>,
    aside: Vec<String>,
    ledger: DeliveryLedger,
}

fn offer(checkout: CheckoutPath, version: &str, is_live: bool) -> PathOffer {
    let node = NodeId::from_bytes([1; 32]);
    PathOffer {
        node,
        whole: HostVolume::new("/srv/shop/conf", false, node),
        checkout,
        is_live,
        services: ["web".to_owned()].into(),
        version: Some(version.to_owned()),
    }
}

impl Folder {
    fn reader(&self) -> impl Fn(&str) -> Option<FileState> + use<> {
        let files = self.files.clone();
        move |name| Some(FileState::of_regular(files.get(name)?.as_bytes(), 0o644))
    }

    fn write(&mut self, name: &str, text: &str) {
        self.files.insert(name.to_owned(), text.to_owned());
    }

    fn texts(&self) -> Vec<&str> {
        self.files.values().map(String::as_str).collect()
    }

    fn deploy(
        &mut self,
        version: &str,
        is_live: bool,
        files: &[(&str, &str, Tracking)],
    ) -> PathComparison {
        let mut folder = SentFolder::default();
        for (name, text, git) in files {
            folder.add(
                name.to_string(),
                text.as_bytes().to_vec(),
                (0o644, 0, 0),
                *git,
            );
            if is_live {
                self.write(name, text);
            }
        }
        let offer = offer(
            CheckoutPath {
                folder: Some(folder),
                ..CheckoutPath::default()
            },
            version,
            is_live,
        );
        let found = self.ledger.compare(&offer, &self.reader());
        self.ledger.record(offer, &self.reader());
        self.start("web", version);
        found
    }

    fn start(&mut self, service: &str, version: &str) {
        for change in self.ledger.start(service, version, &self.reader()) {
            self.aside
                .extend(self.files.remove(&change.name).filter(|_| change.keeps_old));
            if let Some(new) = change.new {
                let text = String::from_utf8(self.ledger.content(&new).unwrap().to_vec()).unwrap();
                self.write(&change.name, &text);
            }
        }
    }
}

#[test]
fn a_rollback_undoes_edits_additions_and_deletions() {
    let mut folder = Folder::default();
    folder.deploy("1", false, &[("a", "a1", Tracked), ("b", "b1", Untracked)]);
    folder.start("job", "1");
    folder.deploy("2", false, &[("a", "a2", Tracked), ("c", "c2", Untracked)]);
    assert_eq!(folder.texts(), ["a2", "c2"]);
    folder.start("web", "1");
    folder.start("job", "2");
    assert_eq!(folder.texts(), ["a1", "b1"]);
    assert!(folder.aside.is_empty());
}

#[test]
fn a_certificate_that_the_host_renews_outlives_deploys_and_rollbacks() {
    for (git, is_live) in [
        (Untracked, true),
        (Untracked, false),
        (Ignored, true),
        (Ignored, false),
    ] {
        let mut folder = Folder::default();
        folder.deploy("1", is_live, &[("cert", "old", git)]);
        folder.write("cert", "renewed");
        assert_eq!(
            folder.deploy("2", false, &[("cert", "old", git)]).staying,
            ["cert"]
        );
        folder.deploy("3", true, &[("cert", "renewed", git)]);
        folder.start("web", "1");
        folder.deploy("4", false, &[("cert", "old", git)]);
        folder.deploy("5", false, &[("other", "new", git)]);
        assert_eq!(folder.texts(), ["renewed", "new"], "{git:?} {is_live}");
    }
}

#[test]
fn the_work_of_a_person_is_kept_aside() {
    let mut folder = Folder::default();
    folder.deploy("1", true, &[("a", "committed", Tracked)]);
    folder.deploy("2", true, &[("a", "uncommitted", Tracked)]);
    folder.start("web", "1");
    folder.write("a", "hotfix");
    assert_eq!(
        folder
            .deploy("3", false, &[("a", "new", Tracked)])
            .conflicts,
        ["a"]
    );
    assert_eq!(folder.aside, ["uncommitted", "hotfix"]);
}

#[test]
fn a_restart_changes_no_file_and_old_versions_give_way() {
    let mut folder = Folder::default();
    for version in (0..20).map(|number| number.to_string()) {
        folder.deploy(&version, false, &[("a", &version, Tracked)]);
    }
    folder.write("a", "18");
    folder.start("web", "19");
    assert_eq!(folder.texts(), ["18"]);
    assert_eq!(folder.ledger.contents.len(), MAX_VERSIONS);
}

#[test]
fn only_an_edit_of_the_checkout_counts_as_unsent() {
    let tracked = |text: &str, index: &str, is_binary| {
        let file = TrackedFile {
            content: ContentId::of(text.as_bytes()),
            blob: index.to_owned(),
            is_modified: text != index,
            is_binary,
        };
        offer(
            CheckoutPath {
                tracked: Some([("a".to_owned(), file)].into()),
                ..CheckoutPath::default()
            },
            "",
            false,
        )
    };
    let mut folder = Folder::default();
    folder.ledger.record(
        tracked("written by the program", "committed", false),
        &|_| None,
    );
    folder.write("a", "on the node");
    for (text, index, is_binary, expected) in [
        ("committed", "committed", false, 0),
        ("test rows", "committed", true, 0),
        ("on the node", "on the node", false, 0),
        ("edited", "committed", false, 1),
        ("edited", "edited", true, 1),
    ] {
        let found = folder
            .ledger
            .compare(&tracked(text, index, is_binary), &folder.reader());
        assert_eq!(found.unsent.len(), expected, "{text}");
    }
}

#[test]
fn a_rollback_is_foreseen_with_the_files_that_stay() {
    let mut folder = Folder::default();
    folder.deploy("1", true, &[("a", "a1", Untracked), ("b", "b1", Tracked)]);
    folder.deploy("2", true, &[("a", "a2", Untracked), ("b", "b2", Tracked)]);
    folder.deploy("3", false, &[("a", "a2", Untracked), ("b", "b3", Tracked)]);
    let leaves =
        |names: &[&str]| FolderRollback::Leaves(names.iter().map(ToString::to_string).collect());
    for (present, earlier, expected) in [
        ("3", Some("2"), leaves(&[])),
        ("3", Some("1"), leaves(&["a"])),
        ("3", Some("lost"), FolderRollback::Impossible),
        ("1", None, leaves(&[])),
        ("3", None, FolderRollback::Impossible),
    ] {
        let found = folder
            .ledger
            .foresee_rollback(present, earlier, &folder.reader());
        assert_eq!(found, expected, "{present} to {earlier:?}");
    }
}
