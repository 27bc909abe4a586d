use dunlin_api::Snapshot;
use dunlin_compose::Project;

use super::*;
use crate::tests::{known_service, read};

/// A project whose services have these names and further keys.
fn project(services: &[(&str, &str)]) -> Project {
    let entries = services.iter();
    let entries = entries.map(|(name, keys)| format!("{name}: {{image: a, expose: [80], {keys}}}"));
    let text = format!("services: {{{}}}", entries.collect::<Vec<_>>().join(", "));
    read(&text, "/srv/shop", None, None)
}

fn spec(keys: &str) -> ServiceSpec {
    project(&[("web", keys)]).services.remove(0).spec
}

const OLD: &str =
    "x-dunlin: {http: [a.org, a.org/admin]}, networks: {default: {aliases: [site, old]}}";
const NEW: &str = "x-dunlin: {http: 'a.org:81'}, networks: {default: {aliases: [site]}}";

#[test]
fn an_orphan_gives_up_what_its_successor_claims_and_keeps_the_rest() {
    let mut old = spec(OLD);
    let new = spec(NEW);
    assert_eq!(taken_entrances(&old, &new), ["a.org", "the name 'site'"]);
    offer_entrances(&mut old, &new);
    let outgoing = old.traffic.http.iter().map(|route| route.outgoing);
    assert_eq!(outgoing.collect::<Vec<_>>(), [true, false]);
    release_entrances(&mut old, &new);
    let rest = spec("x-dunlin: {http: a.org/admin}, networks: {default: {aliases: [old]}}");
    assert_eq!(old.traffic, rest.traffic);
    assert_eq!(taken_entrances(&old, &new), [""; 0]);
}

#[test]
fn a_route_that_a_rollback_has_given_back_is_not_released() {
    let mut old = spec(OLD);
    release_entrances(&mut old, &spec(NEW));
    assert_eq!(old.traffic.http, spec(OLD).traffic.http);
}

#[test]
fn a_deploy_says_where_the_routes_of_an_orphan_go() {
    let before = project(&[("app", OLD)]);
    let deployed = crate::services_of(&before).into_iter();
    let known = deployed.map(|one| known_service(&one.service.to_string(), one.spec));
    let snapshot = Snapshot {
        services: known.collect(),
        ..Snapshot::default()
    };
    let renamed = project(&[("website", NEW)]);
    let orphans = super::super::find(&renamed, &snapshot, false);
    assert_eq!(orphans.stopped().count(), 0);
    let mut notes = Vec::new();
    orphans.report(&renamed, false, &mut notes);
    assert_eq!(
        notes,
        [
            "'app' is not in the file any more: 'website' takes over a.org, the name 'site'; `--remove-orphans` removes 'app'",
            "warning: 'app' still gets the requests for a.org/admin, which the file does not name",
        ]
    );
}

fn warnings(project: &Project, deployed: &str) -> Vec<String> {
    let services = project.services.iter().map(|one| (&one.key, &one.spec));
    hidden_routes(services, &[format!("shop/{deployed}").parse().unwrap()])
}

#[test]
fn the_loser_of_a_route_is_named() {
    let site = "x-dunlin: {http: a.org}";
    let mut both = project(&[("app", site), ("website", site), ("other", "")]);
    for deployed in ["app", "website"] {
        let all = warnings(&both, deployed).concat();
        assert!(
            all.starts_with("warning: 'website' gets no request for a.org, since 'app' has"),
            "{all}"
        );
    }
    assert_eq!(warnings(&both, "other"), [""; 0]);
    let app = both.services.iter_mut().find(|one| one.key.name() == "app");
    app.unwrap().spec.traffic.http[0].outgoing = true;
    assert_eq!(warnings(&both, "website"), [""; 0]);

    let mut apart = project(&[("api", "x-dunlin: {http: a.org/api}"), ("web", site)]);
    assert_eq!(warnings(&apart, "api"), [""; 0]);
    let web = apart
        .services
        .iter_mut()
        .find(|one| one.key.name() == "web");
    web.unwrap().spec.traffic.http[0].priority = Some(9);
    assert!(warnings(&apart, "api")[0].contains("'api' gets no request for a.org/api"));
}
