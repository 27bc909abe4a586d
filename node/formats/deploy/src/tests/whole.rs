//! Whole deploys on small clusters: the request for a file, and the effect of deploying the same file again.

mod steps;

use dunlin_api::{DeployService, ImageContent, Snapshot};
use dunlin_compose::{Choice, Project, RegularFile};
use dunlin_state::model::{ContentId, ServiceKey, ServiceSpec};

use super::{id, known_service, node, read, volume};
use crate::{
    Built, Deployment, Facts, Kind, OnDisk, Options, Pull, Refusal, Setting, Undecided, decide,
};

const SHOP: &str = "
services:
  web: {image: nginx, ports: ['80:80'], configs: [site], depends_on: [db]}
  db:
    image: postgres
    volumes: ['data:/data', '/srv/pg:/pg']
    deploy: {placement: {constraints: ['node.labels.a != b']}}
volumes: {data: {}}
configs: {site: {content: a}}
";

fn shop(text: &str) -> Project {
    read(text, "/srv/shop", None, None)
}

/// Two nodes; the caller is connected to the first.
fn cluster() -> Snapshot {
    let mut this = node("n1");
    this.this = true;
    Snapshot {
        at: 1_000_000_000,
        nodes: vec![this, node("n2")],
        ..Snapshot::default()
    }
}

/// Decides with the answers of a registry that has every image, and of a node whose copy is no newer than a service's.
fn with(
    project: &Project,
    options: &Options,
    mut facts: Facts,
    snapshot: &Snapshot,
) -> Result<Deployment, Undecided> {
    loop {
        let lookup = match decide(project, options, &facts, snapshot) {
            Err(Undecided::Images(lookup)) => lookup,
            other => return other,
        };
        let answers = lookup.questions.into_iter().map(|question| {
            let digest = match question.updates_of {
                Some(_) => question.known.clone(),
                None => Some("sha256:11".to_owned()),
            };
            let answer = ImageContent {
                image: question.image.clone(),
                digest,
                ..ImageContent::default()
            };
            (question, Some(answer))
        });
        facts.images.extend(answers);
    }
}

fn deploy(text: &str, snapshot: &Snapshot) -> Deployment {
    let decided = with(&shop(text), &Options::default(), Facts::default(), snapshot);
    decided.unwrap_or_else(|open| panic!("{open:?}"))
}

fn refused(project: &Project, options: &Options, snapshot: &Snapshot) -> Refusal {
    match with(project, options, Facts::default(), snapshot) {
        Err(Undecided::Refused(refusal)) => refusal,
        other => panic!("{other:?}"),
    }
}

/// The cluster's snapshot after a deploy.
fn after(deployment: &Deployment, mut before: Snapshot) -> Snapshot {
    for service in &deployment.request.services {
        before.services.retain(|one| one.service != service.service);
        let mut known = known_service(&service.service.to_string(), service.spec.clone());
        known.running = !service.stopped;
        before.services.push(known);
    }
    before
}

fn spec<'d>(deployment: &'d Deployment, name: &str) -> &'d ServiceSpec {
    let mut services = deployment.request.services.iter();
    let service = services.find(|one| one.service.name() == name);
    &service.unwrap_or_else(|| panic!("no {name}")).spec
}

fn names<'k>(keys: impl IntoIterator<Item = &'k ServiceKey>) -> Vec<&'k str> {
    keys.into_iter().map(ServiceKey::name).collect()
}

#[test]
fn the_same_file_again_changes_nothing() {
    let first = deploy(SHOP, &cluster());
    assert_eq!(spec(&first, "web").image, "nginx:latest@sha256:11");
    assert_eq!(spec(&first, "db").placement.constraints.len(), 2);
    assert!(first.request.decided_on.values().all(Option::is_none));
    assert_eq!(first.project.items.len(), 1);
    let then = after(&first, cluster());
    let looks = Options {
        is_look: true,
        ..Options::default()
    };
    for options in [Options::default(), looks] {
        let again = with(&shop(SHOP), &options, Facts::default(), &then).unwrap();
        assert_eq!(again.request.services, first.request.services);
        assert!(again.request.decided_on.values().all(Option::is_some));
    }
    // The order of constraints does not matter, including the order that an earlier release stored.
    let mut then = then;
    for known in &mut then.services {
        known.spec.placement.constraints.reverse();
    }
    let again = deploy(SHOP, &then);
    let known = then.service(&"shop/db".parse().unwrap()).unwrap();
    assert_eq!(*spec(&again, "db"), known.spec);
}

