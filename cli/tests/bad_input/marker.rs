//! Puts a marker into each kind of secret, uses the features that handle secrets or copy state, and searches all that
//! parties without a right to them can read or decrypt.

use std::fs;
use std::path::Path;

use dunlin_api::client::Client;
use dunlin_api::{ItemQuery, op};
use dunlin_state::model::{ItemKey, ItemKind};

use super::limits::request;
use super::rights::person;
use super::secrets::{clean, scan};
use crate::daemon::{Daemon, address, until};

const MARKER: &str = "marked-secret-5d1c";

const COMPOSE: &str = "
name: shop
x-here: &here {placement: {constraints: [node.hostname == n1]}}
services:
  db:
    command: [sh, -c, 'cat $$DUNLIN_SECRETS_DIR/* | wc -c; exec sleep 1000']
    healthcheck: {test: 'test -s $$DUNLIN_SECRETS_DIR/file', interval: 1s}
    secrets: [file, variable, logs.token]
    volumes: ['data:/data']
    deploy: *here
    x-dunlin: {runtime: process}
  report:
    command: [sh, -c, 'wc -c $$DUNLIN_SECRETS_DIR/file']
    secrets: [file]
    deploy: *here
    x-dunlin: {runtime: process, job: {}}
  web:
    image: localhost/web:1
    volumes: ['./tls.key:/tls.key:ro']
    deploy: {replicas: 0}
volumes: {data: {}}
secrets:
  file: {file: a.txt}
  variable: {environment: PW}
  logs.token: {external: true}
";

