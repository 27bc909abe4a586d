//! The data's node looks at a path before it reads or replaces it.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use super::*;

#[test]
fn a_restore_keeps_the_folder_and_the_files_of_the_project_and_waits_for_other_writers() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    disks.add_target(&one);
    let names = ["n1/shop/.env", "n1/shop/.git/HEAD", "n1/shop/rows/.env"];
    names.iter().for_each(|name| disks.write(name, "A=old"));
    disks
        .deploy(
            &one,
            "n1/shop",
            &format!("services: {{db: {{{IDLE}, volumes: ['.:/code']}}}}"),
        )
        .expect(0, &[]);
    run(&one, "backup run -n shop shop").expect(0, &[]);
    names.iter().for_each(|name| disks.write(name, "A=new"));
    let other = format!(
        "services: {{player: {{{}, volumes: ['DISKS/n1/shop/rows:/media']}}}}",
        IDLE.replace("1000", "999")
    );
    disks.deploy(&one, "media", &other).expect(0, &[]);
    let inode = || fs::metadata(disks.at("n1/shop")).unwrap().ino();
    let before = inode();
    run(&one, "stop shop").expect(0, &[]);
    run(&one, "backup restore shop").expect(6, &["dunlin stop media/player"]);
    run(&one, "stop media").expect(0, &[]);
    run(&one, "backup restore -n shop shop").expect(0, &[]);
    assert_eq!(
        names.map(|name| disks.read(name)),
        ["A=new", "A=new", "A=old"]
    );
    assert_eq!(inode(), before);
}

#[test]
fn another_disk_stops_starts_and_backups_until_it_is_accepted() {
    let Some(disks) = Disks::new() else { return };
    let (one, disk, link) = (
        Daemon::start("n1", &[]),
        TempDir::new_in("/dev/shm").unwrap(),
        disks.at("n1/shop/data"),
    );
    disks.add_target(&one);
    symlink(&disk, &link).unwrap();
    disks.write("n1/shop/data/table", "first");
    disks
        .deploy(
            &one,
            "n1/shop",
            &format!("services: {{db: {{{IDLE}, volumes: ['./data:/data']}}}}"),
        )
        .expect(0, &[]);
    run(&one, "backup run shop").expect(0, &[]);
    run(&one, "stop shop").expect(0, &[]);
    fs::remove_file(&link)
        .and_then(|()| fs::create_dir(&link))
        .unwrap();
    run(&one, "backup run shop").expect(6, &["is not mounted"]);
    run(&one, "start shop --detach").expect(0, &[]);
    until("the reason", || {
        run(&one, "ps").text.contains("is not mounted")
    });
    until("the incident", || {
        run(&one, "status")
            .text
            .contains("create --force shop/data")
    });
    // A new disk lacks the folder itself.
    run(&one, "stop shop").expect(0, &[]);
    fs::remove_dir(&link)
        .and_then(|()| symlink(disk.path().join("gone"), &link))
        .unwrap();
    run(&one, "volume create --force shop/data").expect(6, &["which is missing: create that"]);
    fs::remove_file(&link).unwrap();
    for step in [
        "volume create --force shop/data",
        "backup restore shop/data",
        "start shop",
    ] {
        run(&one, step).expect(0, &[]);
    }
    assert_eq!(disks.read("n1/shop/data/table"), "first");
}

#[test]
fn a_move_keeps_parents_private_and_what_copies_would_lack_is_named() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    disks.add_target(&one);
    fs::set_permissions(disks.at("n1/shop"), fs::Permissions::from_mode(0o750)).unwrap();
    disks.write("n1/shop/app.db", "SQLite format 3\0\x10\0\x02\x02");
    disks.deploy(&one, "n1/shop", &shop()).expect(0, &[]);
    run(&one, "backup run shop").expect(1, &["shop/app.db is not saved whole", "mount its folder"]);
    run(&one, "volume move shop --node n2").expect(6, &["mount its folder"]);
    until("the risk", || {
        run(&two, "status").text.contains("lack a part of its data")
    });
    disks.write("n1/shop/app.db", "without a log");
    run(&one, "volume move shop --node n2").expect(0, &[]);
    assert_eq!(
        fs::metadata(disks.at("n2/shop")).unwrap().mode() & 0o777,
        0o750
    );
}

#[test]
fn a_deploy_fails_at_once_while_the_folder_of_a_running_service_is_gone() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let file = format!("services: {{db: {{{IDLE}, volumes: ['./data:/data']}}}}");
    disks.write("n1/shop/data/table", "first");
    disks.deploy(&one, "n1/shop", &file).expect(0, &[]);
    fs::rename(disks.at("n1/shop/data"), disks.at("n1/away")).unwrap();
    disks
        .deploy(&one, "n1/shop", &file)
        .expect(1, &["cannot use the data of shop/data"]);
    fs::rename(disks.at("n1/away"), disks.at("n1/shop/data")).unwrap();
    disks.deploy(&one, "n1/shop", &file).expect(0, &[]);
}
