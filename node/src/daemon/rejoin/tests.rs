use std::collections::BTreeMap;

use dunlin_gossip::membership::Profile;
use dunlin_runtime::ImageSettings;
use dunlin_state::model::RuntimeKind;
use dunlin_trust::ClusterId;

use super::*;
use crate::config::DnsChoice;
use crate::http_proxy::HttpProxyConfig;

fn config(data_dir: &Path) -> UpConfig {
    UpConfig {
        data_dir: data_dir.to_owned(),
        name: None,
        advertise: None,
        port: 7400,
        api: None,
        api_group: None,
        api_listen: None,
        metrics: None,
        keep_logs: Duration::ZERO,
        images: ImageSettings::default(),
        metrics_labels: Vec::new(),
        join: None,
        runtime: RuntimeKind::Process,
        labels: BTreeMap::new(),
        profile: Profile::Local,
        mdns: false,
        relay_limit: None,
        port_mapping: false,
        vip_cidr: None,
        hand_over: Duration::ZERO,
        dns: DnsChoice::Off,
        dns_suffix: None,
        upstream_dns: Vec::new(),
        http_proxy: HttpProxyConfig::default(),
        recover: false,
    }
}

fn ticket() -> Ticket {
    Ticket {
        cluster: ClusterId([7; 16]),
        secret: [8; 16],
        addresses: vec![([10, 0, 0, 1], 7400).into()],
    }
}

/// A data directory with cluster files, node files and a planned switch to another cluster.
fn planned() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["cluster", "state.redb", "node.key", "boot"] {
        fs::write(dir.path().join(name), name).unwrap();
    }
    fs::create_dir(dir.path().join("volumes")).unwrap();
    plan(dir.path(), &ticket()).unwrap();
    dir
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[test]
fn a_node_without_a_plan_stays_in_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    assert!(!prepare(&mut config).unwrap());
    assert_eq!(config.join, None);
}

#[test]
fn what_was_put_aside_comes_back_when_the_other_cluster_refuses() {
    let dir = planned();
    let mut config = config(dir.path());
    // Twice, as after a crash.
    for _ in 0..2 {
        assert!(prepare(&mut config).unwrap());
        assert_eq!(config.join, Some(ticket().to_string()));
        assert_eq!(names(dir.path()), ["boot", "join", "node.key", "volumes"]);
    }
    fs::write(dir.path().join("cluster"), "another").unwrap();
    fs::write(dir.path().join("secret-keys.json"), "another's").unwrap();
    let error = UpError::NotLetIn("the ticket expired".to_owned());
    go_back(dir.path(), &error).unwrap();
    let all = [
        "boot",
        "cluster",
        "join",
        "node.key",
        "state.redb",
        "volumes",
    ];
    assert_eq!(names(dir.path()), all);
    assert_eq!(
        fs::read_to_string(dir.path().join("cluster")).unwrap(),
        "cluster"
    );
    assert!(failure(dir.path()).is_some_and(|why| why.contains("the ticket expired")));
    assert!(!is_planned(dir.path()));
    plan(dir.path(), &ticket()).unwrap();
    assert_eq!(failure(dir.path()), None, "a new attempt forgets the old");
}

#[test]
fn nothing_of_the_cluster_before_is_left_in_the_end() {
    let dir = planned();
    prepare(&mut config(dir.path())).unwrap();
    finish(&dir.path().join(FOLDER)).unwrap();
    assert_eq!(names(&dir.path().join(FOLDER)), [""; 0]);
}
