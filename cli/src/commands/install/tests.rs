use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use super::*;

fn installed(ticket: Option<&Way>) -> (tempfile::TempDir, Vec<PathBuf>) {
    let root = tempfile::tempdir().unwrap();
    let own = root.path().join("built");
    fs::write(&own, "#!/bin/sh\n").unwrap();
    let files = install(root.path(), ticket, &own).unwrap();
    // Again, as an upgrade.
    assert_eq!(install(root.path(), ticket, &own).unwrap(), files);
    (root, files)
}

fn invitation() -> Way {
    Way::Ticket(dunlin_trust::Ticket {
        cluster: dunlin_trust::ClusterId([7; 16]),
        secret: [8; 16],
        addresses: vec![([10, 0, 0, 1], 7400).into()],
        labels: Default::default(),
    })
}

#[test]
fn everything_is_in_its_place_and_nothing_besides() {
    let (root, files) = installed(None);
    for file in &files {
        assert!(file.exists(), "{}", file.display());
    }
    let mode = |path: &str| {
        let found = fs::metadata(root.path().join(path));
        found.unwrap().permissions().mode() & 0o777
    };
    assert_eq!(mode(PROGRAM), 0o755);
    assert_eq!(mode(UNIT_FILE), 0o644);
    assert!(!root.path().join(ENVIRONMENT).exists());
    let beside = fs::read_dir(root.path().join("usr/local/bin")).unwrap();
    assert_eq!(
        beside.count(),
        1,
        "what was written beside its place is gone"
    );
}

#[test]
fn a_ticket_is_for_root_alone() {
    let (root, files) = installed(Some(&invitation()));
    let environment = root.path().join(ENVIRONMENT);
    assert!(files.contains(&environment));
    let text = fs::read_to_string(&environment).unwrap();
    assert_eq!(text, format!("DUNLIN_TICKET={}\n", invitation()));
    let mode = fs::metadata(environment).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn a_ticket_replaces_only_the_earlier_ticket() {
    let (root, _) = installed(Some(&invitation()));
    let environment = root.path().join(ENVIRONMENT);
    fs::write(
        &environment,
        b"# caf\xe9\r\n DUNLIN_TICKET=old\nDUNLIN_NO_UPGRADES=1",
    )
    .unwrap();
    install(
        root.path(),
        Some(&Way::Consent("auto".to_owned())),
        &root.path().join("built"),
    )
    .unwrap();
    assert_eq!(
        fs::read(environment).unwrap(),
        b"DUNLIN_TICKET=auto\n# caf\xe9\r\nDUNLIN_NO_UPGRADES=1"
    );
}

#[test]
fn the_unit_starts_what_is_installed_and_leaves_replicas_alone() {
    for line in [
        "ExecStart=/usr/local/bin/dunlin up $DUNLIN_FLAGS",
        "EnvironmentFile=-/etc/dunlin/environment",
        "KillMode=process",
        "Delegate=yes",
    ] {
        assert!(UNIT.lines().any(|l| l == line), "{line}");
    }
}

/// Checks the unit with `systemd-analyze`, where that is installed.
#[test]
fn systemd_understands_the_unit() {
    let (root, _files) = installed(None);
    let program = root.path().join(PROGRAM).display().to_string();
    let unit = root.path().join("dunlin.service");
    fs::write(&unit, UNIT.replace("/usr/local/bin/dunlin", &program)).unwrap();
    let verified = Command::new("systemd-analyze")
        .arg("verify")
        .arg(&unit)
        .output();
    let Ok(verified) = verified else {
        return eprintln!("skipped: needs systemd-analyze");
    };
    let said = String::from_utf8_lossy(&verified.stderr).into_owned();
    let complaints: Vec<&str> = said
        .lines()
        .filter(|l| l.contains("dunlin.service"))
        .collect();
    assert!(complaints.is_empty(), "{complaints:?}");
}

#[test]
fn what_cannot_be_written_is_named() {
    let root = tempfile::tempdir().unwrap();
    let own = root.path().join("built");
    fs::write(&own, "").unwrap();
    // A file where a folder must be; root may write everywhere else.
    fs::write(root.path().join("usr"), "").unwrap();
    let error = install(root.path(), None, &own).unwrap_err().to_string();
    assert!(
        error.contains("usr/local/bin") && error.contains("--root"),
        "{error}"
    );
}

/// The file may be gone or changed when the host boots, so the ticket itself is stored.
#[test]
fn a_file_stands_for_the_ticket_that_it_holds() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("ticket");
    fs::write(&file, format!("{}\n", invitation())).unwrap();
    assert_eq!(
        Way::read(&file.display().to_string()).unwrap(),
        invitation()
    );
    assert_eq!(Way::read(&invitation().to_string()).unwrap(), invitation());
    let missing = Way::read("/nowhere/ticket").unwrap_err();
    assert_eq!(missing.exit(), Exit::Usage);
    assert!(missing.to_string().contains("/nowhere/ticket"), "{missing}");
    assert!(Way::read("dunlin2-nonsense").is_err());
}

#[test]
fn a_package_is_not_hidden_by_another_copy() {
    let root = tempfile::tempdir().unwrap();
    let unit = root.path().join(PACKAGED);
    fs::create_dir_all(unit.parent().unwrap()).unwrap();
    fs::write(&unit, UNIT).unwrap();
    let error = install(root.path(), None, &unit).unwrap_err();
    assert_eq!(error.exit(), Exit::Refused);
    assert!(!root.path().join(PROGRAM).exists());
}
