//! An edit of a mounted file arrives from every checkout, or the command fails.

use std::process::Command;

use super::*;

fn file(mounts: &str) -> String {
    format!(
        "name: shop\nservices: {{db: {{{IDLE}, volumes: [{mounts}], deploy: {{update_config: {{monitor: 1ms}}}}}}}}"
    )
}

/// A version with a read-only folder that fails, and is rolled back automatically.
fn failing() -> String {
    file("./rows:/rows:ro")
        .replace("[sleep, '1000']", "['false']")
        .replace("monitor: 1ms", "monitor: 30s, failure_action: rollback")
}

fn track(disks: &Disks, folder: &str) {
    for words in [["init", "-q"], ["add", "."]] {
        assert!(
            Command::new("git")
                .args(words)
                .current_dir(disks.at(folder))
                .status()
                .expect("git runs")
                .success()
        );
    }
}

#[test]
fn the_home_outlives_a_rename_and_a_down_and_changes_only_with_consent() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows"));
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    run(&one, "down shop").expect(0, &[]);
    disks.write("n1/second/rows/table", "test data");
    let renamed = text.replace("db:", "store:");
    disks
        .deploy(&one, "n1/second", &renamed)
        .expect(0, &["store keeps its files in", "n1/shop/rows"]);
    assert_eq!(disks.read("n1/shop/rows/table"), "first");
    let moved = format!("{renamed}\nx-dunlin: {{home: DISKS/n1/second}}");
    disks
        .deploy(&one, "n1/second", &moved)
        .expect(6, &["stays behind", "other-data"]);
    run(
        &one,
        &format!(
            "deploy --accept other-data {}",
            disks.at("n1/second/compose.yaml").display()
        ),
    )
    .expect(0, &[]);
    disks
        .deploy(&one, "n1/shop", &renamed)
        .expect(0, &["keeps its files in", "n1/second/rows"]);
}

#[test]
fn a_read_only_folder_travels_and_returns_with_a_rollback_on_another_host() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let two = disks.start_apart("n2", &["--join", &one.ticket()]);
    until("a cluster of two", || one.sees(2) && two.sees(2));
    let text = file("./rows:/rows:ro");
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    disks.deploy(&one, "empty", &text).expect(0, &[]);
    disks.write("n1/shop/rows/certificate", "of the host");
    disks.write("laptop/rows/table", "second");
    disks.deploy(&one, "laptop", &text).expect(0, &[]);
    assert_eq!(disks.read("n1/shop/rows/table"), "second");

    run(&one, "volume move shop/rows --node n2").expect(0, &[]);
    run(&one, "project rollback shop").expect(0, &[]);
    assert_eq!(disks.read("n2/shop/rows/table"), "first");
    assert_eq!(disks.read("n2/shop/rows/certificate"), "of the host");

    disks.write("n1/shop/rows/table", "third");
    run(&one, "restart shop").expect(6, &["rows/table was edited on n1", "dunlin deploy"]);
    until("the incident", || {
        run(&two, "status").text.contains("has left that host")
    });
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    assert_eq!(disks.read("n2/shop/rows/table"), "third");
    run(&one, "restart shop").expect(0, &[]);

    disks.write("n2/shop/rows/table", "hotfix");
    disks.write("laptop/rows/table", "fourth");
    disks
        .deploy(&one, "laptop", &text)
        .expect(6, &["would replace table", "other-data"]);
    assert_eq!(disks.read("n2/shop/rows/table"), "hotfix");
}

#[test]
fn a_rollback_is_refused_if_the_node_lacks_the_earlier_files() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows:ro"));
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    disks.write("laptop/rows/table", "second");
    disks.deploy(&one, "laptop", &text).expect(0, &[]);
    // A folder that was recovered from a backup has no records.
    fs::remove_dir_all(one.directory.join("volumes/.paths")).expect("the records");
    for words in ["rollback shop/db", "project rollback shop"] {
        run(&one, words).expect(6, &["would keep its present files", "dunlin deploy"]);
    }
    run(&one, "rollback shop/db --accept other-data").expect(0, &["would keep its present files"]);
    assert_eq!(disks.read("n1/shop/rows/table"), "second");
}

