//! Files that earlier releases deployed: when they are deployed again, all replicas keep running.
//!
//! `unchanged/` has a Compose file and the state that each release stored for it, with the revisions that the release
//! computed.

use std::collections::BTreeMap;
use std::fs;

use dunlin_api::client::Client;
use dunlin_api::{DeployRequest, DeployService, Replica, ServiceSummary};
use dunlin_state::model::ServiceKey;
use serde_json::Value;

use crate::daemon::{Daemon, Said, until};

const FILE: &str = include_str!("unchanged/compose.yaml");

struct Release {
    namespace: &'static str,
    stored: &'static str,
}

const RELEASES: [Release; 2] = [
    Release {
        namespace: "default",
        stored: include_str!("unchanged/5209bc9.json"),
    },
    Release {
        namespace: "shop",
        stored: include_str!("unchanged/f9d2ad1.json"),
    },
];

/// A daemon with the state that the release stored, and the folder of the Compose file.
struct Cluster {
    node: Daemon,
    folder: tempfile::TempDir,
}

impl Cluster {
    async fn with(release: &Release) -> Self {
        let cluster = Self {
            node: Daemon::start("n1", &["--http", "off", "--https", "off"]),
            folder: tempfile::tempdir().expect("a folder"),
        };
        let path = cluster.folder.path().join("site");
        fs::write(&path, "site\n").expect("it is written");
        let path = path.display().to_string();
        for name in ["site", "site.conf.fe8a3dd118ba"] {
            let words = ["-n", release.namespace, "config", "create", name, &path];
            cluster.node.ask(&words).expect(0, &[]);
        }
        let folder = cluster.folder.path().display().to_string();
        let stored = release.stored.replace("FOLDER", &folder);
        let services: Vec<DeployService> = serde_json::from_str(&stored).expect("services");
        let client = Client::from_host(&cluster.node.host()).expect("a host");
        let request = DeployRequest {
            services,
            share_data: true,
            ..DeployRequest::default()
        };
        client.deploy(&request).await.expect("it is taken");
        until("all processes run", || cluster.processes().len() == 3);
        cluster
    }

    fn deploy(&self, text: &str) -> Said {
        let path = self.folder.path().join("compose.yaml");
        fs::write(&path, text).expect("it is written");
        let path = path.display().to_string();
        self.node.ask(&["deploy", "--detach", &path])
    }

    /// The processes of replicas that are ready, by their names.
    fn processes(&self) -> BTreeMap<String, Option<String>> {
        let listed = self.node.ask(&["ps", "--json"]).text;
        let replicas: Vec<Replica> = serde_json::from_str(&listed).expect("replicas");
        let ready = replicas.into_iter().filter(|replica| replica.ready);
        let named = ready.map(|r| (format!("{} {:?}", r.service, r.slot), r.workload));
        named.collect()
    }

    fn revisions(&self) -> BTreeMap<ServiceKey, String> {
        let listed = self.node.ask(&["ls", "--json"]).text;
        let services: Vec<ServiceSummary> = serde_json::from_str(&listed).expect("services");
        let revisions = services.into_iter().map(|s| (s.service, s.revision));
        revisions.collect()
    }
}

#[tokio::test]
async fn what_earlier_releases_have_deployed_runs_on() {
    for release in RELEASES {
        let cluster = Cluster::with(&release).await;
        let (processes, revisions) = (cluster.processes(), cluster.revisions());
        let stored: Vec<Value> = serde_json::from_str(release.stored).expect("services");
        for service in stored.iter().filter(|s| !s.to_string().contains("FOLDER")) {
            let key = service["service"].as_str().expect("a name");
            let key: ServiceKey = key.parse().expect("a name");
            assert_eq!(revisions[&key], service["revision"], "{key}");
        }
        for _again in 0..2 {
            cluster.deploy(FILE).expect(0, &[]);
            assert_eq!(cluster.revisions(), revisions);
            assert_eq!(cluster.processes(), processes);
            let path = cluster.folder.path().join("compose.yaml");
            cluster
                .node
                .ask(&["plan", &path.display().to_string()])
                .expect(0, &["0 services to create, 0 to change, 5 unchanged"]);
        }
        // A changed service still gets new replicas, and no other service does.
        cluster
            .deploy(&FILE.replace("A: \"1\"", "A: \"2\""))
            .expect(0, &[]);
        let changed = cluster.revisions();
        let changed = changed
            .into_iter()
            .filter(|(key, now)| revisions[key] != *now);
        let changed: Vec<String> = changed.map(|(key, _)| key.name().to_owned()).collect();
        assert_eq!(changed, ["web"]);
        until("both replicas are new", || {
            let now = cluster.processes();
            let new = now
                .iter()
                .filter(|(name, id)| processes.get(*name) != Some(id));
            now.len() == 3 && new.count() == 2
        });
    }
}

#[tokio::test]
async fn settings_take_effect_without_new_replicas() {
    let cluster = Cluster::with(&RELEASES[1]).await;
    let processes = cluster.processes();
    let settings = "restart: always\n    stop_grace_period: 3s";
    let text = FILE.replace("restart: always", "restart: \"no\"");
    let text = text.replace(
        "ports: [\"18731:80\"]",
        &format!("ports: [\"18731:80\"]\n    {settings}"),
    );
    cluster.deploy(&text).expect(0, &[]);
    assert_eq!(cluster.processes(), processes);
    // The replica exits and is not restarted.
    let (db, id) = processes
        .iter()
        .find(|(name, _)| name.contains("/db"))
        .expect("it runs");
    let id = id
        .as_deref()
        .and_then(|id| id.strip_prefix("pid "))
        .expect("a process");
    let id = id.parse().ok().and_then(rustix::process::Pid::from_raw);
    rustix::process::kill_process(id.expect("a number"), rustix::process::Signal::KILL)
        .expect("it runs");
    until("it is over", || {
        cluster.node.ask(&["ps"]).text.contains("failed")
    });
    // With another restart policy, the replica runs again.
    cluster
        .deploy(&text.replace("restart: \"no\"", "restart: always"))
        .expect(0, &[]);
    until("it runs again", || cluster.processes().contains_key(db));
}
