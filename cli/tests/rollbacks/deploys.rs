//! A rollback goes back by one deploy, and leaves the passwords to the user.

use super::*;

fn deploy_both(shop: &Shop, first: &str, version: &str) {
    let services = json!({first: service(version), "worker": service(version)});
    shop.deploy(&services, "").expect(0, &[]);
}

#[test]
fn each_rollback_undoes_one_deploy_with_its_orphans() {
    let shop = Shop::new();
    deploy_both(&shop, "web", "1");
    deploy_both(&shop, "web", "2");
    let services = json!({"new": service("3"), "web": service("3")});
    shop.deploy(&services, "--remove-orphans").expect(0, &[]);
    let said = ["shop/new is removed", "shop/worker comes back"];
    shop.run("rollback shop").expect(0, &said);
    until("the removal", || shop.services() == "web worker");
    assert_eq!(shop.versions(&["web", "worker"]), "2 2");
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!(shop.services(), "web worker");
    assert_eq!(shop.versions(&["web", "worker"]), "1 1");
}

#[test]
fn a_deploy_that_brings_a_removed_service_back_is_undone_before_the_removal() {
    for version in ["1", "2"] {
        let shop = Shop::new();
        deploy_both(&shop, "web", "1");
        shop.run("rm shop/web").expect(0, &[]);
        deploy_both(&shop, "web", version);
        shop.run("rollback shop")
            .expect(0, &["shop/web is removed"]);
        until("the removal", || shop.services() == "worker");
        shop.run("rollback shop")
            .expect(0, &["shop/web comes back"]);
        assert_eq!(shop.versions(&["web", "worker"]), "1 1");
    }
}

#[test]
fn the_same_files_from_another_checkout_are_no_deploy_of_their_own() {
    let mut shop = Shop::new();
    for version in ["1", "2", "2"] {
        shop.folder = tempfile::tempdir().expect("a folder");
        deploy_both(&shop, "web", version);
    }
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!(shop.versions(&["web", "worker"]), "1 1");
}

#[test]
fn a_name_that_a_project_shares_with_a_service_means_the_service() {
    let shop = Shop::new();
    deploy_both(&shop, "shop", "1");
    deploy_both(&shop, "shop", "2");
    shop.run("rollback shop")
        .expect(0, &["`dunlin project rollback shop`"]);
    assert_eq!(shop.versions(&["shop", "worker"]), "1 2");
    shop.run("project rollback shop").expect(0, &[]);
    assert_eq!(shop.versions(&["shop", "worker"]), "1 1");
    for line in ["rm shop/shop", "down shop"] {
        shop.run(line).expect(0, &[]);
        shop.run("rollback shop").expect(0, &[]);
        assert_eq!(shop.services(), "shop worker");
    }
}

#[test]
fn after_a_failed_deploy_no_rollback_goes_too_far_or_forward() {
    let shop = Shop::new();
    let deploy = |web: Value, db: &str, cache: &str| {
        let mut with_data = database("data");
        with_data["environment"]["VERSION"] = json!(db);
        shop.deploy(
            &json!({"web": web, "db": with_data, "cache": service(cache)}),
            "",
        )
    };
    deploy(service("1"), "1", "1").expect(0, &[]);
    deploy(service("2"), "2", "2").expect(0, &[]);
    let mut crashing = service("3");
    crashing["command"] = json!(["false"]);
    deploy(crashing, "3", "2").expect(1, &[]);
    for line in ["rollback web", "rollback cache", "rollout undo web"] {
        shop.run(line).expect(0, &["is rolled back already"]);
    }
    assert_eq!(shop.versions(&["web", "db", "cache"]), "2 3 2");
    shop.run("rollback shop").expect(0, &[]);
    assert_eq!(shop.versions(&["web", "db", "cache"]), "2 2 2");
    shop.run("rollback web").expect(0, &[]);
    assert_eq!(shop.versions(&["web"]), "2");
}

