use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::time::SystemTime;

use tempfile::TempDir;

use super::*;

struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(TempDir::new().unwrap());
        fs::create_dir_all(host.at("copy/data")).unwrap();
        fs::write(host.at("copy/data/rows"), "new").unwrap();
        host
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn folder(&self, name: &str) -> io::Result<Folder> {
        Folder::resolve(self.at(name).to_str().unwrap(), &self.at("lib/dunlin"))
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.at(name)).unwrap()
    }
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: io::Result<T>, why: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(why), "{error}");
}

#[test]
fn only_data_of_services_can_move() {
    let host = Host::new();
    refused(host.folder("lib"), "data directory");
    refused(host.folder("lib/dunlin/volumes"), "data directory");
    fs::create_dir(host.at(".ssh")).unwrap();
    symlink(host.at(".ssh"), host.at("link")).unwrap();
    refused(host.folder("link/keys"), "belongs to the system");
    refused(host.folder("absent").unwrap().check_source(), "is missing");
    let _socket = UnixListener::bind(host.at("socket")).unwrap();
    refused(
        host.folder("socket").unwrap().check_source(),
        "not a folder",
    );
    for data in ["copy/data", "copy/data/rows"] {
        host.folder(data).unwrap().check_source().unwrap();
    }
}

#[test]
fn a_copy_never_replaces_files_of_the_host() {
    let host = Host::new();
    let folder = host.folder("place").unwrap();
    folder.check_free(None).unwrap();
    fs::create_dir(host.at("place")).unwrap();
    folder.check_free(None).unwrap();
    fs::write(host.at("place/own"), "own").unwrap();
    refused(folder.check_free(None), "is not empty");
    refused(folder.check_free(Some(5)), "was changed");
    assert!(folder.put(&host.at("copy"), None).is_err());
    assert_eq!(host.read("place/own"), "own");
    fs::remove_file(host.at("place/own")).unwrap();
    // The second time stands for a retry after a crash.
    for _ in 0..2 {
        assert_eq!(folder.put(&host.at("copy"), None).unwrap(), None);
        assert_eq!(host.read("place/rows"), "new");
    }
}

#[test]
fn files_that_moved_away_are_kept_when_they_return() {
    let host = Host::new();
    fs::create_dir(host.at("place")).unwrap();
    fs::write(host.at("place/rows"), "old").unwrap();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let (folder, given) = (host.folder("place").unwrap(), u64::try_from(now).ok());
    folder.check_free(given).unwrap();
    let aside = folder.put(&host.at("copy"), given).unwrap().unwrap();
    assert_eq!(fs::read_to_string(aside.join("rows")).unwrap(), "old");
    assert_eq!(host.read("place/rows"), "new");
}

#[test]
fn a_link_is_not_put_in_place() {
    let host = Host::new();
    fs::create_dir(host.at("other")).unwrap();
    symlink(host.at("copy"), host.at("other/data")).unwrap();
    let folder = host.folder("place").unwrap();
    refused(folder.put(&host.at("other"), None), "one file or folder");
    assert!(about(folder.path()).unwrap().is_none());
}
