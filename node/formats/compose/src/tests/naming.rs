//! Service names and aliases.

use super::{bad, good, variables};

fn names(project: &super::Project, at: usize) -> Vec<String> {
    let names = &project.services[at].spec.traffic.names;
    names.iter().cloned().collect()
}

#[test]
fn names_that_are_no_labels_get_one_and_still_lead_there() {
    let project = good(
        "services:\n  web_app: {image: a, depends_on: [cache.db, Mail]}\n  cache.db: {image: a}\n  \
         Mail: {image: a}\n",
    );
    let keys: Vec<&str> = project.services.iter().map(|s| s.key.name()).collect();
    assert_eq!(keys, ["web-app", "cache-db", "mail"]);
    assert_eq!(names(&project, 0), ["web_app"]);
    assert_eq!(names(&project, 1), ["cache.db"]);
    assert_eq!(names(&project, 2), [] as [&str; 0], "DNS knows no case");
    let needs: Vec<&str> = project.services[0]
        .spec
        .depends_on
        .iter()
        .map(|d| d.service.name())
        .collect();
    assert_eq!(needs, ["cache-db", "mail"]);
    let shown = bad("services:\n  a_b: {image: a}\n  a-b: {image: a}\n");
    assert!(shown.contains("'a-b' and 'a_b' are one name"), "{shown}");
}

#[test]
fn containers_hosts_aliases_and_links_name_a_service() {
    let project = good(
        "services:\n  db:\n    image: a\n    container_name: store-db\n    hostname: wiki_db\n    \
         networks: {default: {aliases: [api.internal, db]}}\n  app: {image: a, links: ['db:sql', db]}\n",
    );
    assert_eq!(
        names(&project, 0),
        ["api.internal", "sql", "store-db", "wiki_db"]
    );
    assert_eq!(project.services[1].spec.depends_on[0].service.name(), "db");
    assert_eq!(project.warnings, []);
    let long = good("services: {db: {image: a, container_name: db.example.com, hostname: 'a..b'}}");
    assert_eq!(names(&long, 0), ["db.example.com"]);
    assert!(
        long.warnings[0]
            .text
            .contains("hostname is not honoured for 'a..b'")
    );
    let two = good("services: {a: {image: x, links: ['b:c']}, b: {image: x}, c: {image: x}}");
    assert!(
        two.warnings[0].text.contains("means another service too"),
        "{:?}",
        two.warnings
    );
}

#[test]
fn a_dependent_that_restarts_with_a_service_follows_its_edition() {
    let edition = |image: &str| {
        let text = format!(
            "services:\n  a: {{image: x, depends_on: {{b: {{condition: service_started, restart: true}}}}}}\n  \
             b: {{image: {image}}}\n  c: {{image: x, depends_on: [b]}}\n"
        );
        let project = good(&text);
        (
            project.services[0].spec.edition.clone(),
            project.services[2].spec.edition.clone(),
        )
    };
    assert_eq!(edition("one"), edition("one"));
    assert_ne!(edition("one").0, edition("two").0);
    assert_eq!(edition("two").1, None);
}

#[test]
fn of_two_entries_for_one_thing_the_later_counts() {
    let project = good(
        "services:\n  a:\n    image: x\n    environment: [TZ=UTC, M=1, TZ=Europe/Berlin]\n    \
         labels: [a=1, a=2]\n",
    );
    let spec = &project.services[0].spec;
    assert_eq!(
        spec.environment,
        variables(&[("M", "1"), ("TZ", "Europe/Berlin")])
    );
    assert_eq!(spec.labels, variables(&[("a", "2")]));
}

#[test]
fn the_volumes_of_another_service_are_mounted_where_it_has_them() {
    let project = good(
        "services:\n  a: {image: x, volumes: ['data:/data', '/b:/b']}\n  \
         c: {image: x, volumes: ['/own:/b'], volumes_from: ['a:ro']}\nvolumes: {data: {name: d}}\n",
    );
    let mounts = project.services[1].spec.volumes.iter();
    let mounts: Vec<(&str, bool)> = mounts.map(|v| (v.source.as_str(), v.read_only)).collect();
    assert_eq!(mounts, [("/own", false), ("d", true)]);
}

#[test]
fn the_file_may_ask_for_the_name_of_its_project() {
    let web = "services: {web: {image: a, environment: [\"A=${COMPOSE_PROJECT_NAME}\", COMPOSE_PROJECT_NAME]}}";
    for (head, expected) in [
        ("", "shop"),
        ("name: My-Blog\n", "my-blog"),
        ("name: ${HOME:+at}-home\n", "at-home"),
    ] {
        let project = good(&format!("{head}{web}"));
        let environment = &project.services[0].spec.environment;
        assert_eq!(project.name, expected);
        assert_eq!(
            (&*environment["A"], &*environment["COMPOSE_PROJECT_NAME"]),
            (expected, expected)
        );
        assert_eq!(project.origin.is_of_folder, head.is_empty());
    }
}
