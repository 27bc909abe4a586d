use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_compose::{self as compose, Asked, ComposeError};
use dunlin_state::model::ServiceKey;

use super::*;

const FILE: &str = "
services:
  web: {image: a, depends_on: [api], configs: [site], ports: ['80:80']}
  api: {image: a, links: [db]}
  db: {image: a}
  mail: {image: a, configs: [post], isolation: hyperv}
configs: {site: {content: a}, post: {content: b}}
";

/// The project that remains when the named services of a file are selected.
fn chosen(text: &str, names: &str, with_needed: bool) -> Result<Project, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("compose.yaml");
    std::fs::write(&path, text).unwrap();
    let choice = Choice {
        names: names.split(',').map(str::to_owned).collect(),
        with_needed,
    };
    let asked = Asked {
        project: Some("shop"),
        choice: Some(&choice),
        ..Asked::default()
    };
    let read = compose::load(&[PathBuf::from(&path)], &asked, &BTreeMap::new());
    let shown = |faults: Vec<ComposeError>| {
        let faults = faults.iter().map(|fault| fault.message.clone());
        faults.collect::<Vec<_>>().join("\n")
    };
    let mut project = read.map_err(shown)?;
    choose(&mut project, &choice).map_err(|refusal| refusal.to_string())?;
    Ok(project)
}

fn names<'k>(keys: impl Iterator<Item = &'k ServiceKey>) -> Vec<&'k str> {
    keys.map(ServiceKey::name).collect()
}

#[test]
fn named_services_bring_those_that_they_need() {
    for (words, with_needed, there, left) in [
        ("web", true, vec!["web", "api", "db"], vec!["mail"]),
        ("api,mail", true, vec!["api", "db", "mail"], vec!["web"]),
        ("web", false, vec!["web"], vec!["api", "db", "mail"]),
    ] {
        let project = chosen(FILE, words, with_needed).unwrap();
        assert_eq!(names(project.services.iter().map(|s| &s.key)), there);
        assert_eq!(names(project.origin.left_out.iter()), left, "{words}");
    }
    let web = chosen(FILE, "web", true).unwrap();
    assert_eq!((web.items.len(), web.items[0].key.name()), (1, "site"));
    assert_eq!(web.warnings, [], "those of others");
    let mail = chosen(FILE, "mail", true).unwrap();
    assert_eq!(mail.warnings.len(), 1);
}

#[test]
fn a_service_that_is_not_there_is_refused() {
    let refused = chosen(FILE, "wbe", true).unwrap_err();
    assert!(refused.contains("no service 'wbe'"), "{refused}");
}

#[test]
fn faults_of_others_do_not_matter() {
    let mut text = FILE.replace("configs: {", "configs: {lost: {file: ./lost}, ");
    // A port and a name that are taken, a missing file, a dependency cycle, and no image.
    text = text.replace(
        "\n  mail:",
        "
  web.old: {image: a, ports: ['80:80']}
  first: {image: a, depends_on: [last], env_file: ./lost}
  last: {image: a, depends_on: [first], configs: [lost]}
  nothing: {ports: ['80:80', '70000:1']}
  mail:",
    );
    let web = chosen(&text, "web", true).unwrap();
    assert_eq!(
        names(web.services.iter().map(|s| &s.key)),
        ["web", "api", "db"]
    );
    let alone = chosen(&text, "web.old", true).unwrap();
    assert_eq!(alone.services[0].spec.ports.len(), 1);
    for (name, expected) in [
        ("web,web.old", vec!["port 80 is published by"]),
        (
            "last",
            vec!["wait for each other", "cannot read", "cannot read"],
        ),
        ("nothing", vec!["has no image", "70000"]),
    ] {
        let faults = chosen(&text, name, true).unwrap_err();
        assert_eq!(faults.lines().count(), expected.len(), "{name}: {faults}");
        for text in expected {
            assert!(faults.contains(text), "{name}: {faults}");
        }
    }
}