#[test]
fn files_that_an_automatic_rollback_cannot_take_back_are_an_incident() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    // Like a deploy of 0.4.0, this one records no version of the folder.
    disks
        .deploy(&one, "n1/shop", &file("./rows:/rows"))
        .expect(0, &[]);
    disks.write("laptop/rows/table", "first");
    disks.write("laptop/rows/rule", "broken");
    disks
        .deploy(&one, "laptop", &failing())
        .expect(1, &["rolled back"]);
    assert_eq!(disks.read("n1/shop/rows/rule"), "broken");
    let is_reported = || {
        run(&one, "status")
            .text
            .contains("n1 has another version of shop/rows")
    };
    until("the incident", is_reported);

    fs::remove_file(disks.at("laptop/rows/rule")).expect("the file");
    disks
        .deploy(&one, "laptop", &file("./rows:/rows:ro"))
        .expect(0, &[]);
    assert!(!disks.at("n1/shop/rows/rule").exists());
    until("the end of the incident", || !is_reported());
}

#[test]
fn a_new_file_in_the_home_is_named_if_an_automatic_rollback_leaves_it() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    disks
        .deploy(&one, "n1/shop", &file("./rows:/rows:ro"))
        .expect(0, &[]);
    disks.write("n1/shop/rows/rule", "broken");
    disks
        .deploy(&one, "n1/shop", &failing())
        .expect(1, &["rolled back"]);
    let is_reported = || {
        run(&one, "status")
            .text
            .contains("rows/rule on n1 is not rolled back")
    };
    until("the incident", is_reported);
    fs::remove_file(disks.at("n1/shop/rows/rule")).expect("the file");
    until("the end of the incident", || !is_reported());
}

#[test]
fn a_node_without_rights_plans_an_edit_and_names_its_role() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows:ro"));
    let two = disks.start_apart("n2", &["--join", &one.ticket_for("node")]);
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    until("the service is known", || {
        run(&two, "ps").text.contains("ready")
    });
    // More than a stream buffers, so that the refusal arrives during the write.
    disks.write("laptop/rows/table", &"second".repeat(300_000));
    disks
        .deploy(&two, "laptop", &text)
        .expect(7, &["may not change services"]);
    run(
        &two,
        &format!("plan {}", disks.at("laptop/compose.yaml").display()),
    )
    .expect(0, &[]);
}

#[test]
fn hints_for_a_writable_folder_replace_no_other_data() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows"));
    disks.write("n1/shop/rows/theme", "of a colleague");
    track(&disks, "n1/shop");
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    disks.write("laptop/rows/table", "first");
    track(&disks, "laptop");
    disks
        .deploy(&one, "laptop", &text)
        .expect(6, &["the deletion of", "git pull"]);

    run(&one, "down shop").expect(0, &[]);
    disks.write("laptop/rows/theme", "edited");
    track(&disks, "laptop");
    let steps = [
        "`dunlin deploy --accept unsent-edit`, then run `dunlin cp",
        "shop/db:/rows/theme",
    ];
    let said = disks.deploy(&one, "laptop", &text).expect(6, &steps).text;
    assert!(!said.contains("import"), "{said}");
}

#[test]
fn after_a_change_of_the_home_a_restore_takes_the_folder_in_use() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows"));
    disks.add_target(&one);
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    run(&one, "backup run shop").expect(0, &[]);
    let listed = run(&one, "volume ls").text;
    let old = listed
        .split_whitespace()
        .find(|word| word.contains("host-folder."))
        .expect("a volume");
    disks.write("n1/new/rows/table", "second");
    let moved = format!("{text}\nx-dunlin: {{home: DISKS/n1/new}}");
    disks
        .deploy(&one, "n1/new", &moved)
        .expect(6, &["other-data"]);
    let accepting = format!(
        "deploy --accept other-data {}",
        disks.at("n1/new/compose.yaml").display()
    );
    run(&one, &accepting).expect(0, &[]);
    run(&one, &format!("volume rm --now {old}")).expect(0, &[]);
    run(&one, "stop shop").expect(0, &[]);
    run(&one, "backup restore shop/rows").expect(5, &["no", "backup"]);

    run(&one, "backup run shop").expect(0, &[]);
    disks.write("n1/new/rows/table", "third");
    run(&one, "backup restore shop/rows").expect(0, &[]);
    assert_eq!(disks.read("n1/new/rows/table"), "second");
    run(&one, &format!("backup restore {old}")).expect(0, &["warning: no service mounts"]);
}

