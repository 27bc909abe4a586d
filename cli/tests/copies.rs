//! Files copied between this host and replicas of the process runtime.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use crate::daemon::{Daemon, base, until};

const COMPOSE: &str = "
services:
  web:
    command: [sleep, '1000']
    x-dunlin: {runtime: process}
  two:
    command: [sleep, '1000']
    deploy: {replicas: 2}
    x-dunlin: {runtime: process}
";

fn write(path: &Path, content: &[u8], mode: u32) {
    fs::write(path, content).expect("it is written");
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it has a mode");
}

#[test]
fn files_are_copied_as_docker_does() {
    let daemon = Daemon::start("n1", &[]);
    daemon.deploy(COMPOSE, &["--timeout", "60s"]).expect(0, &[]);
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let at = |name: &str| folder.join(name).display().to_string();
    let there = |name: &str| format!("web:{}", at(name));
    let copy = |from: &str, to: &str| daemon.ask(&["cp", from, to]);
    // Larger than all buffers along the way.
    let large: Vec<u8> = (0..3_000_000_u32).map(|n| (n / 7) as u8).collect();
    fs::create_dir_all(folder.join("site/below")).expect("it is made");
    write(&folder.join("site/page"), &large, 0o640);
    write(&folder.join("site/below/run"), b"run", 0o755);
    std::os::unix::fs::symlink("page", folder.join("site/link")).expect("it is made");

    copy(&at("site"), &there("new")).expect(0, &[]);
    let is_whole = |name: &str| {
        let new = folder.join(name);
        assert!(
            fs::read(new.join("page")).is_ok_and(|page| page == large),
            "{name}"
        );
        let mode = |file: &str| fs::metadata(new.join(file)).map(|m| m.permissions().mode());
        assert_eq!(mode("page").ok(), Some(0o100_640), "{name}");
        assert_eq!(mode("below/run").ok(), Some(0o100_755), "{name}");
        assert_eq!(fs::read_link(new.join("link")).ok(), Some("page".into()));
    };
    is_whole("new");
    copy(&there("site"), &at("new")).expect(0, &[]);
    is_whole("new/site");
    copy(&there("site/."), &at("content")).expect(0, &[]);
    is_whole("content");
    copy(&there("site/"), &format!("two.1:{}", at("content"))).expect(0, &[]);
    is_whole("content/site");
    copy(&there("site/below/run"), &at("content/page")).expect(0, &[]);
    assert_eq!(
        fs::read(folder.join("content/page")).ok(),
        Some(b"run".into())
    );
    passes_archives_on(&daemon, &there("site"), &there("streamed"));
    is_whole("streamed/site");

    copy(&there("none"), &at("x")).expect(5, &["there is no web:", "/none"]);
    copy(&at("none"), &there("x")).expect(5, &["there is no", "/none"]);
    copy(&at("site"), &there("none/x")).expect(6, &["there is no directory", "/none", "mkdir -p"]);
    copy(&at("site"), &there("site/page")).expect(6, &["the place of a file"]);
    copy("two:/etc/hostname", &at("x")).expect(6, &["2 replicas", "two.0:"]);
    copy("nobody:/etc/hostname", &at("x")).expect(5, &["nobody"]);
    copy(&at("site"), &at("x")).expect(2, &["SERVICE:/PATH"]);
    assert!(!folder.join("x").exists());
    until("word of it", || {
        let events = daemon.ask(&["events"]).text;
        events.contains("runs 'cp - /") && events.contains("/site -' in default/web.0")
    });
}

fn passes_archives_on(daemon: &Daemon, from: &str, to: &str) {
    let folder = to.trim_start_matches("web:");
    fs::create_dir(folder).expect("it is made");
    let host = daemon.host();
    let words = ["-H", &host, "cp"];
    let archive = base(&[&words[..], &[from, "-"]].concat()).output();
    let archive = archive.expect("it runs");
    assert!(archive.status.success(), "{archive:?}");
    let mut command = base(&[&words[..], &["-", to]].concat());
    let mut child = command.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(&archive.stdout).expect("it is taken");
    drop(stdin);
    assert!(child.wait().expect("it ends").success());
}

