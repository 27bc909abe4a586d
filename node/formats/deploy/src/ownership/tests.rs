use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{ContentId, ServiceSpec};

use super::judge::{DeployContext, Place, place, runs_same};
use super::{checkouts, known};
use crate::tests::{known_service, read, volume};
use crate::{Checkout, Facts, Options};

const STACK: &str = "
services:
  web: {image: nginx:1.29, volumes: ['/srv/html:/usr/share/nginx/html:ro']}
  db: {image: 'postgres:16', volumes: ['data:/var/lib/postgresql/data']}
volumes: {data: {}}
";

#[derive(Default)]
struct Cluster(Snapshot);

impl Cluster {
    /// Adds the project's services, marked as created by `made_by`.
    fn with(mut self, project: &Project, made_by: Option<&str>) -> Self {
        for service in &project.services {
            let mut known = known_service(&service.key.to_string(), service.spec.clone());
            known.spec.policy.project = made_by.map(str::to_owned);
            self.0.services.push(known);
        }
        self
    }

    fn with_data(names: &[&str]) -> Self {
        Self(Snapshot {
            volumes: names.iter().map(|name| volume(name, "n1")).collect(),
            ..Snapshot::default()
        })
    }

    /// The namespace that a project would get, or the refusal with its advice.
    fn place(&self, project: &Project, is_named: bool) -> Result<Place, String> {
        let deploy = DeployContext {
            project,
            is_named,
            checkout: &Checkout::default(),
            snapshot: &self.0,
            known: &known(project, &self.0),
        };
        place(&deploy)
            .map_err(|refusal| format!("{refusal}; {}", refusal.advice().unwrap_or_default()))
    }
}

#[test]
fn two_projects_have_services_of_one_name() {
    let blog = read(STACK, "/srv/blog", None, None);
    let other = STACK.replace("nginx", "ghost");
    let forum = read(&other, "/srv/forum", None, None);
    let cluster = Cluster::default().with(&blog, Some("blog"));
    assert_eq!(cluster.place(&blog, false), Ok(Place::Own));
    assert_eq!(cluster.place(&forum, false), Ok(Place::Own));
}

#[test]
fn a_project_that_has_only_its_last_folder_on_record_takes_no_other() {
    let site = |folder| read("services: {web: {image: isso}}", folder, None, None);
    let Cluster(mut snapshot) = Cluster::default().with(&site("/blog/isso"), Some("isso"));
    let files = serde_json::json!({
        "name": "isso/compose.isso", "version": 1, "updated": 0, "content": ContentId::of(b""),
        "labels": {"io.dunlin.folder": "/blog/isso"},
    });
    snapshot
        .secrets
        .push(serde_json::from_value(files).unwrap());
    let is_taken = |folder, remote: &str, path: &str| {
        let checkout = Checkout {
            remote: Some(remote.to_owned()),
            path: Some(path.to_owned()),
            ..Checkout::default()
        };
        let options = Options {
            checkout,
            ..Options::default()
        };
        checkouts::check(&site(folder), &options, &Facts::default(), &snapshot).is_ok()
    };
    assert!(is_taken("/blog/isso", "git.example/blog", "isso"));
    assert!(!is_taken("/shop/isso", "git.example/shop", "isso"));
    assert!(!is_taken("/shop/isso", "git.example/shop", ""));
    // A pipeline clones the repository of that name into a fresh folder.
    assert!(is_taken("/builds/7/isso", "git.example/isso", ""));
}

