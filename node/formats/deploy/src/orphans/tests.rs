use dunlin_state::model::ServiceSpec;

use super::*;

fn spec(ports: &[u16], volumes: &[&str]) -> ServiceSpec {
    let port = |port: &u16| PortSpec {
        target: 80,
        published: Some(*port),
        ..PortSpec::default()
    };
    let volume = |text: &&str| {
        let (source, target) = text.split_once(':').unwrap();
        VolumeMount {
            source: source.to_owned(),
            target: target.trim_end_matches(":ro").to_owned(),
            read_only: target.ends_with(":ro"),
            ..VolumeMount::default()
        }
    };
    ServiceSpec {
        ports: ports.iter().map(port).collect(),
        volumes: volumes.iter().map(volume).collect(),
        ..ServiceSpec::default()
    }
}

fn gives(old: ServiceSpec, runs: bool, new: &ServiceSpec, is_new: bool) -> Option<Leaving> {
    let (one, other) = ("shop/old".parse().unwrap(), "shop/new".parse().unwrap());
    leave(
        &one,
        old,
        runs,
        std::iter::once((&other, new, (!is_new).then_some(true))),
    )
}

#[test]
fn a_renamed_service_gives_its_port_and_its_data() {
    let old = spec(&[8082], &["shop_data:/data"]);
    let leaving = gives(old.clone(), true, &old, true).unwrap();
    assert_eq!(
        leaving.why,
        "port 8082 goes to 'new', 'new' continues with 'shop_data'"
    );
    assert!(leaving.has_data);
    assert_eq!(leaving.spec.ports[0].published, None);
    assert_eq!(leaving.spec.ports[0].target, 80);
    // An orphan that is already stopped still holds its port, but uses no data.
    let leaving = gives(old.clone(), false, &old, true).unwrap();
    assert!(!leaving.has_data);
    // Two services that already shared the volume keep sharing it.
    let leaving = gives(spec(&[], &["shop_data:/data"]), true, &old, false);
    assert_eq!(leaving, None);
}

#[test]
fn what_is_for_many_stops_no_replica() {
    let table = [
        (
            "/var/run/docker.sock:/var/run/docker.sock",
            "/var/run/docker.sock:/var/run/docker.sock",
            false,
        ),
        ("shop_data:/data:ro", "shop_data:/data", false),
        ("shop_data:/data", "shop_data:/backup", true),
        ("/srv/pg:/data", "/srv/pg:/data", true),
        ("/srv/pg:/data", "/srv/pg:/other", false),
        ("shop_data:/data", "shop_rows:/data", false),
    ];
    for (one, other, stops) in table {
        let leaving = gives(spec(&[1], &[one]), true, &spec(&[2], &[other]), true);
        assert_eq!(leaving.is_some(), stops, "{one} {other}");
    }
}
