//! Host names of the HTTP proxy.

use super::*;
use crate::desired::check_spec;
use crate::model::{HttpRoute, HttpStep, ItemKind, PanelSite, PortSpec, VipRange};

fn at_host(host: &str, yields: bool) -> ServiceSpec {
    let mut spec = spec("nginx");
    spec.traffic.http = vec![HttpRoute {
        host: host.to_owned(),
        yields,
        ..HttpRoute::default()
    }];
    spec
}

fn hosts(document: &Document, name: &str) -> Vec<String> {
    let service = service(document, name).unwrap();
    let routes = service.spec.traffic.http.iter();
    routes.map(|route| route.host.clone()).collect()
}

#[track_caller]
fn rejected(document: &mut Document, commands: &[Command]) -> Rejection {
    let proposed = document.propose(commands, "ada", at(100));
    proposed.expect_err("it is refused")
}

#[test]
fn a_host_name_belongs_to_the_namespace_that_had_it_first() {
    let mut document = Document::new(actor(1));
    write(
        &mut document,
        deploy("shop/web", at_host("a.org", false)),
        1,
    );
    // Services of the owning namespace may share the name, each with its own paths.
    write(
        &mut document,
        deploy("shop/api", at_host("a.org", false)),
        2,
    );
    let refused = rejected(
        &mut document,
        &[deploy("evil/web", at_host("a.org", false))],
    );
    assert!(
        refused.to_string().contains("belongs to 'shop/"),
        "{refused}"
    );
    let refused = rejected(
        &mut document,
        &[deploy("evil/web", at_host("*.org", false))],
    );
    assert!(
        refused.to_string().contains("belongs to 'shop/"),
        "{refused}"
    );
    write(&mut document, remove("shop/web"), 3);
    write(&mut document, remove("shop/api"), 4);
    write(
        &mut document,
        deploy("evil/web", at_host("a.org", false)),
        5,
    );
    assert_eq!(hosts(&document, "evil/web"), ["a.org"]);
}

/// Widely copied files name the same example host, in labels for a proxy that is no longer used.
#[test]
fn a_name_from_words_for_another_proxy_gives_way_and_the_deploy_goes_on() {
    let mut document = Document::new(actor(1));
    write(
        &mut document,
        deploy("one/web", at_host("example.com", true)),
        1,
    );
    write(
        &mut document,
        deploy("two/web", at_host("example.com", true)),
        2,
    );
    assert_eq!(hosts(&document, "one/web"), ["example.com"]);
    assert!(hosts(&document, "two/web").is_empty());
    // Deploying the service again changes nothing.
    let again = [deploy("two/web", at_host("example.com", true))];
    assert_eq!(document.propose(&again, "ada", at(3)).unwrap(), None);
    write(&mut document, remove("one/web"), 4);
    write(
        &mut document,
        deploy("two/web", at_host("example.com", true)),
        5,
    );
    assert_eq!(hosts(&document, "two/web"), ["example.com"]);
    assert_reads_the_same_from_disk(&document);
}

#[test]
fn another_host_replaces_no_replica() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", at_host("a.org", false)), 1);
    let before = service(&document, "web").unwrap().revision;
    write(&mut document, deploy("web", at_host("b.org", false)), 2);
    assert_eq!(service(&document, "web").unwrap().revision, before);
}

/// A route stored before the limit existed must stay readable.
#[test]
fn only_a_deploy_is_refused_for_a_costly_password() {
    let mut spec = at_host("a.org", false);
    spec.traffic.http[0].steps = vec![HttpStep::BasicAuth {
        users: vec!["ada:$2y$31$x".to_owned()],
        realm: None,
        remove_header: false,
    }];
    assert_eq!(check_spec(&spec), Ok(()));
    let refused = rejected(&mut Document::new(actor(1)), &[deploy("web", spec)]);
    assert!(refused.to_string().contains("at most 14"), "{refused}");
}

fn publish_panel() -> Command {
    Command::PutItem {
        kind: ItemKind::Config,
        item: PanelSite::config().unwrap(),
        new: NewItem {
            stored: Bytes::from(r#"{"host":"panel.a.org"}"#),
            boxes: [].into(),
            labels: None,
            existing: None,
        },
    }
}

// docs/operate/security.md: a host name of another
#[test]
fn the_panel_keeps_its_host_name() {
    let mut document = Document::new(actor(1));
    write(
        &mut document,
        deploy("app/early", at_host("panel.a.org", false)),
        1,
    );
    write(&mut document, publish_panel(), 2);
    let refused = rejected(
        &mut document,
        &[deploy("app/web", at_host("panel.a.org", false))],
    );
    assert!(
        refused
            .to_string()
            .contains("belongs to 'dunlin-panel/panel'"),
        "{refused}"
    );
    write(
        &mut document,
        deploy("app/all", at_host("*.a.org", false)),
        3,
    );

    let table = crate::route::of_services(&document.snapshot(), VipRange::new(None, None));
    let routes = table.services.iter().flat_map(|(key, service)| {
        service
            .traffic
            .http
            .iter()
            .map(move |route| format!("{} {key}", route.host))
    });
    assert_eq!(
        routes.collect::<Vec<_>>(),
        ["*.a.org app/all", "panel.a.org dunlin-panel/panel"]
    );
}

// docs/operate/security.md: a host name of another
#[test]
fn a_namespace_cannot_take_the_port_of_other_host_names() {
    let mut proxy = spec("traefik");
    proxy.ports = vec![PortSpec {
        target: 8443,
        published: Some(443),
        ..PortSpec::default()
    }];
    let take = [deploy("blog/proxy", proxy)];
    for other in [publish_panel(), deploy("shop/web", at_host("a.org", false))] {
        let mut document = Document::new(actor(1));
        assert_eq!(check_commands(&document.snapshot(), &take), Ok(()));
        write(&mut document, other, 1);
        let refused = check_commands(&document.snapshot(), &take).unwrap_err();
        assert!(
            refused.to_string().contains("publishes port 443"),
            "{refused}"
        );
        write(&mut document, take[0].clone(), 2);
        assert_eq!(check_commands(&document.snapshot(), &take), Ok(()));
    }
}