fn use_features(admin: &Daemon, folder: &Path) {
    for (name, text) in [
        ("compose.yaml", COMPOSE.to_owned()),
        ("next.yaml", COMPOSE.replace("sleep 1000", "sleep 2000")),
        ("a.txt", format!("{MARKER} in a file")),
        ("tls.key", format!("{MARKER} in a mounted file")),
        (".env", format!("PW={MARKER}-in-a-variable")),
    ] {
        fs::write(folder.join(name), text).expect("it is written");
    }
    // No program listens there.
    let outside = format!("http://{}:9/", address());
    for line in [
        "-n shop secret create logs.token @/a.txt",
        "-n shop secret create alert.key @/a.txt",
        "-n shop secret create unused @/a.txt",
        "alert add ops URL",
        "-n shop alert add team URL",
        "-n shop alert rule add any --log .",
        "ship add all loki+URL",
        "panel publish panel.test",
        "backup target add disk @/repository",
        "deploy -f @/compose.yaml",
        "webhook create shop/web",
        "-n shop secret update logs.token @/tls.key",
        "job run shop/report",
        "exec shop/db env",
        "deploy -f @/next.yaml --accept dropped-file",
        "restart shop/db",
        "rollback shop/db",
        "backup run shop/shop_data",
        "backup restore shop/shop_data --as shop/copy",
        "volume move shop/copy --node n2",
    ] {
        let line = line
            .replace('@', &folder.display().to_string())
            .replace("URL", &outside);
        let said = admin.ask(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(said.code, Some(0), "{line}: {}", said.text);
        clean(&line, said.text.as_bytes());
    }
}

/// Every address that can be read, for each thing in the cluster.
fn addresses(secrets: &[ItemKey]) -> Vec<String> {
    let pages = [
        "",
        "/nodes",
        "/updates",
        "/volumes",
        "/events",
        "/deploy",
        "/deploy?namespace=shop&project=shop",
        "/services/shop/db",
    ];
    let mut all = pages.map(|page| format!("/panel{page}")).to_vec();
    all.extend(secrets.iter().map(|key| format!("/v1/secrets/{key}")));
    for route in op::ALL.iter().filter(|route| route.method == "GET") {
        let path = route
            .path
            .replace("{namespace}", "shop")
            .replace("{volume}", "shop_data");
        all.extend(
            ["db", "report", "web"]
                .map(|name| path.replace("{name}", name).replace(['{', '}'], "")),
        );
    }
    all.dedup();
    all
}

/// The project's own operator may edit its file, and gets no secret back either.
async fn edit(shop: &Client) {
    let page = request(
        shop,
        ("GET", "/panel/deploy?namespace=shop&project=shop", ""),
        Vec::new(),
    )
    .await;
    clean("the editor", page.as_bytes());
    let files = request(
        shop,
        ("GET", "/v1/projects/shop/shop/files", ""),
        Vec::new(),
    )
    .await;
    assert!(files.contains(r#""secret_variables":["PW"]"#), "{files}");
    clean("the stored files", files.as_bytes());
    let field = |name: &str| {
        let (_, rest) = page
            .split_once(&format!("name=\"{name}\" value=\""))
            .expect(&page);
        format!("{name}={}", rest.split('"').next().unwrap_or_default())
    };
    for compose in [
        "include: [a.txt]",
        "include: [/<secrets>]",
        "include: [tls.key]",
        "services: {web: {image: a, environment: [PW]}}",
    ] {
        let form = format!(
            "{}&{}&do=plan&namespace=shop&project=shop&compose={compose}",
            field("token"),
            field("basis")
        );
        let post = ("POST", "/panel/deploy", "application/x-www-form-urlencoded");
        let answer = request(shop, post, form.into()).await;
        clean(compose, answer.as_bytes());
        assert!(answer.contains("may hold a secret"), "{answer}");
    }
}

// docs/operate/security.md: Secrets stay secret
// docs/operate/security.md: secrets under weaker keys
// docs/operate/security.md: secrets in errors and plans
#[tokio::test]
async fn no_feature_gives_a_secret_to_a_plain_node_a_viewer_or_another_namespace() {
    let off = ["--http", "off", "--https", "off"];
    let host = format!("{}:11444", address());
    let admin = Daemon::start("n1", &[&off[..], &["--api-listen", &host]].concat());
    let host = format!("tcp://{host}");
    let mut plain = Daemon::start(
        "n2",
        &[&off[..], &["--join", &admin.ticket_for("node")]].concat(),
    );
    until("two members", || admin.sees(2) && plain.sees(2));
    let folder = tempfile::tempdir().expect("a directory");
    use_features(&admin, folder.path());
    // The search would find the marker where it belongs.
    admin
        .ask(&["exec", "shop/db", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/*"])
        .expect(0, &[MARKER]);

    // A node can decrypt a secret if it holds its key, or if desired state has that key sealed to it.
    let keys = || fs::read_to_string(plain.directory.join("secret-keys.json")).unwrap_or_default();
    until("the key of a namespace's receiver", || {
        keys().contains("shop/alert.team")
    });
    let member = Client::from_host(&plain.host()).expect("an address");
    let secrets = member
        .items(ItemKind::Secret, &ItemQuery::default())
        .await
        .expect("a list");
    let secrets: Vec<_> = secrets.into_iter().map(|secret| secret.name).collect();
    let marked = secrets
        .iter()
        .filter(|key| key.namespace() == "shop" && key.name() != "alert.team");
    assert_eq!(marked.clone().count(), 7, "{secrets:?}");
    for key in marked {
        let item = member.item(ItemKind::Secret, key).await.expect("a secret");
        assert!(
            !item.opens_here && item.sealed_to.len() == 1 && !keys().contains(&key.to_string()),
            "{key}"
        );
    }

    let viewer = person(&admin, &host, "viewer").await;
    let blog = person(&admin, &host, "operator:blog").await;
    for (who, client) in [("a node", member), ("a viewer", viewer), ("blog", blog)] {
        let mut read = 0;
        for path in addresses(&secrets) {
            let answer = request(&client, ("GET", &path, ""), Vec::new()).await;
            clean(&format!("{path} for {who}"), answer.as_bytes());
            read += usize::from(answer.starts_with("200"));
        }
        assert!(read > 20, "{who} read only {read} addresses");
    }
    edit(&person(&admin, &host, "operator:shop").await).await;
    let refused = plain.ask(&["exec", "shop/db", "sh", "-c", "cat $DUNLIN_SECRETS_DIR/*"]);
    clean("a plain node's exec", refused.text.as_bytes());
    plain.stop();
    clean("the log", plain.log().as_bytes());
    assert!(scan(&plain.directory) > 5 && scan(&folder.path().join("repository")) > 3);
}