/// Writes a counter into two files, which sort before and after a large file that takes time to read.
const IN_STEP: &str = "
services:
  db:
    command:
    - sh
    - -c
    - |
      cd $$DUNLIN_VOLUME_P_DATA; mkdir d; head -c 60000000 /dev/urandom > d/m; echo $$$$ > pid; n=100000000
      while :; do n=$$((n+1)); printf $$n 1<>d/a; printf $$n 1<>d/z; done
    volumes: ['data:/data']
    x-dunlin: {runtime: process}
volumes: {data: {}}
";

/// Whether the two counters in an archive agree; they may differ by the one write in progress.
fn is_of_one_moment(archive: &Path) -> bool {
    let file = fs::File::open(archive).expect("the archive");
    // The entries are in name order.
    let mut numbers = Vec::new();
    let mut archive = tar::Archive::new(file);
    for entry in archive.entries().expect("an archive") {
        let mut entry = entry.expect("a whole one");
        let path = entry.path().expect("a name").into_owned();
        if path.ends_with("d/a") || path.ends_with("d/z") {
            let mut text = String::new();
            entry.read_to_string(&mut text).expect("a number");
            numbers.push(text.parse::<u64>().expect("a number"));
        }
    }
    matches!(numbers[..], [a, z] if a == z || a == z + 1)
}

#[test]
fn copies_of_what_is_written_to_are_of_one_moment() {
    let mut daemon = Daemon::start("n1", &[]);
    daemon.deploy(IN_STEP, &["--timeout", "60s"]).expect(0, &[]);
    let volume = daemon.directory.join("volumes/default/p_data");
    until("its first numbers", || volume.join("d/z").exists());
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("copy.tar");
    let path = file.display().to_string();
    let export = ["volume", "export", "p_data", "-o", &path];
    for _ in 0..5 {
        daemon.ask(&export).expect(0, &["were paused for"]);
        assert!(is_of_one_moment(&file));
    }
    let there = format!("db:{}/d", volume.display());
    let copied = folder.path().join("d");
    let said = daemon.ask(&["cp", &there, &folder.path().display().to_string()]);
    said.expect(0, &["were paused for"]);
    let number = |name: &str| fs::read_to_string(copied.join(name)).expect("a number");
    let [a, z] = ["a", "z"].map(|name| number(name).parse::<u64>().expect("a number"));
    assert!(a == z || a == z + 1, "{a} {z}");
    goes_on_when_its_daemon_is_killed(&mut daemon, &export);
}

fn goes_on_when_its_daemon_is_killed(daemon: &mut Daemon, export: &[&str]) {
    let volume = daemon.directory.join("volumes/default/p_data");
    let pid = fs::read_to_string(volume.join("pid")).expect("its number");
    let is_frozen = || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
        stat.expect("it lives").contains(") T ")
    };
    let host = daemon.host();
    let begin = || {
        let mut export = base(&[&["-H", &host], export].concat());
        export.stderr(Stdio::null()).spawn().expect("it starts")
    };
    let mut exporting = begin();
    // A pause is short, and a busy machine may miss one.
    until("the pause", || {
        if is_frozen() {
            return true;
        }
        if exporting.try_wait().expect("its state").is_some() {
            exporting = begin();
        }
        false
    });
    daemon.end();
    assert!(!exporting.wait().expect("it ends").success());
    until("the end of the pause", || !is_frozen());
    let number = || fs::read(volume.join("d/z")).expect("a number");
    let before = number();
    until("the next numbers", || number() != before);
    daemon.restart(|_| {}, &[]);
    until("the same replica", || {
        daemon.ask(&["ps", "db"]).text.contains("ready")
    });
    let left = fs::read_dir(daemon.directory.join("volumes/.scratch"));
    assert_eq!(
        left.map_or(0, Iterator::count),
        0,
        "no part of a copy is left"
    );
}
