//! Which containers reach each other, and the identity under which they appear.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_clients::{Origin, Origins as _, Peer};
use dunlin_state::model::{PortSpec, Protocol, RuntimeKind, ServiceSpec};
use dunlin_workloads::{Probe, RuntimeCommand};

use super::support::Lab;
use super::{CleanUp, container, docker, lab, networks_of};

#[tokio::test]
async fn its_ports_answer_at_its_own_address() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("httpd -f -p 8080");
    spec.ports = vec![PortSpec {
        target: 8080,
        ..PortSpec::default()
    }];
    let running = lab.start(0, spec).await;
    let address = running.endpoints[0].address;
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match lab.probe(&running.id, Probe::Tcp(address), 500).await {
            Ok(()) => break,
            Err(_) => assert!(Instant::now() < deadline),
        }
    }
    lab.stop_all().await;
}

/// Another network may need the subnet, for example if the user goes back to Docker Compose.
#[tokio::test]
async fn a_network_goes_soon_after_its_last_container() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let mut spec = container("exec sleep 1000");
    spec.networks.insert("back".parse().unwrap());
    let running = lab.start(0, spec).await;
    assert!(!networks_of(lab.config.node).is_empty());
    lab.stop_all().await;
    lab.send(RuntimeCommand::Remove { id: running.id }).await;
    let began = Instant::now();
    while !networks_of(lab.config.node).is_empty() {
        // The periodic cleanup would only run twelve pings later.
        assert!(began.elapsed() < Duration::from_secs(20));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn containers_that_share_no_network_do_not_reach_each_other() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let within = |networks: &[&str], script: &str| ServiceSpec {
        networks: networks.iter().map(|n| n.parse().unwrap()).collect(),
        ..container(script)
    };
    let mut served = within(&["back"], "httpd -f -p 8080");
    served.ports = vec![PortSpec {
        target: 8080,
        ..PortSpec::default()
    }];
    let db = lab.start(0, served).await;
    let address = db.endpoints[0].address;
    let deadline = Instant::now() + Duration::from_secs(30);
    while lab.probe(&db.id, Probe::Tcp(address), 500).await.is_err() {
        assert!(Instant::now() < deadline);
    }
    let ip = address.ip();
    let ask = format!(
        "if echo | nc -w 3 {ip} 8080; then echo reached; else echo cut; fi; exec sleep 1000"
    );
    let cases = [
        (1, &["back"][..], "reached"),
        (2, &["front"], "cut"),
        (3, &["default", "back"], "reached"),
        (4, &[], "cut"),
    ];
    let mut clients = Vec::new();
    for (slot, networks, expected) in cases {
        let client = lab.start(slot, within(networks, &ask)).await;
        lab.wait_for_line(&client.id, expected).await;
        clients.push(client);
    }
    // The others stay apart when a network loses its last container.
    docker(&["kill", &clients[1].workload]);
    lab.expect_exit(&clients[1].id, 137).await;
    let again = format!("echo | nc -w 1 {ip} 8080 || echo cut");
    assert_eq!(
        docker(&["exec", &clients[3].workload, "sh", "-c", &again]),
        "cut"
    );
    let known = lab
        .handle
        .known(&peer(ip), &["default/front".to_owned()].into());
    let Some(Origin::Replica(known)) = known else {
        panic!("the container is not known: {known:?}");
    };
    let (own, shared): (Vec<_>, Vec<_>) = known.iter().partition(|name| name.starts_with('@'));
    assert_eq!((own.len(), shared), (1, vec![&"default/back".to_owned()]));
    // A daemon that knows nothing yet asks the engine.
    let other = Lab::with(RuntimeKind::Docker, lab.config.node).await;
    let networks = Arc::new(["default/front".to_owned()].into());
    assert_eq!(other.handle.known(&peer(ip), &networks), None);
    let found = other.handle.find(peer(ip), networks).await;
    assert!(
        matches!(&found, Origin::Replica(n) if n.contains("default/back")),
        "{found:?}"
    );
    lab.stop_all().await;
}

#[tokio::test]
async fn an_internal_network_is_not_the_way_out_and_its_seal_goes_with_it() {
    if !rustix::process::geteuid().is_root() {
        return eprintln!("skipped: only root can seal a bridge");
    }
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let ip = |words: &[&str]| {
        let output = std::process::Command::new("busybox")
            .arg("ip")
            .args(words)
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let options = serde_json::json!({"network_options": {"back": {
        "internal": true, "subnet": "198.18.7.0/24", "ip_range": "198.18.7.64/28",
    }}});
    let spec = ServiceSpec {
        networks: ["back", "front"].map(|name| name.parse().unwrap()).into(),
        container: serde_json::from_value(options).unwrap(),
        ..container("trap exit TERM; busybox ip route; while :; do sleep 0.05; done")
    };
    let id = lab.start(0, spec).await.id;
    // The kernel lists the route that it takes first.
    let way_out = lab.wait_for_line(&id, "default").await;
    assert!(!way_out.contains("198.18.7."), "{way_out}");
    lab.wait_for_line(&id, "src 198.18.7.6").await;
    let route = ip(&["route", "get", "198.18.7.99"]);
    let device = route.split_whitespace().nth(2).unwrap();
    assert!(ip(&["rule"]).contains(device), "{route}");
    lab.stop_all().await;
    lab.send(RuntimeCommand::Remove { id }).await;
    lab.wait_until(|_| !ip(&["rule"]).contains(device)).await;
}

fn peer(ip: IpAddr) -> Peer {
    Peer {
        protocol: Protocol::Tcp,
        from: (ip, 40_000).into(),
        to: ([10, 93, 0, 20], 80).into(),
    }
}
