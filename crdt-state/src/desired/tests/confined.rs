//! Operators of single namespaces store nothing that a node would later apply outside of their rights.

use super::*;
use crate::model::{BackupPolicy, ImageRef, ItemKind, VolumeMount};

fn push(tag: &str, content: &'static str) -> Command {
    Command::PutItem {
        kind: ItemKind::Config,
        item: ImageRef::pushed_key("blog", tag).unwrap(),
        new: NewItem {
            stored: Bytes::from(content),
            boxes: [].into(),
            labels: None,
            existing: None,
        },
    }
}

#[test]
fn a_policy_names_no_volume_of_another_namespace() {
    let check = |volume: &str| {
        let mut web = spec("web:1");
        web.policy
            .backups
            .insert(volume.to_owned(), BackupPolicy::default());
        check_commands(&Desired::default(), &[deploy("blog/web", web)])
    };
    assert_eq!(check("data"), Ok(()));
    let (service, escape) = (key("blog/web"), Escape::Foreign("default/data".to_owned()));
    assert_eq!(
        check("default/data"),
        Err(Rejection::Escapes { service, escape })
    );
}

#[test]
fn a_push_reaches_no_service_that_has_a_path_of_the_host() {
    let privileged = |image| ServiceSpec {
        volumes: vec![VolumeMount {
            source: "/srv".to_owned(),
            target: "/host".to_owned(),
            ..VolumeMount::default()
        }],
        ..spec(image)
    };
    let with_command = ServiceSpec {
        command: vec!["serve".to_owned()],
        ..spec("web:1")
    };
    let mut document = Document::new(actor(1));
    write(&mut document, push("agent:1", "agent:1"), 1);
    write(
        &mut document,
        deploy("blog/agent", privileged("agent:1")),
        2,
    );
    write(&mut document, deploy("blog/web", with_command), 3);
    write(&mut document, deploy("shop/web", privileged("web:1")), 4);
    let check = |command| check_commands(&document.snapshot(), &[command]);

    assert_eq!(check(push("web:1", "web:1")), Ok(()));
    let removal = Command::RemoveItem {
        kind: ItemKind::Config,
        item: ImageRef::pushed_key("blog", "agent:1").unwrap(),
    };
    for command in [
        push("agent:1", "agent:1"),
        push("agent:2", "agent:2"),
        push("agent:1", "docker.io/library/agent:1"),
        push("agent:1", "web:1"),
        removal,
    ] {
        assert_eq!(
            check(command),
            Err(Rejection::PrivilegedImage(key("blog/agent")))
        );
    }
}