#[test]
fn a_new_content_is_a_new_edition() {
    let text = SHOP.replace(
        "site: {content: a}",
        "site: {content: a}}\nsecrets: {pw: {environment: OWN}",
    );
    let text = text.replace("image: postgres", "image: postgres\n    secrets: [pw]");
    let first = deploy(&text, &cluster());
    let mut then = after(&first, cluster());
    let changed = deploy(&text.replace("content: a", "content: b"), &then);
    assert_ne!(spec(&changed, "web").edition, spec(&first, "web").edition);
    assert_eq!(spec(&changed, "db"), spec(&first, "db"));
    // Only a node can detect that a secret has changed.
    let mut facts = Facts::default();
    let key = "shop/pw".parse().unwrap();
    facts.sealed.insert(key, ContentId::of(b"sealed anew"));
    let changed = with(&shop(&text), &Options::default(), facts, &then).unwrap();
    assert_ne!(spec(&changed, "db").edition, spec(&first, "db").edition);
    // A service without an edition comes from an earlier release and keeps running.
    for known in &mut then.services {
        known.spec.edition = None;
    }
    assert_eq!(spec(&deploy(&text, &then), "db").edition, None);
}

#[test]
fn a_renamed_service_goes_before_the_one_that_takes_its_place() {
    let then = after(&deploy(SHOP, &cluster()), cluster());
    let text = SHOP.replace("db:", "rows:").replace("[db]", "[rows]");
    let renamed = deploy(&text, &then);
    let services: Vec<(&str, bool)> = renamed
        .request
        .services
        .iter()
        .map(|one| (one.service.name(), one.stopped))
        .collect();
    assert_eq!(services, [("db", true), ("web", false), ("rows", false)]);
    assert_eq!(names(&renamed.stops), ["db"]);
    assert_eq!(names(&renamed.orphans), ["db"]);
    let note = "'db' is not in the file any more and is stopped: 'rows' continues with 'shop_data'";
    assert!(
        renamed.notes.iter().any(|one| one == note),
        "{:?}",
        renamed.notes
    );
    // An orphan that no service replaces is left alone.
    let text = "services: {web: {image: nginx, ports: ['80:80']}}\n";
    let fewer = deploy(text, &then);
    assert_eq!(fewer.request.services.len(), 1);
    assert_eq!((names(&fewer.orphans), fewer.stops.len()), (vec!["db"], 0));
}

#[test]
fn a_project_of_an_earlier_release_stays_where_it_is() {
    let text = "
services:
  web: {image: nginx}
  db: {image: postgres, volumes: ['data:/data']}
volumes: {data: {}}
";
    let stored = read(text, "/srv/shop", None, Some("default"));
    let mut then = cluster();
    for service in &stored.services {
        let known = known_service(&service.key.to_string(), service.spec.clone());
        then.services.push(known);
    }
    let own = decide(&shop(text), &Options::default(), &Facts::default(), &then);
    assert!(matches!(own, Err(Undecided::Elsewhere(namespace)) if namespace == "default"));
    let options = Options {
        is_moved: true,
        ..Options::default()
    };
    let moved = with(&stored, &options, Facts::default(), &then).unwrap();
    assert!(moved.notes[0].contains("stays in the namespace 'default'"));
    let runs_on = |one: &DeployService| one.runs_on;
    assert!(
        moved.request.services.iter().all(runs_on),
        "{:?}",
        moved.notes
    );
}

#[test]
fn an_open_question_comes_with_its_choices() {
    let then = after(&deploy(SHOP, &cluster()), cluster());
    let copy = read(SHOP, "/srv/shop-new", None, None);
    let refusal = refused(&copy, &Options::default(), &then);
    let settings = refusal.choices.iter().map(|choice| &choice.setting);
    let project = |name: &str| Setting::Project(name.to_owned());
    assert_eq!(
        settings.collect::<Vec<_>>(),
        [&project("shop"), &project("shop-new")]
    );
    // Either project name resolves the refusal.
    let named = Options {
        is_named: true,
        ..Options::default()
    };
    for name in ["shop", "shop-new"] {
        let project = read(SHOP, "/srv/shop-new", Some(name), None);
        let decided = with(&project, &named, Facts::default(), &then).unwrap();
        assert_eq!(decided.project.namespace, name);
    }
}

