//! Several replicas on data meant for one.

use super::*;
use crate::model::{Aim, Autoscale, Metric, VolumeMount};

fn database() -> ServiceSpec {
    let data = VolumeMount {
        source: "shop_db".to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    };
    ServiceSpec {
        volumes: vec![data],
        ..spec("postgres")
    }
}

fn replicated(spec: ServiceSpec, replicas: u32) -> Command {
    Command::Deploy {
        service: key("db"),
        spec: Box::new(spec),
        replicas: Some(replicas),
    }
}

fn asks(document: &Document, command: &Command) -> bool {
    let before = document.snapshot();
    let after = preview(&before, std::slice::from_ref(command)).unwrap();
    before.services.iter().any(|(key, old)| {
        SharedData::between(key, old, &after.services[key], || document.history(key)).is_some()
    })
}

#[test]
fn a_second_replica_on_the_data_of_the_first_needs_a_word() {
    let mut document = Document::new(actor(1));
    let new = replicated(database(), 2);
    assert!(!asks(&document, &new), "the file of a new service says so");
    write(&mut document, deploy("db", database()), 1);
    write(&mut document, deploy("web", spec("nginx")), 1);
    let follows = ServiceSpec {
        autoscale: Some(Box::new(Autoscale {
            min: 1,
            max: 5,
            targets: [(Metric::Cpu, Aim::Each(500))].into(),
            ..Autoscale::default()
        })),
        ..database()
    };
    for command in [
        scale("db", 2),
        replicated(database(), 3),
        deploy("db", follows),
    ] {
        assert!(asks(&document, &command), "{command:?}");
    }
    for command in [
        scale("db", 1),
        scale("db", 0),
        scale("web", 9),
        deploy("db", database()),
    ] {
        assert!(!asks(&document, &command), "{command:?}");
    }
}

#[test]
fn what_has_had_several_is_not_asked_about_again() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("db", database()), 1);
    write(&mut document, scale("db", 2), 2);
    assert!(!asks(&document, &scale("db", 3)));
    write(&mut document, scale("db", 1), 3);
    assert!(!asks(&document, &scale("db", 2)));

    // Earlier scaling without such data does not count.
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("db", spec("postgres")), 1);
    write(&mut document, scale("db", 2), 2);
    write(&mut document, scale("db", 1), 3);
    write(&mut document, deploy("db", database()), 4);
    assert!(asks(&document, &scale("db", 2)));
}
