//! A rollback restores the record of one removal.

use super::*;

/// The database has been on the volume `data2` for a while, and is on `data` again.
fn with_unmounted_volume() -> Shop {
    let shop = Shop::new();
    for volume in ["data", "data2", "data"] {
        shop.deploy(&json!({"db": database(volume)}), "--accept other-data")
            .expect(0, &[]);
        shop.fill(volume, volume);
    }
    shop
}

#[test]
fn the_panel_brings_back_a_volume_that_no_service_mounted() {
    let shop = with_unmounted_volume();
    shop.press("do=remove&volumes=on");
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["", ""]);
    shop.press("do=undo");
    assert_eq!(shop.services(), "db");
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["data", "data2"]);
}

#[test]
fn the_panel_does_not_bring_back_a_dropped_service() {
    let shop = Shop::new();
    shop.deploy(&json!({"db": service("1"), "old": service("1")}), "")
        .expect(0, &[]);
    shop.deploy(&json!({"db": service("1")}), "--remove-orphans")
        .expect(0, &[]);
    shop.press("do=remove");
    assert_eq!(shop.services(), "");
    shop.press("do=undo");
    assert_eq!(shop.services(), "db");

    // The deploy that dropped it is the operation before.
    shop.run("rollback shop")
        .expect(0, &["Undoing the deploy of shop", "shop/old comes back"]);
    assert_eq!(shop.services(), "db old");
}

#[test]
fn one_rollback_undoes_down_and_a_later_removal_of_the_volumes() {
    let shop = with_unmounted_volume();
    shop.run("down shop").expect(0, &[]);
    shop.run("down shop -v -y").expect(0, &["shop_data2"]);
    let said = ["shop/db comes back", "shop/shop_data2 gets back its data"];
    shop.run("rollback shop --dry-run").expect(0, &said);
    assert_eq!([shop.services(), shop.rows("data")], ["", ""]);
    shop.run("rollback shop").expect(0, &said);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["data", "data2"]);
}

#[test]
fn a_volume_that_was_removed_earlier_is_an_operation_of_its_own() {
    let shop = with_unmounted_volume();
    shop.run("volume rm shop/shop_data2").expect(0, &[]);
    shop.run("down shop -v -y").expect(0, &[]);
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["data", ""]);
    shop.run("rollback shop")
        .expect(0, &["Undoing the removal"]);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["data", "data2"]);
}

#[test]
fn each_rollback_undoes_one_command() {
    let shop = Shop::new();
    let all = json!({"a": service("1"), "b": service("1"), "c": service("1"), "d": service("1")});
    shop.deploy(&all, "").expect(0, &[]);
    for line in ["rm shop/a", "rm shop/b shop/c", "down shop"] {
        shop.run(line).expect(0, &[]);
    }
    for services in ["d", "b c d", "a b c d"] {
        shop.run("rollback shop").expect(0, &[]);
        assert_eq!(shop.services(), services);
    }
    shop.run("rollback shop").expect(6, &["no earlier version"]);
}

#[test]
fn a_service_that_returns_after_its_job_does_not_wait_for_ever() {
    let shop = Shop::new();
    let job = json!({"command": ["true"], "x-dunlin": {"runtime": "process", "job": {}}});
    let mut web = service("1");
    web["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
    shop.deploy(&json!({"web": web, "migrate": job}), "")
        .expect(0, &[]);
    shop.run("rm shop/web").expect(0, &[]);
    shop.run("down shop").expect(0, &[]);
    shop.run("rollback shop").expect(0, &["does not run again"]);
    shop.run("rollback shop").expect(0, &["runs again"]);
    assert_eq!(shop.versions(&["web"]), "1");
}

#[test]
fn a_secret_that_no_service_mounts_returns_with_its_removal() {
    let shop = Shop::new();
    let mut web = service("1");
    web["secrets"] = json!(["key"]);
    let secrets = json!({"key": {"file": shop.write("key", "k")}});
    shop.deploy_file(&json!({"services": {"web": web}, "secrets": secrets}), "")
        .expect(0, &[]);
    shop.deploy(&json!({"web": service("2")}), "")
        .expect(0, &[]);
    let listed = || shop.run("secret ls -q").expect(0, &["key"]).text;
    let before = listed();
    shop.run("down shop").expect(0, &[]);
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!(listed(), before);
}

#[test]
fn the_requests_of_one_docker_command_are_one_removal() {
    let shop = Shop::new();
    let all = json!({"a": service("1"), "b": service("1"), "c": service("1")});
    shop.deploy(&all, "").expect(0, &[]);
    let url = |name| format!("http://docker/v1.41/services/shop_{name}");
    shop.curl("docker.sock", &["-X", "DELETE", &url("a")]);
    shop.curl("docker.sock", &["-X", "DELETE", &url("b"), &url("c")]);
    assert_eq!(shop.services(), "");
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!(shop.services(), "b c");
}

#[test]
fn another_node_waits_for_the_host_with_the_data() {
    let mut shop = with_unmounted_volume();
    let other = shop.other_node();
    shop.run("down shop -v -y").expect(0, &[]);
    until("the news of the removal", || {
        let history = run(&other, "volume history shop/shop_data2").text;
        history.contains("removed") && run(&other, "project ls").text.contains("removed")
    });
    shop.node.end();
    until("the loss of n1", || {
        run(&other, "nodes").text.contains("down")
    });
    let refused = run(&other, "rollback shop");
    assert_ne!(refused.code, Some(0), "{}", refused.text);
    assert!(refused.text.contains("does not answer"), "{}", refused.text);
    assert_eq!(run(&other, "ls -q").text, "");

    shop.node.restart(|_| {}, &[]);
    until("its return", || other.sees(2));
    run(&other, "rollback shop").expect(0, &[]);
    assert_eq!([shop.rows("data"), shop.rows("data2")], ["data", "data2"]);
}