#[test]
fn images_are_built_before_and_looks_take_those_that_run() {
    let text = "services: {web: {build: .}, tool: {image: a}}\n";
    let open = decide(
        &shop(text),
        &Options::default(),
        &Facts::default(),
        &cluster(),
    );
    assert!(matches!(open, Err(Undecided::Builds(project)) if project.services.len() == 2));
    let mut facts = Facts::default();
    let built = Built::Image {
        image: "shop-web:dunlin-0123".to_owned(),
        digest: Some("id+content:0123".to_owned()),
        node: None,
        arch: None,
    };
    facts.built.insert("shop/web".parse().unwrap(), built);
    let first = with(&shop(text), &Options::default(), facts, &cluster()).unwrap();
    let image = "shop-web:dunlin-0123@id+content:0123";
    assert_eq!(spec(&first, "web").image, image);
    let looks = Options {
        is_look: true,
        ..Options::default()
    };
    let then = after(&first, cluster());
    let look = with(&shop(text), &looks, Facts::default(), &then).unwrap();
    assert_eq!(look.request.services, first.request.services);
}

#[test]
fn a_service_that_names_a_built_image_follows_each_build() {
    let project = shop("services: {web: {build: ., image: app}, worker: {image: 'app:latest'}}\n");
    let mut snapshot = cluster();
    for content in ["01", "01", "02"] {
        let mut facts = Facts::default();
        let built = Built::Image {
            image: format!("app:dunlin-{content}"),
            digest: Some(format!("id+content:{content}")),
            node: None,
            arch: None,
        };
        facts.built.insert("shop/web".parse().unwrap(), built);
        let deployed = with(&project, &Options::default(), facts, &snapshot).unwrap();
        assert_eq!(
            spec(&deployed, "worker").image,
            format!("app:dunlin-{content}@id+content:{content}")
        );
        snapshot = after(&deployed, cluster());
    }
    // No registry is asked for it when the service that builds it is left out.
    for kind in [Kind::Project, Kind::Once(Default::default())] {
        let options = Options {
            kind,
            choice: Some(Choice {
                names: vec!["worker".to_owned()],
                with_needed: false,
            }),
            ..Options::default()
        };
        let alone = decide(&project, &options, &Facts::default(), &snapshot).unwrap();
        let image = &alone.request.services[0].spec.image;
        assert_eq!(image, "app:dunlin-02@id+content:02");
    }
}

#[test]
fn an_image_that_was_rebuilt_by_hand_is_taken_but_not_by_a_rollback() {
    let project = shop("services: {web: {image: tool}}\n");
    let with_local = |digest: Option<&str>, is_kept: bool, snapshot: &Snapshot| {
        let mut facts = Facts {
            is_kept,
            ..Facts::default()
        };
        while let Err(Undecided::Images(lookup)) =
            decide(&project, &Options::default(), &facts, snapshot)
        {
            let answer = ImageContent {
                image: "tool".to_owned(),
                digest: digest.map(str::to_owned),
                local: digest.is_some(),
                ..ImageContent::default()
            };
            facts.images.extend(
                lookup
                    .questions
                    .into_iter()
                    .map(|one| (one, Some(answer.clone()))),
            );
        }
        decide(&project, &Options::default(), &facts, snapshot).unwrap()
    };
    let pinned = after(
        &with_local(Some("id+content:01"), false, &cluster()),
        cluster(),
    );
    for (is_kept, image) in [
        (false, "tool:latest@id+content:02"),
        (true, "tool:latest@id+content:01"),
    ] {
        assert_eq!(
            spec(&with_local(Some("id+content:02"), is_kept, &pinned), "web").image,
            image
        );
    }
    let plain = after(&with_local(None, false, &cluster()), cluster());
    assert_eq!(
        spec(&with_local(Some("id+content:02"), false, &plain), "web").image,
        "tool:latest@id+content:02"
    );
}

