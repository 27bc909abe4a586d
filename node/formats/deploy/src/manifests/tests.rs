mod lifecycle;
mod objects;
mod releases;
mod warnings;

use dunlin_api::ChangedSecrets;
use dunlin_compose::Asked;
use dunlin_state::model::ContentId;

use super::*;
use crate::tests::{known_service, volume};
use crate::{Kept, services_of};

const SHOP: &str = include_str!("../../../../../examples/kubernetes/shop.yaml");

fn read(text: &str) -> Project {
    let kept = Kept::of_text("/shop/a.yaml".as_ref(), text);
    dunlin_kubernetes::load(&kept.files(), &kept.compose, &Asked::default(), &[]).unwrap()
}

fn settled(
    text: &str,
    secrets: Option<ChangedSecrets>,
    snapshot: &Snapshot,
) -> Result<Project, String> {
    let mut project = read(text);
    let facts = Facts {
        sealed: project
            .items
            .iter()
            .map(|item| (item.key.clone(), ContentId::of(&item.value)))
            .collect(),
        ..Facts::default()
    };
    let done = settle(
        &mut project,
        (
            &Options {
                secrets,
                ..Options::default()
            },
            &facts,
        ),
        snapshot,
        &mut Vec::new(),
    );
    done.map(|()| project)
        .map_err(|refusal| format!("{refusal}; {:?}", refusal.advice()))
}

fn deployed(text: &str) -> Snapshot {
    let project = settled(text, None, &Snapshot::default()).unwrap();
    let secrets = project
        .items
        .iter()
        .filter(|item| item.kind == ItemKind::Secret);
    Snapshot {
        services: services_of(&project)
            .into_iter()
            .map(|one| known_service(one.service.as_str(), one.spec))
            .collect(),
        secrets: secrets
            .map(|item| ItemSummary {
                name: item.key.clone(),
                version: 1,
                content: ContentId::of(&item.value),
                updated: 0,
                labels: item.labels.clone(),
                used_by: Vec::new(),
            })
            .collect(),
        ..Snapshot::default()
    }
}

#[test]
fn new_password_needs_a_choice() {
    let (mut snapshot, second) = (deployed(SHOP), SHOP.replace("change-me", "other"));
    settled(&second, None, &snapshot).unwrap_err();
    // As after `down`.
    snapshot.services.clear();
    snapshot.volumes.push(volume("claim.data@db.0", "n1"));
    settled(SHOP, None, &snapshot).unwrap();
    assert!(
        settled(&second, None, &snapshot)
            .unwrap_err()
            .contains("--keep-secrets")
    );
    let writes = |choice| {
        settled(&second, Some(choice), &snapshot)
            .unwrap()
            .items
            .iter()
            .any(|item| item.kind == ItemKind::Secret)
    };
    assert_eq!(
        (
            writes(ChangedSecrets::Keep),
            writes(ChangedSecrets::Replace)
        ),
        (false, true)
    );
    let renamed = settled(
        &second.replace("password", "word"),
        Some(ChangedSecrets::Keep),
        &snapshot,
    )
    .unwrap();
    let secret = renamed
        .items
        .iter()
        .find(|item| item.kind == ItemKind::Secret)
        .unwrap();
    assert_eq!(secret.labels[Keys::LABEL], "password,word");
}

#[test]
fn workload_alone_does_not_drop_its_service() {
    let part = Vec::from_iter(SHOP.split("---\n").take(2)).join("---\n");
    assert!(
        settled(&part, None, &deployed(SHOP))
            .unwrap_err()
            .contains("would lose its Service 'web'")
    );
}

#[test]
fn load_balancer_leaves_port_80_to_the_proxy_and_keeps_its_own() {
    let text = SHOP.replace(
        "  selector: {app: web}",
        "  type: LoadBalancer\n  selector: {app: web}",
    );
    let alone = Vec::from_iter(text.split("---\n").take(3)).join("---\n");
    let port = |text: &str, snapshot: &Snapshot| {
        settled(text, None, snapshot).unwrap().services[0]
            .spec
            .ports[0]
            .published
            .unwrap()
    };
    assert_eq!(port(&alone, &Snapshot::default()), 80);
    let (moved, mut snapshot) = (port(&text, &Snapshot::default()), deployed(&text));
    snapshot
        .services
        .iter_mut()
        .for_each(|known| known.spec.traffic.http.clear());
    assert!(moved >= 30_000 && port(&alone, &snapshot) == moved);
}

#[test]
fn changed_secret_names_its_users_outside_the_deploy() {
    let mut snapshot = deployed(SHOP);
    snapshot.secrets[0].used_by = vec!["db".parse().unwrap()];
    let facts = Facts {
        sealed: [(snapshot.secrets[0].name.clone(), ContentId::of(b"new"))].into(),
        ..Facts::default()
    };
    let (mut project, mut notes) = (read(SHOP), Vec::new());
    note_other_users(&project, &facts, &snapshot, &mut notes);
    assert!(notes.is_empty());
    project.services.clear();
    note_other_users(&project, &facts, &snapshot, &mut notes);
    assert!(notes[0].contains("`dunlin restart --no-pull default/db`"));
}
