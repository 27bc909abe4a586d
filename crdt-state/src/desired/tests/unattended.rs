use super::*;

fn steer(change: RolloutChange) -> Command {
    Command::Rollout {
        service: key("web"),
        revision: None,
        change,
    }
}

fn image(number: u8) -> ServiceSpec {
    spec(&format!("web:1@sha256:{number}"))
}

fn rejected(document: &Document) -> String {
    let web = service(document, "web").unwrap();
    Vec::from_iter(web.rejected_images()).join(" ")
}

#[test]
fn a_rolled_back_image_stays_rejected_until_a_deploy_names_it() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", image(1)), 1);
    write(&mut document, deploy("web", image(2)), 2);
    write(
        &mut document,
        steer(RolloutChange::Rollback { reason: None }),
        3,
    );
    let mut changed = image(1);
    changed.policy.priority = 1;
    for restarts in 0..3 {
        changed.restarts = restarts;
        write(&mut document, deploy("web", changed.clone()), 4);
        assert_eq!(rejected(&document), "sha256:2");
    }
    for number in [2, 3] {
        write(&mut document, deploy("web", image(number)), 5);
        assert_eq!(rejected(&document), "");
    }
}

#[test]
fn only_the_automatic_rollback_of_an_unattended_update_is_unattended() {
    for (reason, expected) in [("1 of 1 slots failed", true), ("by ada", false)] {
        let mut document = Document::new(actor(1));
        write(&mut document, deploy("web", image(1)), 1);
        let update = [deploy("web", image(2)), steer(RolloutChange::Unattended)];
        document.propose(&update, "push", at(2)).unwrap();
        assert_eq!(service(&document, "web").unwrap().monitor_ms(), 15_000);
        let reason = Some(reason.to_owned());
        write(&mut document, steer(RolloutChange::Rollback { reason }), 3);
        let web = service(&document, "web").unwrap();
        assert_eq!(
            (web.rollout.unattended, web.monitor_ms()),
            (expected, 1_000)
        );
        write(&mut document, steer(RolloutChange::Withdrawn), 4);
        assert_eq!(service(&document, "web").unwrap().rollout.failure(), None);
        assert_eq!(rejected(&document), "sha256:2");
    }
}