#[test]
fn a_small_file_travels_and_a_folder_keeps_its_service() {
    let text = "
services:
  web: {image: a, volumes: ['./site.conf:/etc/site.conf:ro']}
  db: {image: b, volumes: ['./new:/data'], x-dunlin: {disposable: [/data]}}
  lost: {image: c, volumes: ['./lost.conf:/etc/lost.conf']}
";
    let file = |mode| {
        OnDisk::File(RegularFile {
            bytes: b"listen 80".to_vec(),
            mode,
            uid: 7,
            gid: 7,
        })
    };
    let facts = |lost| Facts {
        is_node: true,
        paths: [
            ("/srv/shop/site.conf".to_owned(), file(0o644)),
            ("/srv/shop/new".to_owned(), OnDisk::Missing),
            ("/srv/shop/lost.conf".to_owned(), lost),
        ]
        .into(),
        ..Facts::default()
    };
    let options = Options::default();
    let missing = with(&shop(text), &options, facts(OnDisk::Missing), &cluster());
    let Err(Undecided::Refused(refusal)) = missing else {
        panic!("{missing:?}")
    };
    assert!(refusal.message.contains("lost.conf (of lost)"), "{refusal}");
    let first = with(&shop(text), &options, facts(file(0o600)), &cluster()).unwrap();
    assert_eq!(first.folders, [std::path::Path::new("/srv/shop/new")]);
    let web = spec(&first, "web");
    assert_eq!((web.volumes.len(), web.configs.len()), (0, 1));
    assert!(web.placement.constraints.is_empty());
    let constraints = &spec(&first, "db").placement.constraints;
    assert_eq!(constraints[0].value(), id("n1").to_string());
}

#[test]
fn a_deployed_service_keeps_its_tag_until_the_newest_is_requested() {
    let text = "services: {web: {image: 'nginx:1'}}\n";
    let mut then = cluster();
    let image = |image: &str| ServiceSpec {
        image: image.to_owned(),
        ..ServiceSpec::default()
    };
    let mut known = known_service("shop/web", image("nginx:1@sha256:00"));
    known.spec.policy.project = Some("shop".to_owned());
    then.services.push(known);
    let always = Options {
        pull: Some(Pull::Always),
        ..Options::default()
    };
    for (known, options, expected) in [
        (
            "nginx:1@sha256:00",
            &Options::default(),
            "nginx:1@sha256:00",
        ),
        ("nginx:1@sha256:00", &always, "nginx:1@sha256:11"),
        // Deployed without a digest, because no registry answered.
        ("nginx:1", &Options::default(), "nginx:1"),
        // The node has the same content.
        ("nginx:1", &always, "nginx:1"),
        (
            "nginx:0@sha256:00",
            &Options::default(),
            "nginx:1@sha256:11",
        ),
    ] {
        then.services[0].spec.image = known.to_owned();
        // Both the registry and the node report digest 11.
        let facts = Facts::default();
        let decided = with(&shop(text), options, facts, &then).unwrap();
        assert_eq!(spec(&decided, "web").image, expected, "{known}");
    }
}

#[test]
fn a_command_is_a_job_beside_its_service() {
    let then = after(&deploy(SHOP, &cluster()), cluster());
    let options = Options {
        kind: Kind::Once(dunlin_api::OneOff {
            command: vec!["migrate".to_owned()],
            ..Default::default()
        }),
        number: 1,
        choice: Some(Choice {
            names: vec!["db".to_owned()],
            with_needed: false,
        }),
        ..Options::default()
    };
    let decided = with(&shop(SHOP), &options, Facts::default(), &then).unwrap();
    let services = decided.request.services.iter().map(|one| &one.service);
    assert_eq!(names(services), ["db-run-000001"]);
    assert_eq!((decided.orphans.len(), decided.stops.len()), (0, 0));
    assert!(spec(&decided, "db-run-000001").job.is_some());
    // The job has the image of its service, and not the node's old copy of the tag.
    let mut then = then;
    let updated = "postgres:latest@sha256:22";
    let mut services = then.services.iter_mut();
    let db = services.find(|one| one.service.name() == "db").unwrap();
    db.spec.image = updated.to_owned();
    let decided = with(&shop(SHOP), &options, Facts::default(), &then).unwrap();
    assert_eq!(spec(&decided, "db-run-000001").image, updated);
}

