//! Operators of single namespaces store nothing that a node would later apply outside of their rights.

use super::*;
use crate::model::{BackupPolicy, ContainerOptions, ImageRef, ItemKind, VolumeMount};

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

// docs/operate/security.md: one namespace takes all
#[test]
fn a_namespace_gets_half_of_what_the_others_leave() {
    for (kind, prefix, bytes, most, what) in [
        (ItemKind::Config, "c", 1, 500, "500 configs"),
        (ItemKind::Secret, "s", 1, 500, "500 secrets"),
        (ItemKind::Config, "c", 32 << 10, 128, "4194304 bytes"),
        (ItemKind::Config, "alert-rule.", 1, 100, "100 alert rules"),
        (ItemKind::Secret, "logs.", 1, 50, "50 alert receivers"),
    ] {
        let put = |namespace: &str, count: usize| -> Vec<Command> {
            let one = |n| Command::PutItem {
                kind,
                item: format!("{namespace}/{prefix}{n}").parse().unwrap(),
                new: NewItem {
                    stored: vec![0; bytes].into(),
                    boxes: [].into(),
                    labels: None,
                    existing: None,
                },
            };
            (0..count).map(one).collect()
        };
        let empty = Desired::default();
        assert_eq!(check_commands(&empty, &put("blog", most)), Ok(()));
        let full = preview(&empty, &put("blog", most)).unwrap();
        let refused = check_commands(&full, &put("blog", most + 1)).unwrap_err();
        assert!(refused.to_string().contains(what), "{refused}");
        assert_eq!(check_commands(&full, &put("shop", most / 2)), Ok(()));
        assert!(check_commands(&full, &put("shop", most / 2 + 1)).is_err());
        // The share of `blog` has shrunk, and it can still update its items.
        let both = preview(&full, &put("shop", 4)).unwrap();
        assert_eq!(check_commands(&both, &put("blog", most)), Ok(()));
    }
    let services = (0..=5_000).map(|n| deploy(&format!("blog/s{n}"), spec("web:1")));
    let refused = check_commands(&Desired::default(), &services.collect::<Vec<_>>());
    assert!(refused.unwrap_err().to_string().contains("5000 services"));
}

#[test]
fn a_container_may_have_a_command_and_read_the_time_zone() {
    let check = |image, source: &str, read_only| {
        check_confined(&ServiceSpec {
            command: vec!["serve".to_owned()],
            volumes: vec![VolumeMount {
                source: source.to_owned(),
                target: "/x".to_owned(),
                read_only,
                ..VolumeMount::default()
            }],
            ..spec(image)
        })
    };
    assert_eq!(check("web:1", "/etc/localtime", true), Ok(()));
    assert_eq!(check("", "/etc/localtime", true), Err(Escape::Process));
    for (source, read_only) in [
        ("/etc/localtime", false),
        ("/etc/localtime/../hosts", true),
        ("/etc", true),
    ] {
        assert_eq!(
            check("web:1", source, read_only),
            Err(Escape::HostPath(source.to_owned()))
        );
    }
}

#[test]
fn no_chain_of_joins_and_no_held_update_leads_to_a_privileged_container() {
    let with = |privileged, joins: Option<&str>| {
        let mut spec = spec("app:1");
        ContainerOptions {
            privileged,
            pid: joins.map(|name| format!("service:{name}")),
            ..ContainerOptions::default()
        }
        .put_into(&mut spec);
        spec
    };
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("blog/agent", with(true, None)), 1);
    write(
        &mut document,
        deploy("blog/helper", with(false, Some("agent"))),
        2,
    );
    let (mine, harmless) = (
        deploy("blog/mine", with(false, Some("helper"))),
        deploy("blog/agent", with(false, None)),
    );
    let refused = Err(Rejection::Escapes {
        service: key("blog/mine"),
        escape: Escape::Joins("agent".to_owned()),
    });
    let both = [harmless.clone(), mine];
    assert_eq!(check_commands(&document.snapshot(), &both), refused);
    write(&mut document, harmless, 3);
    assert_eq!(check_commands(&document.snapshot(), &both), refused);
    write(
        &mut document,
        Command::Rollout {
            service: key("blog/agent"),
            revision: None,
            change: RolloutChange::Finish,
        },
        4,
    );
    assert_eq!(check_commands(&document.snapshot(), &both), Ok(()));
}
