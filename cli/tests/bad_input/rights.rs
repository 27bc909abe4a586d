//! Every role on every operation of the table, and what a plain node may ask of itself, against real daemons.

use std::time::Duration;

use dunlin_api::client::{Client, ClientError, Credentials};
use dunlin_api::{Right, op};
use dunlin_trust::{SecretKey, Ticket};
use serde_json::json;

use super::remote::served;
use crate::daemon::{Daemon, until};

pub(super) async fn person(node: &Daemon, host: &str, role: &str) -> Client {
    let mut seed = [1; 32];
    seed[..role.len()].copy_from_slice(role.as_bytes());
    let key = SecretKey::from_seed(seed);
    let invited = if role == "nobody" { "viewer" } else { role };
    let ticket: Ticket = node.ticket_for(invited).trim().parse().expect("a ticket");
    let client = Client::from_host(host).expect("an address");
    let client =
        client.with_credentials(Credentials::bare(key.clone(), ticket.cluster).expect("a key"));
    if role == "nobody" {
        return client;
    }
    let mut redeemed = client.redeem(&ticket).await;
    if matches!(redeemed, Err(ClientError::Connect { .. })) {
        // The previous role has used up the node's rate of new connections.
        tokio::time::sleep(Duration::from_millis(200)).await;
        redeemed = client.redeem(&ticket).await;
    }
    let redeemed = redeemed.expect("a role");
    let proof = redeemed.proof.expect("a certificate");
    client.with_credentials(Credentials::certified(key, proof.root, proof.chain).expect("a key"))
}

async fn status(client: &Client, method: &str, path: &str, body: String) -> u16 {
    let request = hyper::Request::builder()
        .method(method)
        .uri(path)
        .header("host", "dunlin")
        .header("content-type", "application/json")
        .body(bytes::Bytes::from(body))
        .expect("a request");
    // All operations for all roles exceed the node's rate of new connections.
    for _attempt in 0..100 {
        match client.passage().pass(request.clone()).await {
            Err(ClientError::Connect { .. }) => tokio::time::sleep(Duration::from_millis(50)).await,
            response => return response.expect("an answer").status().as_u16(),
        }
    }
    panic!("the node takes no connection");
}

#[tokio::test]
async fn every_role_is_tried_on_every_operation() {
    use Right::{Admin, Everywhere, Key, Read, ReadAll, ReadIn, Write, WriteIn};
    let (node, host) = served("n1");
    let roles: [(&str, &[Right]); 6] = [
        ("nobody", &[Key]),
        ("viewer", &[Key, Read, ReadAll, ReadIn]),
        ("operator:blog", &[Key, Read, Write]),
        ("operator:shop", &[Key, Read, Write, ReadIn, WriteIn]),
        (
            "operator",
            &[Key, Read, Write, ReadIn, WriteIn, ReadAll, Everywhere],
        ),
        (
            "admin",
            &[
                Key, Read, Write, ReadIn, WriteIn, ReadAll, Everywhere, Admin,
            ],
        ),
    ];
    let mut routes = op::ALL.to_vec();
    // It ends the daemon.
    routes.sort_by_key(|route| route.path == op::Leave::PATH);
    for (role, rights) in roles {
        let client = person(&node, &host, role).await;
        for route in &routes {
            let parts = route
                .path
                .split('/')
                .map(|part| if part.starts_with('{') { "shop" } else { part });
            let path = parts.collect::<Vec<_>>().join("/");
            let status = status(&client, route.method, &path, String::new()).await;
            assert_eq!(
                status != 403,
                rights.contains(&route.right),
                "{role}: {status} for {route:?}"
            );
        }
    }
}

#[tokio::test]
async fn every_namespace_in_a_body_is_checked() {
    let (node, host) = served("n1");
    node.deploy(
        "services: {web: {image: x, deploy: {replicas: 0}}}",
        &["-d"],
    )
    .expect(0, &[]);
    let client = person(&node, &host, "operator:blog").await;
    let (web, data) = ("default/web", "default/data");
    let deploy = json!({"services": [{"service": web, "spec": {"image": "x"}}]});
    for (path, body) in [
        (op::Deploy::PATH, deploy.clone()),
        (op::Plan::PATH, deploy),
        (op::RemoveServices::PATH, json!({"services": [web]})),
        (op::Teardown::PATH, json!({"services": [web]})),
        (op::Teardown::PATH, json!({"secrets": [web]})),
        (op::Teardown::PATH, json!({"configs": [web]})),
        (op::Teardown::PATH, json!({"volumes": [data]})),
        (op::RollBack::PATH, json!({"name": web})),
        (
            op::RollBack::PATH,
            json!({"name": data, "subject": "volume"}),
        ),
        (
            op::Update::PATH,
            json!({"services": [web], "change": "newest_image"}),
        ),
    ] {
        assert_eq!(
            status(&client, "POST", path, body.to_string()).await,
            403,
            "{path} {body}"
        );
    }
}

#[test]
fn a_plain_node_changes_no_volume() {
    let admin = Daemon::start("n1", &[]);
    let plain = Daemon::start("n2", &["--join", &admin.ticket_for("node")]);
    until("two members", || admin.sees(2) && plain.sees(2));
    admin
        .ask(&["volume", "create", "--node", "n2", "shop/db"])
        .expect(0, &[]);
    let archive = admin.directory.join("db.tar").display().to_string();
    plain
        .ask(&["volume", "export", "shop/db", "-o", &archive])
        .expect(0, &[]);
    for words in [
        &[
            "volume", "import", "--force", "--node", "n2", "shop/db", "-i", &archive,
        ][..],
        &["volume", "create", "shop/other"],
        &["volume", "move", "shop/db", "--node", "n1"],
    ] {
        plain.ask(words).expect(7, &["n2 may not change"]);
    }
}