#[test]
fn a_project_in_another_folder_does_not_begin_with_empty_volumes() {
    let one = read(STACK, "/srv/release-1", None, None);
    let two = read(STACK, "/srv/release-2", None, None);
    let cluster = Cluster::default().with(&one, Some("release-1"));
    let refused = cluster.place(&two, false).unwrap_err();
    assert!(refused.contains("`-p release-1` updates it"), "{refused}");
    assert!(
        refused.contains("`-p release-2` makes a second one"),
        "{refused}"
    );
    // One service more is still the same project.
    let more = format!(
        "{}  cache: {{image: redis}}\n",
        STACK.replace("volumes: {data: {}}\n", "")
    );
    let more = format!("{more}volumes: {{data: {{}}}}\n");
    let more = read(&more, "/srv/release-2", None, None);
    assert!(cluster.place(&more, false).is_err());
    // A matching database alone does not make two projects the same.
    let db = "services: {db: {image: postgres, volumes: ['data:/var/lib/postgresql/data']}}\n";
    let blog = read(
        &format!("{db}volumes: {{data: {{}}}}\n"),
        "/srv/blog",
        None,
        None,
    );
    assert_eq!(cluster.place(&blog, false), Ok(Place::Own));
    // An explicit project name settles the question, including one given in the file.
    let named = read(STACK, "/srv/release-2", Some("release-2"), None);
    assert_eq!(cluster.place(&named, true), Ok(Place::Own));
    let in_file = read(
        &format!("name: copy\n{STACK}"),
        "/srv/release-2",
        None,
        None,
    );
    assert_eq!(cluster.place(&in_file, false), Ok(Place::Own));
    // Without data there is nothing to lose.
    let stateless = "services: {web: {image: nginx}}\n";
    let one = read(stateless, "/srv/release-1", None, None);
    let two = read(stateless, "/srv/release-2", None, None);
    let cluster = Cluster::default().with(&one, Some("release-1"));
    assert_eq!(cluster.place(&two, false), Ok(Place::Own));
}

#[test]
fn other_peoples_projects_of_the_same_images_are_no_copies() {
    let stack = |password: &str| {
        let environment = format!("{{image: 'postgres:16', environment: {{PASSWORD: {password}}}");
        STACK.replace("{image: 'postgres:16'", &environment)
    };
    let refuses = |(one, text): (&str, &str), (two, other): (&str, &str)| {
        let [one, two] = [(text, one), (other, two)].map(|(t, f)| read(t, f, None, None));
        let cluster = Cluster::default().with(&one, Some(&one.name));
        cluster.place(&two, false).is_err()
    };
    let (a, b) = (stack("a"), stack("b"));
    assert!(!refuses(
        ("/srv/flask-example", &a),
        ("/srv/java-example", &b)
    ));
    for other in ["/srv/shop-staging", "/srv/shop-with-cache"] {
        assert!(!refuses(("/srv/shop", &a), (other, &b)), "{other}");
    }
    assert!(refuses(
        ("/srv/flask-example", &a),
        ("/srv/java-example", &a)
    ));
    for (one, two) in [
        ("/srv/a3f9c21", "/srv/77cd01e"),
        ("/srv/shop", "/srv/shop-new"),
        ("/srv/shop-v1.2", "/srv/shop-v2.0"),
    ] {
        assert!(refuses((one, &a), (two, &b)), "{one} {two}");
    }
}

#[test]
fn what_an_earlier_release_put_into_default_is_updated_there() {
    let stored = read(STACK, "/srv/shop", None, Some("default"));
    let cluster = Cluster::default().with(&stored, None);
    let shop = read(&STACK.replace(":16", ":17"), "/srv/shop", None, None);
    assert_eq!(cluster.place(&shop, false), Ok(Place::Default));
    // From then on the project is recognized, regardless of changes to its file.
    let cluster = Cluster::default().with(&stored, Some("shop"));
    let changed = read(
        &STACK.replace("postgres", "mariadb"),
        "/srv/shop",
        None,
        None,
    );
    assert_eq!(cluster.place(&changed, false), Ok(Place::Default));
    // The project's data alone is enough to recognize it.
    let cluster = Cluster::with_data(&["default/shop_data"]);
    assert_eq!(cluster.place(&shop, false), Ok(Place::Default));
    let cluster = Cluster::with_data(&["shop/shop_data", "default/shop_data"]);
    assert_eq!(cluster.place(&shop, false), Ok(Place::Own));
}

