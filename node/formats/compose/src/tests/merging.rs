//! Projects that are spread over files.

use std::path::{Path, PathBuf};

use dunlin_state::model::ServiceSpec;

use super::super::project::parse_merged;
use super::super::{ComposeError, Context, Project};
use super::{FakeFiles, shown, variables};

fn merged(text: &str, files: &[(&str, &str)]) -> Result<Project, Vec<ComposeError>> {
    let overrides = files.iter().filter(|(name, _)| name.contains("override"));
    let overrides: Vec<PathBuf> = overrides.map(|(name, _)| PathBuf::from(*name)).collect();
    let known = variables(&[("TAG", "7")]);
    let files = FakeFiles(variables(files));
    let context = Context {
        file: "compose.yaml",
        directory: Some(Path::new("/srv/shop")),
        project: None,
        namespace: None,
        variables: &known,
        files: &files,
    };
    parse_merged(text, &overrides, &context, None)
}

#[track_caller]
fn good(text: &str, files: &[(&str, &str)]) -> Project {
    merged(text, files).unwrap_or_else(|errors| panic!("{}", shown(&errors)))
}

#[track_caller]
fn bad(text: &str, files: &[(&str, &str)]) -> String {
    shown(&merged(text, files).expect_err("faulty"))
}

fn spec<'p>(project: &'p Project, name: &str) -> &'p ServiceSpec {
    let service = project.services.iter().find(|s| s.key.name() == name);
    &service.expect("the service").spec
}

const BASE: &str = "
services:
  web:
    image: web:1
    command: [run, slowly]
    environment: {A: 1, B: 2}
    ports: ['80:80']
    labels: [x=1]
    volumes: ['data:/data', '/old:/conf']
    healthcheck: {test: [CMD, one], interval: 5s}
    depends_on: [db]
  db: {image: db, user: root}
volumes: {data: }
";

#[test]
fn a_later_file_changes_what_an_earlier_one_says() {
    let over = "
services:
  web:
    image: web:${TAG}
    command: [go]
    environment: ['B=3', 'C=4']
    ports: ['443:443']
    labels: {x: 2}
    volumes: ['/new:/conf']
    healthcheck: {test: [CMD, two]}
    depends_on: {cache: {condition: service_healthy}}
  cache: {image: cache}
";
    let project = good(BASE, &[("/srv/shop/override.yaml", over)]);
    let web = spec(&project, "web");
    assert_eq!(
        (web.image.as_str(), &web.command[..]),
        ("web:7", &["go".to_owned()][..])
    );
    assert_eq!(
        web.environment,
        variables(&[("A", "1"), ("B", "3"), ("C", "4")])
    );
    let ports: Vec<u16> = web.ports.iter().map(|port| port.target).collect();
    assert_eq!((ports, web.labels["x"].as_str()), (vec![80, 443], "2"));
    let mounts: Vec<&str> = web.volumes.iter().map(|v| v.source.as_str()).collect();
    assert_eq!(mounts, ["shop_data", "/new"]);
    assert_eq!(web.health.as_ref().map(|h| h.interval_ms), Some(5_000));
    assert_eq!((web.depends_on.len(), project.services.len()), (2, 3));
}

#[test]
fn tags_take_away_or_replace() {
    let over = "
services:
  web:
    ports: !override ['81:81']
    environment: !reset {}
    labels: !reset null
  db: {user: !reset x}
";
    let project = good(BASE, &[("/override", over)]);
    let web = spec(&project, "web");
    assert_eq!((web.ports.len(), web.ports[0].target), (1, 81));
    assert!(web.environment.is_empty() && web.labels.is_empty());
    assert_eq!(spec(&project, "db").user, None);
    // With a single file, the tags have nothing to override.
    let alone = good("services: {a: {image: !override b, user: !reset c}}", &[]);
    assert_eq!(
        (spec(&alone, "a").image.as_str(), &spec(&alone, "a").user),
        ("b", &None)
    );
}

#[test]
fn documents_of_one_file_are_merged_too() {
    let project = good(
        "services: {a: {image: b, user: c}}\n---\nservices: {a: {user: d}}\n",
        &[],
    );
    assert_eq!(spec(&project, "a").user.as_deref(), Some("d"));
}

#[test]
fn faults_name_the_file_that_they_are_in() {
    let shown = bad(
        BASE,
        &[(
            "/override",
            "services:\n  web:\n    imag: x\n    ports: {a: b}\n",
        )],
    );
    assert!(shown.contains("--> /override:4:12"), "{shown}");
    assert!(
        shown.contains("it is given first at compose.yaml:7:12"),
        "{shown}"
    );
    let shown = bad(BASE, &[("/override", "services:\n  web:\n    imag: x\n")]);
    assert!(
        shown.contains("unknown key 'imag'") && shown.contains("/override:3:5"),
        "{shown}"
    );
}