#[test]
fn a_tracked_edit_in_a_writable_folder_stops_the_deploy_until_it_is_copied() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./rows:/rows"));
    disks.write("laptop/rows/table", "first");
    track(&disks, "n1/shop");
    track(&disks, "laptop");
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
    disks.write("n1/shop/rows/table", "of the program");
    disks.write("laptop/rows/test.db", "test data");
    disks.deploy(&one, "laptop", &text).expect(0, &[]);
    disks.write("laptop/rows/table", "edited");
    disks
        .deploy(&one, "laptop", &text)
        .expect(6, &["':ro'", "shop/db:/rows/table", "unsent-edit"]);
    disks.write("n1/shop/rows/table", "edited");
    disks
        .deploy(&one, "laptop", &text)
        .expect(0, &["dunlin restart --no-pull shop/db"]);
    assert!(!disks.at("n1/shop/rows/test.db").exists());

    disks.write("laptop/rows/table", "left out");
    let accepting = format!(
        "deploy --accept unsent-edit {}",
        disks.at("laptop/compose.yaml").display()
    );
    run(&one, &accepting).expect(0, &["would not reach"]);
}

#[test]
fn new_writable_mounts_begin_with_their_tracked_files() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let text = file("./conf:/conf, ./app.ini:/app.ini") + "\nx-dunlin: {home: DISKS/n1/site}";
    let names = ["conf/rules/first", "app.ini"];
    names
        .iter()
        .for_each(|name| disks.write(&format!("laptop/{name}"), "tracked"));
    track(&disks, "laptop");
    disks.write("laptop/conf/test.db", "test data");
    for _ in 0..2 {
        disks.deploy(&one, "laptop", &text).expect(0, &[]);
    }
    assert_eq!(
        names.map(|name| disks.read(&format!("n1/site/{name}"))),
        ["tracked"; 2]
    );
    assert!(!disks.at("n1/site/conf/test.db").exists());
}

#[test]
fn a_new_folder_does_not_hide_a_volume_of_its_name() {
    let Some(disks) = Disks::new() else { return };
    let (one, text) = (Daemon::start("n1", &[]), file("./data:/data"));
    run(&one, "volume create shop/data").expect(0, &[]);
    disks
        .deploy(&one, "n1/shop", &text)
        .expect(6, &["no service uses the data in shop/data", "volume rm"]);
    run(&one, "volume rm shop/data").expect(0, &[]);
    disks.deploy(&one, "n1/shop", &text).expect(0, &[]);
}

#[test]
fn the_name_of_a_folder_in_use_does_not_lead_to_a_former_volume() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    disks
        .deploy(&one, "n1/shop", &file("./data:/data"))
        .expect(0, &[]);
    run(&one, "volume create shop/shop_data").expect(0, &[]);
    run(&one, "volume inspect shop/data").expect(6, &["several volumes", "'shop/shop_data'"]);
    run(&one, "volume rm shop/shop_data").expect(0, &[]);
    run(&one, "volume inspect shop/data").expect(0, &[]);
}

#[test]
fn earlier_contents_of_a_large_file_give_way() {
    let Some(disks) = Disks::new() else { return };
    let one = Daemon::start("n1", &[]);
    let text = "services: {web: {image: 'localhost:1/web', volumes: ['./map:/map:ro'], deploy: {replicas: 0}}}";
    for version in 0..9 {
        disks.write("n1/shop/map", &version.to_string().repeat(400_000));
        disks.deploy(&one, "n1/shop", text).expect(0, &[]);
    }
    disks.write("n1/shop/map", "edited");
    run(&one, "restart shop").expect(6, &["map was edited", "dunlin deploy"]);
}
