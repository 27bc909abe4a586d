//! Plain names, full names, and names that several projects have.

use super::*;

/// A daemon with services of these names, and with a secret and a volume in each of their namespaces.
fn known(services: &'static [&'static str]) -> FakeDaemon {
    answering(services, || Answer::json(&ChangeResponse { changed: true }))
}

/// Like [`known`], with one answer to all other requests.
fn answering(services: &'static [&'static str], answer: fn() -> Answer) -> FakeDaemon {
    fake(move |line| {
        if !looks_up(line) {
            return answer();
        }
        let keys = services.iter().map(|name| {
            serde_json::json!({
                "service": name, "mode": "replicated", "running": true, "wanted": 1, "ready": 1,
                "image": "nginx", "command": [], "runtime": "auto", "ports": [], "revision": "r",
            })
        });
        let namespaces = services.iter().filter_map(|name| name.split('/').next());
        let items = namespaces.map(|namespace| {
            let (name, content) = (format!("{namespace}/pw"), "0".repeat(32));
            serde_json::json!({ "name": name, "version": 1, "content": content, "updated": 1 })
        });
        let lists = serde_json::json!({
            "services": keys.collect::<Vec<_>>(), "items": items.collect::<Vec<_>>(), "volumes": [],
        });
        Answer::json(&lists)
    })
}

async fn first_line(daemon: &FakeDaemon, words: &[&str]) -> String {
    let ran = dunlin(daemon, words).await;
    assert_eq!(ran.exit, Exit::Ok, "{words:?}: {}", ran.err);
    asked(daemon).pop().unwrap().line
}

#[tokio::test]
async fn plain_names_are_looked_up_in_all_namespaces() {
    let daemon = known(&["blog/web", "shop/api", "shop/web"]);
    let line = first_line(&daemon, &["stop", "--detach", "api"]).await;
    assert_eq!(line, "POST /v1/services/shop/api/stop");
    let line = first_line(&daemon, &["stop", "--detach", "blog/web"]).await;
    assert_eq!(line, "POST /v1/services/blog/web/stop");
    let line = first_line(&daemon, &["-n", "blog", "stop", "--detach", "web"]).await;
    assert_eq!(line, "POST /v1/services/blog/web/stop");
    // An unknown name is sent anyway, so that the daemon can suggest similar ones.
    let line = first_line(&daemon, &["stop", "--detach", "other"]).await;
    assert_eq!(line, "POST /v1/services/default/other/stop");
    let line = first_line(&daemon, &["stop", "--detach", "my_app/web"]).await;
    assert!(line.starts_with("POST /v1/services/my-app-"), "{line}");
}

#[tokio::test]
async fn names_of_swarm_and_of_files_are_understood() {
    let daemon = known(&["blog/web", "shop/api", "shop/web", "shop/work-queue"]);
    for (name, path) in [
        ("shop_web", "shop/web"),
        ("shop_work_queue", "shop/work-queue"),
        ("work_queue", "shop/work-queue"),
        ("shop_other", "shop/other"),
    ] {
        let line = first_line(&daemon, &["stop", "--detach", name]).await;
        assert_eq!(line, format!("POST /v1/services/{path}/stop"));
    }
}

#[tokio::test]
async fn the_name_of_a_project_stands_for_its_services() {
    let stopped = async |services: &'static [&'static str], name: &str| {
        let daemon = known(services);
        let ran = dunlin(&daemon, &["stop", "--detach", name]).await;
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
        let lines = asked(&daemon).into_iter().map(|asked| asked.line);
        (lines.collect::<Vec<_>>(), ran.out)
    };
    let (lines, said) = stopped(&["blog/web", "shop/api", "shop/web"], "shop").await;
    let both = ["api", "web"].map(|name| format!("POST /v1/services/shop/{name}/stop"));
    assert_eq!(lines, both);
    assert_eq!(said, "shop/api\nshop/web\n");
    let (lines, _) = stopped(&["shop/db", "shop/shop"], "shop").await;
    assert_eq!(lines, ["POST /v1/services/shop/shop/stop"]);
}

#[tokio::test]
async fn a_name_of_several_projects_is_refused_before_anything_changes() {
    let daemon = known(&["blog/web", "shop/api", "shop/web"]);
    for words in [
        &["stop", "api", "web"][..],
        &["scale", "api=1", "web=2"],
        &["rm", "web"],
    ] {
        let ran = dunlin(&daemon, words).await;
        assert_eq!(ran.exit, Exit::Refused, "{words:?}");
        assert!(ran.err.contains("'blog/web', 'shop/web'"), "{}", ran.err);
    }
    let ran = dunlin(&daemon, &["secret", "rm", "pw"]).await;
    assert!(
        ran.err.contains("several secrets are named 'pw'"),
        "{}",
        ran.err
    );
    assert_eq!(asked(&daemon), []);
}