/// The results are those of `docker compose config`.
#[test]
fn a_single_string_is_merged_like_a_list() {
    let forms: [fn(&str) -> String; 2] = [str::to_owned, |entry| format!("[{entry}]")];
    for (earlier, later) in forms.iter().flat_map(|one| forms.map(|other| (one, other))) {
        let file = |form: &dyn Fn(&str) -> String, name: &str, server: &str| {
            format!(
                "services: {{web: {{image: a, dns: {}, dns_search: {}, tmpfs: {}, env_file: {}}}}}",
                form(server),
                form(&format!("{name}.org")),
                form(&format!("/{name}")),
                form(&format!("{name}.env")),
            )
        };
        let over = file(&later, "b", "192.0.2.2");
        let files = [
            ("/srv/shop/override.yaml", over.as_str()),
            ("/srv/shop/a.env", "A=1\nC=1"),
            ("/srv/shop/b.env", "B=2\nC=2"),
        ];
        let project = good(&file(earlier, "a", "192.0.2.1"), &files);
        let web = spec(&project, "web");
        let options = web.container.as_ref().unwrap();
        assert_eq!(options.dns, ["192.0.2.1", "192.0.2.2"], "{over}");
        assert_eq!(options.dns_search, ["a.org", "b.org"]);
        assert_eq!(options.tmpfs, ["/a", "/b"]);
        let expected = variables(&[("A", "1"), ("B", "2"), ("C", "2")]);
        assert_eq!(web.environment, expected);
    }
}

#[test]
fn an_env_file_that_is_named_again_keeps_its_place() {
    let files = [
        (
            "/srv/shop/override.yaml",
            "services: {web: {env_file: a.env}}",
        ),
        ("/srv/shop/a.env", "A=1"),
        ("/srv/shop/b.env", "A=2"),
    ];
    let text = "services: {web: {image: a, env_file: [{path: a.env}, b.env]}}";
    assert_eq!(spec(&good(text, &files), "web").environment["A"], "2");
}

#[test]
fn a_service_may_begin_as_a_copy_of_another() {
    let text = "
services:
  one: {image: a, user: u, environment: {A: 1}, env_file: own.env}
  two: {extends: one, environment: {B: 2}}
  three: {extends: {service: two}, user: v}
  four: {extends: {file: ../common/base.yaml, service: base}}
";
    let files = [
        (
            "/srv/shop/../common/base.yaml",
            "services: {base: {extends: inner, env_file: b.env, volumes: ['./x:/x']}, inner: {image: i}}",
        ),
        ("/srv/shop/../common/b.env", "B=theirs"),
        ("/srv/shop/own.env", "O=own"),
    ];
    let project = good(text, &files);
    let three = spec(&project, "three");
    assert_eq!(
        (three.image.as_str(), three.user.as_deref()),
        ("a", Some("v"))
    );
    assert_eq!(
        three.environment,
        variables(&[("A", "1"), ("B", "2"), ("O", "own")])
    );
    let four = spec(&project, "four");
    assert_eq!(
        (four.image.as_str(), four.environment["B"].as_str()),
        ("i", "theirs")
    );
    assert_eq!(four.volumes[0].source, "/srv/common/x");
    let shown = bad("services: {a: {extends: b}, b: {extends: a}}", &[]);
    assert!(shown.contains("extend each other"), "{shown}");
    let shown = bad("services: {web: {extends: wbe2}, web2: {image: a}}", &[]);
    assert!(shown.contains("no service 'wbe2' to extend"), "{shown}");
    let shown = bad(
        "services:\n  a: {extends: {file: gone.yaml, service: b}}\n",
        &[],
    );
    assert!(
        shown.contains("cannot read /srv/shop/gone.yaml") && shown.contains(":2:7"),
        "{shown}"
    );
}

#[test]
fn other_files_are_included_with_their_folders_and_variables() {
    let text = "
include:
  - db/compose.yaml
  - {path: [tools.yaml, more.yaml], env_file: tools.env}
services:
  web: {image: web, depends_on: [db]}
  tool: {user: own}
";
    let files = [
        (
            "/srv/shop/db/compose.yaml",
            "services: {db: {image: 'db:${DB}', env_file: x.env, volumes: ['d:/d']}}\nvolumes: {d: }",
        ),
        ("/srv/shop/db/.env", "DB=9\nTAG=theirs"),
        ("/srv/shop/db/x.env", "X=1"),
        (
            "/srv/shop/tools.yaml",
            "services: {tool: {image: 'tool:$TAG-$MORE', user: theirs}}",
        ),
        ("/srv/shop/more.yaml", "services: {tool: {working_dir: /w}}"),
        ("/srv/shop/tools.env", "MORE=m"),
    ];
    let project = good(text, &files);
    let db = spec(&project, "db");
    assert_eq!(
        (db.image.as_str(), db.environment["X"].as_str()),
        ("db:9", "1")
    );
    assert_eq!(db.volumes[0].source, "shop_d");
    let tool = spec(&project, "tool");
    assert_eq!(
        (tool.image.as_str(), tool.user.as_deref()),
        ("tool:7-m", Some("own"))
    );
    assert_eq!(tool.working_dir.as_deref(), Some("/w"));
    let shown = bad(
        "include: [a.yaml]\nservices: {}",
        &[("/srv/shop/a.yaml", "include: [a.yaml]")],
    );
    assert!(shown.contains("includes itself"), "{shown}");
    let shown = bad("include: ['oci://x/y']\nservices: {a: {image: b}}", &[]);
    assert!(shown.contains("is not a file of this machine"), "{shown}");
}