#[test]
fn what_may_be_of_another_project_is_refused() {
    let stored = read(STACK, "/srv/shop", None, Some("default"));
    let cluster = Cluster::default().with(&stored, None);
    // Another image: the same project, or another one?
    let changed = read(
        &STACK.replace("postgres", "mariadb"),
        "/srv/shop",
        None,
        None,
    );
    let refused = cluster.place(&changed, false).unwrap_err();
    assert!(
        refused.contains("'web', 'db'") || refused.contains("'db', 'web'"),
        "{refused}"
    );
    assert!(refused.contains("`-n default` updates them"), "{refused}");
    let meant = read(
        &STACK.replace("postgres", "mariadb"),
        "/srv/shop",
        None,
        Some("default"),
    );
    assert_eq!(cluster.place(&meant, false), Ok(Place::Own));
    // Another folder, the same services: their data has the name of the project.
    let moved = read(STACK, "/srv/release-2", None, None);
    let refused = cluster.place(&moved, false).unwrap_err();
    assert!(
        refused.contains("`-p shop` updates them with their volumes"),
        "{refused}"
    );
    let named = read(STACK, "/srv/release-2", Some("release-2"), None);
    assert_eq!(cluster.place(&named, true), Ok(Place::Own));
    // A namespace on the command line must not lose the data either.
    let moved = read(STACK, "/srv/release-2", None, Some("default"));
    let refused = cluster.place(&moved, false).unwrap_err();
    assert!(
        refused.contains("`-p shop` updates it with its data"),
        "{refused}"
    );
    // One small service in common does not make two projects the same.
    let small = read(
        "services: {cache: {image: redis}}\n",
        "/srv/shop",
        None,
        Some("default"),
    );
    let cluster = Cluster::default().with(&small, None);
    let blog = "services: {cache: {image: redis}, app: {image: blog}}\n";
    assert!(
        cluster
            .place(&read(blog, "/srv/blog", None, None), false)
            .is_err()
    );
}

#[test]
fn projects_in_one_namespace_replace_nothing_of_each_other() {
    let blog = read(STACK, "/srv/blog", Some("blog"), Some("prod"));
    let cluster = Cluster::default().with(&blog, Some("blog"));
    let text = STACK.replace("nginx", "ghost").replace("data:", "rows:");
    let forum = read(&text, "/srv/forum", Some("forum"), Some("prod"));
    let refused = cluster.place(&forum, true).unwrap_err();
    assert!(
        refused.contains("'prod/web' belongs to project 'blog'"),
        "{refused}"
    );
    // Build servers check out into a new folder each time.
    let stateless = "services: {web: {image: 'shop:1'}}\n";
    let one = read(stateless, "/build/123", None, Some("prod"));
    let two = read(
        &stateless.replace(":1", ":2"),
        "/build/124",
        None,
        Some("prod"),
    );
    let cluster = Cluster::default().with(&one, Some("123"));
    assert_eq!(cluster.place(&two, false), Ok(Place::Own));
    let run = Cluster::default().with(&one, Some(""));
    let other = read(
        "services: {web: {image: nginx}}\n",
        "/srv/shop",
        None,
        Some("prod"),
    );
    assert!(
        run.place(&other, false)
            .unwrap_err()
            .contains("dunlin rm prod/web")
    );
}

fn of_image(image: &str) -> ServiceSpec {
    ServiceSpec {
        image: image.to_owned(),
        ..ServiceSpec::default()
    }
}

#[test]
fn images_are_compared_by_their_repository() {
    let runs = |ours: &str, theirs: &str| {
        let mut project = read("services: {web: {image: a}}\n", "/srv/shop", None, None);
        ours.clone_into(&mut project.services[0].spec.image);
        runs_same(&project.services[0], &of_image(theirs))
    };
    assert!(runs("nginx:1", "nginx:2"));
    assert!(runs("nginx", "docker.io/library/nginx@sha256:00"));
    assert!(runs("localhost:5000/shop", "localhost:5000/shop:2"));
    assert!(!runs("localhost:5000/shop", "localhost:5000/blog"));
    assert!(!runs("nginx", ""));
    let text = "services: {web: {build: .}}\n";
    let built = read(text, "/srv/release-2", None, None);
    let runs = |image: &str| runs_same(&built.services[0], &of_image(image));
    assert!(runs("release-1-web:dunlin-0123456789ab") && !runs("nginx"));
}
