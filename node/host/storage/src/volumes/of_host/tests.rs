use dunlin_state::model::{CopyKind, KeptData, Lineage};
use tempfile::TempDir;

use super::*;
use crate::archive::record_kept;

struct Host {
    root: VolumeRoot,
    volume: VolumeId,
    path: String,
    _disks: [TempDir; 2],
}

impl Host {
    /// `disk` has the data directory, and may be another file system than that of the folder or file.
    fn new(is_file: bool, disk: &Path) -> Self {
        let disks = [TempDir::new_in(disk).unwrap(), TempDir::new().unwrap()];
        let path = disks[1].path().join("app/data").display().to_string();
        let name = HostVolume::name_of(&path, is_file);
        Self {
            root: VolumeRoot::below(disks[0].path()),
            volume: VolumeId::new("shop", &name, None).unwrap(),
            path,
            _disks: disks,
        }
    }

    fn file_in(&self, data: impl AsRef<Path>) -> PathBuf {
        match self.volume.kind() == VolumeKind::File {
            true => data.as_ref().to_owned(),
            false => data.as_ref().join("rows"),
        }
    }

    fn write(file: &Path, text: &str) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn read(&self, data: impl AsRef<Path>) -> String {
        fs::read_to_string(self.file_in(data)).unwrap()
    }

    /// Does what a restore does before it publishes. Returns the place of the earlier data.
    fn restore(&self, at: u64, text: &str) -> PathBuf {
        let kept = self.keep(at);
        Self::write(&self.root.place(&self.volume).join("rows"), text);
        kept
    }

    fn keep(&self, at: u64) -> PathBuf {
        let kept = KeptData {
            volume: self.volume.clone(),
            generation: 1,
            at,
            kind: CopyKind::Replaced,
            lineage: Lineage::default(),
            deleted: false,
        };
        record_kept(self.root.root(), &kept).unwrap();
        let path = kept_path(self.root.root(), &kept);
        fs::rename(self.root.place(&self.volume), &path).unwrap();
        path
    }

    fn layout(&self) -> HostLayout {
        HostLayout {
            path: self.path.clone(),
            ..HostLayout::default()
        }
    }

    fn open(&self, has_data: bool) -> Result<(), PathError> {
        self.root
            .open_at_path(&self.volume, &self.layout(), has_data)
    }
}

fn hosts() -> Vec<Host> {
    let disks = [std::env::temp_dir(), "/dev/shm".into()];
    let all = disks
        .iter()
        .flat_map(|disk| [false, true].map(|is_file| Host::new(is_file, disk)));
    all.collect()
}

#[test]
fn a_restore_keeps_the_files_of_the_host_aside_and_a_rollback_brings_them_back() {
    for host in hosts() {
        Host::write(&host.file_in(&host.path), "own");
        host.open(false).unwrap();
        let kept = host.restore(1, "restored");
        let aside = host
            .root
            .publish(&host.volume, &host.layout(), "restore-")
            .unwrap()
            .unwrap();
        assert!(aside.display().to_string().contains("data.before-restore-"));
        let all = [host.read(&host.path), host.read(&aside), host.read(&kept)];
        assert_eq!(all, ["restored", "own", "own"]);

        let undone = host.keep(2);
        fs::rename(kept, host.root.place(&host.volume)).unwrap();
        host.open(true).unwrap();
        assert_eq!(
            [host.read(&host.path), host.read(undone)],
            ["own", "restored"]
        );
        assert_eq!(host.read(host.root.path(&host.volume)), "own");
    }
}

#[test]
fn a_crash_after_the_data_has_left_its_place_is_finished_by_the_next_start() {
    for host in hosts() {
        // Release 0.4.0 wrote this note.
        let next = host
            .root
            .root()
            .join(format!(".publishing/{}", host.volume));
        host.root.link(&next, Path::new(&host.path)).unwrap();
        Host::write(&host.file_in(&host.path), "moved");
        host.open(true).unwrap();
        assert_eq!(host.read(host.root.path(&host.volume)), "moved");
        assert!(!next.is_symlink());
    }
}

#[test]
fn missing_data_never_becomes_an_empty_folder() {
    for host in hosts() {
        assert!(host.open(true).is_err());
        assert_eq!(
            host.open(false).is_err(),
            host.volume.kind() == VolumeKind::File
        );
        assert_eq!(
            Path::new(&host.path).exists(),
            host.volume.kind() != VolumeKind::File
        );
    }
}

#[test]
fn a_seed_never_replaces_a_file_of_the_host() {
    for (own, expected) in [(None, "seed"), (Some("own"), "own")] {
        let host = Host::new(true, &std::env::temp_dir());
        own.inspect(|text| Host::write(Path::new(&host.path), text));
        Host::write(
            &host.root.place(&host.volume).join(HostVolume::SEED),
            "seed",
        );
        host.open(true).unwrap();
        assert_eq!(host.read(&host.path), expected);
    }
}

#[test]
fn a_link_in_the_data_of_a_file_is_refused() {
    let host = Host::new(true, &std::env::temp_dir());
    let place = host.root.place(&host.volume);
    fs::create_dir_all(&place).unwrap();
    symlink("/etc/shadow", place.join("rows")).unwrap();
    assert!(host.open(true).is_err());
    assert!(!Path::new(&host.path).is_symlink());
}