#[test]
fn a_single_service_gets_the_subnet_of_the_network_that_it_joins() {
    let declared = "services: {db: {image: a, networks: [back]}}\n\
                    networks: {back: {internal: true, ipam: {config: [{subnet: 10.5.0.0/24}]}}}\n";
    let first = deploy(declared, &cluster());
    let (db, then) = (&first.request.services[0], after(&first, cluster()));
    let options = Options {
        kind: Kind::Single,
        ..Options::default()
    };
    let file = "services: {web: {image: a, networks: [back]}}\nnetworks: {back: {}}\n";
    for (namespace, is_joined) in [(db.service.namespace(), true), ("other", false)] {
        let project = read(file, "/srv/web", Some("web"), Some(namespace));
        let decided = with(&project, &options, Facts::default(), &then).unwrap();
        let web = &decided.request.services[0];
        let found = web.spec.attachments(&web.service).pop_first().unwrap().1;
        assert_eq!(
            found.subnet,
            is_joined.then(|| "10.5.0.0/24".parse().unwrap())
        );
        assert_eq!(found.internal, is_joined);
        dunlin_state::desired::check_spec(&web.spec).unwrap();
    }
}

#[test]
fn a_single_service_belongs_to_no_project() {
    let project = read(
        "services: {web: {image: a, volumes: ['data:/data']}}\nvolumes: {data: {name: data}}\n",
        "/srv/web",
        Some("web"),
        Some("prod"),
    );
    let mut then = cluster();
    then.volumes.push(volume("default/data", "n2"));
    let mut other = known_service("prod/old", ServiceSpec::default());
    other.spec.policy.project = Some("web".to_owned());
    then.services.push(other);
    let options = Options {
        kind: Kind::Single,
        ..Options::default()
    };
    let decided = with(&project, &options, Facts::default(), &then).unwrap();
    let web = spec(&decided, "web");
    assert_eq!(web.policy.project.as_deref(), Some(""));
    assert_eq!(web.volumes[0].source, "data");
    assert_eq!(decided.orphans, []);
}

#[test]
fn a_service_that_follows_a_range_keeps_the_version_that_it_has_got() {
    let file = |tag: &str| {
        let follow = "x-dunlin: {follow: {every: 5m, tag: ~1.4}}";
        format!("services:\n  web:\n    image: team/web:{tag}\n    {follow}\n")
    };
    let image = |written: &str, before: &Snapshot| {
        let deployment = deploy(&file(written), before);
        spec(&deployment, "web").image.clone()
    };
    let first = deploy(&file("1.4.2"), &cluster());
    assert_eq!(spec(&first, "web").image, "team/web:1.4.2@sha256:11");
    let mut then = after(&first, cluster());
    then.services[0].spec.image = "team/web:1.4.7@sha256:77".to_owned();
    assert_eq!(image("1.4.2", &then), "team/web:1.4.7@sha256:77");
    assert_eq!(image("1.4.8", &then), "team/web:1.4.8@sha256:11");
    assert_eq!(
        image("1.4.2-alpine", &then),
        "team/web:1.4.2-alpine@sha256:11"
    );
    let other = deploy(&file("1.4.2").replace("team/web", "team/shop"), &then);
    assert_eq!(spec(&other, "web").image, "team/shop:1.4.2@sha256:11");
}

#[test]
fn a_renamed_or_returning_service_goes_to_the_node_of_its_folder() {
    // A disposable folder does not become a volume, so it needs a pin.
    let service = "{image: a, volumes: ['./data:/data'], x-dunlin: {disposable: [/data]}}";
    let file = |name: &str| format!("services: {{{name}: {service}}}");
    let first = deploy(&file("db"), &cluster());
    let pin = &spec(&first, "db").placement.constraints;
    let mut then = after(&first, cluster());
    then.nodes
        .iter_mut()
        .for_each(|node| node.this = !node.this);
    assert_eq!(
        &spec(&deploy(&file("rows"), &then), "rows")
            .placement
            .constraints,
        pin
    );
    let facts = Facts {
        former: std::mem::take(&mut then.services),
        ..Facts::default()
    };
    let again = |snapshot: &Snapshot| {
        with(
            &shop(&file("db")),
            &Options::default(),
            facts.clone(),
            snapshot,
        )
        .unwrap()
    };
    assert_eq!(&spec(&again(&then), "db").placement.constraints, pin);
    then.nodes.remove(0);
    assert_ne!(&spec(&again(&then), "db").placement.constraints, pin);
}
