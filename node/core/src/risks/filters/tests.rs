use dunlin_state::desired::{Command, HistoryEntry, RemovedService, preview};
use dunlin_state::model::{Consent, Constraint, HeldVolume};
use serde_json::{Value, json};

use super::*;
use crate::risks::{Before, assess};

/// Two hosts. Only `a` filters, the container's ports 5432 and 443.
struct Cluster(Desired);

impl Before for Cluster {
    fn desired(&self) -> &Desired {
        &self.0
    }

    fn data(&self) -> Vec<HeldVolume> {
        Vec::new()
    }

    fn history(&self, _: &ServiceKey) -> Vec<HistoryEntry> {
        Vec::new()
    }

    fn removed(&self) -> Vec<RemovedService> {
        Vec::new()
    }

    fn hosts(&self) -> Vec<Host> {
        let filter = json!({
            "targets": [[443, 443], [5432, 5432]], "published": [[1, 65535]],
            "admitted": ["192.0.2.7"], "rule": "-A DOCKER-USER -j DROP",
        });
        let host = |number, name: &str, filters| Host {
            node: NodeId::from_bytes([number; 32]),
            name: name.to_owned(),
            facts: Arc::new(
                serde_json::from_value(json!({"pools": ["10.200.0.0/16"], "filters": filters}))
                    .unwrap(),
            ),
        };
        vec![host(1, "a", json!([filter])), host(2, "b", json!([]))]
    }
}

fn deploy(name: &str, fields: &Value) -> Command {
    let mut spec: ServiceSpec = serde_json::from_value(fields.clone()).unwrap();
    spec.image = "postgres".to_owned();
    Command::Deploy {
        service: name.parse().unwrap(),
        spec: Box::new(spec),
        replicas: None,
    }
}

fn refused(old: &Value, new: &Value) -> Vec<Risk> {
    let cluster = Cluster(preview(&Desired::default(), &[deploy("db", old)]).unwrap());
    let found = assess(&cluster, &[deploy("db", new)], &Consent::default());
    found.unwrap().refused.into_iter().collect()
}

fn port(published: u16, target: u16) -> Value {
    json!({"ports": [{"published": published, "target": target}]})
}

#[test]
fn a_change_that_opens_a_filtered_port_is_refused() {
    let none = json!({});
    let open = port(5432, 5432);
    let at = |ip| json!({"ports": [{"published": 5432, "target": 5432, "host_ip": ip}]});
    let listed = json!({"ports": open["ports"], "traffic": {"allow": ["192.0.2.7"]}});
    let udp = json!({"ports": [{"published": 5432, "target": 5432, "protocol": "udp"}]});
    let own = |constraints: &[&str]| {
        let parsed = constraints.iter().map(|text| text.parse().unwrap());
        let constraints: Vec<Constraint> = parsed.collect();
        let ports = json!([{"published": 5432, "target": 5432, "publish_mode": "host"}]);
        json!({"ports": ports, "placement": {"constraints": constraints}})
    };
    let routes = json!([{"host": "shop.example.org", "path": "/", "port": 80}]);
    let site = json!({"ports": [{"target": 80}], "traffic": {"http": routes}});
    for (old, new, expected) in [
        (&none, &open, "open-route:db:5432"),
        (&none, &port(15432, 5432), "open-route:db:15432"),
        (&none, &port(5432, 80), ""),
        (&none, &udp, ""),
        (&none, &at("127.0.0.1"), ""),
        (&none, &at("::1"), ""),
        (&none, &at("0.0.0.0"), "open-route:db:5432"),
        (&none, &listed, ""),
        (&open, &open, ""),
        (&open, &at("10.0.0.1"), ""),
        (&at("10.0.0.1"), &open, "open-route:db:5432"),
        (&at("127.0.0.1"), &open, "open-route:db:5432"),
        (&listed, &open, "open-route:db open-route:db:5432"),
        (&none, &own(&[]), "open-route:db:5432"),
        (&none, &own(&["node.hostname == a"]), ""),
        (
            &own(&["node.hostname == a"]),
            &own(&["node.hostname == b"]),
            "open-route:db:5432",
        ),
        (&own(&["node.hostname == a"]), &open, "open-route:db:5432"),
        (&none, &site, "open-route:db:443"),
        (&site, &site, ""),
    ] {
        let mut names: Vec<String> = refused(old, new).iter().map(Risk::name).collect();
        // A wider address is a risk of the same name.
        names.dedup();
        assert_eq!(names.join(" "), expected, "{old} to {new}");
    }
}

#[test]
fn the_refusal_has_the_list_only_if_it_fits_all_ports() {
    let fix = |new: &Value| refused(&json!({}), new).remove(0).fix;
    let line = "{allow: [192.0.2.7/32, 10.200.0.0/16, 127.0.0.1/32, \"::1/128\"]}";
    assert!(fix(&port(5432, 5432)).contains(line));
    let ports = json!([{"published": 5432, "target": 5432}, {"published": 81, "target": 81}]);
    assert!(fix(&json!({"ports": ports})).contains("{allow: [NETWORK]}"));
}

#[test]
fn a_port_that_is_open_already_stays_a_risk() {
    let state = preview(&Desired::default(), &[deploy("db", &port(5432, 5432))]);
    let cluster = Cluster(state.unwrap());
    let risk = open(&cluster.0, &"db".parse().unwrap(), &cluster.hosts()).unwrap();
    assert!(risk.message.contains("answers all clients at port 5432"));
}