/// The second deploy has brought a new version of `web`, and a new password.
fn rotated() -> Shop {
    let shop = Shop::new();
    let mut db = database("data");
    db["environment"]["POSTGRES_PASSWORD"] = json!("${SECRET}");
    let mut web = service("${TAG}");
    web["environment"]["DATABASE_URL"] = json!("postgres://app:${SECRET}@db/v${TAG}");
    for variables in ["SECRET=first\nTAG=1\n", "SECRET=second\nTAG=2\n"] {
        shop.write(".env", variables);
        shop.deploy(&json!({"db": db, "web": web}), "--accept changed-password")
            .expect(0, &[]);
        shop.fill("data", "rows");
    }
    shop
}

#[test]
fn a_service_goes_back_with_the_present_password_on_request() {
    let shop = rotated();
    let said = [
        "DATABASE_URL",
        "--keep-passwords",
        "--accept changed-password",
    ];
    let refused = shop.run("rollback shop/web").expect(6, &said).text;
    assert!(!refused.contains("first") && !refused.contains("second"));
    let url = || shop.variable("web", "DATABASE_URL");
    assert_eq!(url(), "postgres://app:second@db/v2");
    shop.run("rollback shop/web --keep-passwords")
        .expect(0, &[]);
    assert_eq!(url(), "postgres://app:second@db/v1");

    shop.run("rollback shop --accept changed-password")
        .expect(0, &[]);
    assert_eq!(url(), "postgres://app:first@db/v1");
    assert_eq!(shop.variable("db", "POSTGRES_PASSWORD"), "first");
}

#[test]
fn a_project_keeps_the_present_password_in_its_stored_files_too() {
    let shop = rotated();
    for line in ["rollback shop", "project rollback shop"] {
        shop.run(line)
            .expect(6, &["DATABASE_URL, POSTGRES_PASSWORD"]);
    }
    let history = || {
        let listed = shop.run("diff shop/db --list").expect(0, &["REVISION"]);
        listed.text.lines().count()
    };
    let revisions = history();
    shop.run("rollback shop --keep-passwords").expect(0, &[]);
    let url = shop.variable("web", "DATABASE_URL");
    assert_eq!(url, "postgres://app:second@db/v1");
    assert_eq!(shop.variable("db", "POSTGRES_PASSWORD"), "second");
    assert_eq!(history(), revisions, "the database has restarted");

    let export = shop.folder.path().join("export");
    shop.run(&format!("project export shop {}", export.display()))
        .expect(0, &[]);
    let variables = fs::read_to_string(export.join(".env")).expect("the env file");
    assert_eq!(variables.trim(), "SECRET=second\nTAG=1");
}

#[test]
fn a_secret_with_a_password_is_kept_too() {
    let shop = Shop::new();
    for (version, password) in [("1", "first\n"), ("2", "second\n")] {
        let mut web = service(version);
        web["secrets"] = json!(["db_password"]);
        let secrets = json!({"db_password": {"file": shop.write("password", password)}});
        shop.deploy_file(&json!({"services": {"web": web}, "secrets": secrets}), "")
            .expect(0, &[]);
    }
    let content = || {
        let said = shop.run("secret ls --json").expect(0, &[]).text;
        let all: Vec<Value> = serde_json::from_str(&said).expect("a list");
        let is_it = |one: &Value| one["name"].to_string().contains("password");
        all.into_iter().find(is_it).expect("the secret")["content"].clone()
    };
    let present = content();
    assert!(present.is_string());
    shop.run("rollback shop").expect(6, &["db_password"]);
    shop.run("rollback shop --keep-passwords").expect(0, &[]);
    assert_eq!(shop.versions(&["web"]), "1");
    assert_eq!(content(), present);
}

#[test]
fn a_rollback_that_needs_consent_says_so_on_every_front() {
    let shop = Shop::new();
    for volume in ["data", "data2"] {
        shop.deploy(&json!({"db": database(volume)}), "--accept other-data")
            .expect(0, &[]);
        shop.fill(volume, volume);
    }
    shop.run("rollback shop")
        .expect(6, &["--accept other-data"]);
    let question = shop.press("do=rollback");
    let accept = field(&question, "accept");
    shop.press(&format!("do=rollback&accept={accept}"));
    let detail = shop.run("inspect shop/db").expect(0, &["shop_data"]).text;
    assert!(!detail.contains("data2"), "{detail}");
}