#[tokio::test]
async fn slips_are_answered_with_the_names_that_are_near() {
    let daemon = answering(&["blog/web", "shop/api", "shop/web", "shop/db"], missing);
    for (words, name, meant) in [
        (&["logs", "ap"][..], "ap", "'shop/api'?"),
        (&["explain", "wbe"], "wbe", "'blog/web' or 'shop/web'?"),
        (&["inspect", "shop/wbe"], "shop/wbe", "'shop/web'?"),
        (&["scale", "shpo/web=2"], "shpo/web", "'shop/web'?"),
        (&["-n", "blog", "restart", "wob"], "wob", "'blog/web'?"),
        (&["stop", "blog/db"], "blog/db", "'shop/db'?"),
    ] {
        let ran = dunlin(&daemon, words).await;
        assert_eq!(ran.exit, Exit::NotFound, "{words:?}");
        let said = format!("dunlin: no service is named '{name}'\n  hint: did you mean {meant}\n");
        assert_eq!(ran.err, said);
    }
    // If one of several names is unknown, none of them is acted on.
    let daemon = answering(&["shop/api", "shop/web"], missing);
    let ran = dunlin(&daemon, &["rm", "api", "wbe"]).await;
    assert!(ran.err.contains("did you mean 'shop/web'?"), "{}", ran.err);
    assert_eq!(asked(&daemon), []);
}

#[tokio::test]
async fn volumes_are_called_as_in_their_file() {
    let daemon = fake(|line| {
        let names = ["shop/shop_db", "shop/media", "blog/blog_db"];
        let volumes = names.map(
            |name| serde_json::json!({ "volume": name, "copies": [], "standbys": [], "used_by": [] }),
        );
        match line.split('?').next() == Some("GET /v1/volumes") {
            true => Answer::json(&serde_json::json!({ "volumes": volumes })),
            false => Answer::json(&ChangeResponse { changed: true }),
        }
    });
    for (name, path) in [
        ("shop/db", "shop/shop_db"),
        ("shop/shop_db", "shop/shop_db"),
        ("shop_db", "shop/shop_db"),
        ("media", "shop/media"),
        ("shop/other", "shop/other"),
    ] {
        let _answer = dunlin(&daemon, &["volume", "inspect", name]).await;
        let line = asked(&daemon).pop().unwrap().line;
        assert_eq!(line, format!("GET /v1/volumes/{path}"));
    }
    let said = dunlin(&daemon, &["volume", "inspect", "db"]).await.err;
    assert!(said.contains("'shop/shop_db', 'blog/blog_db'"), "{said}");
}

#[tokio::test]
async fn data_of_a_project_that_is_on_the_node_does_not_move() {
    let daemon = fake(|line| {
        let copy = |node_name: &str, counts| VolumeCopy {
            moved: false,
            own: false,
            node: node(node_name, 1).id,
            node_name: node_name.to_owned(),
            reachable: true,
            counts,
            used: true,
            generation: 0,
            since: NOW,
            backed_up: None,
            impediment: None,
        };
        let volumes = ["shop/shop_db", "shop/shop_media"].map(|name| Volume {
            name: None,
            basis: None,
            is_written: false,
            is_watched: false,
            volume: name.parse().unwrap(),
            used_by: vec!["shop/web".parse().unwrap()],
            copies: vec![copy("n1", true), copy("n2", false)],
            standbys: Vec::new(),
            aside: Vec::new(),
            protection: None,
        });
        match line.split('?').next() {
            Some("GET /v1/volumes") => Answer::json(&serde_json::json!({ "volumes": volumes })),
            Some("GET /v1/coverage") => Answer::json(&Coverage {
                volumes: volumes.map(|one| one.volume).into(),
                ..Default::default()
            }),
            Some("GET /v1/snapshot") => Answer::json(&Snapshot::default()),
            _ => missing(),
        }
    });
    let ran = dunlin(&daemon, &["volume", "move", "shop", "--node", "n1"]).await;
    assert_eq!(
        (ran.exit, &*ran.out),
        (Exit::Ok, "all data of shop is on n1\n")
    );
    assert_eq!(asked(&daemon), []);
}
