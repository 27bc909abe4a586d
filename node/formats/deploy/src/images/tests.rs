use dunlin_state::model::ServiceSpec;

use super::*;

fn answer(digest: Option<&str>, local: bool) -> ImageContent {
    ImageContent {
        image: "nginx:1".to_owned(),
        digest: digest.map(str::to_owned),
        local,
        ..ImageContent::default()
    }
}

fn want(newest: bool, known: Option<&str>) -> Wanted {
    let known = known.map(|digest| Deployed {
        service: "shop/web".parse().unwrap(),
        digest: digest.to_owned(),
    });
    Wanted {
        newest,
        known,
        pushed: None,
    }
}

/// The digest that is chosen if the node has `on_node`, and names `newer` as the newer of the two.
fn chosen(want: &Wanted, on_node: Option<&str>, newer: &str) -> Option<String> {
    let found = answer(on_node, false);
    let mut facts = Facts::default();
    loop {
        let mut lookups = Lookups::default();
        let content = lookups.choose(want, want.known.as_ref(), &found, &facts);
        let Some(question) = lookups.open.pop() else {
            return content.map(|content| content.digest);
        };
        assert_eq!(question.updates_of.as_deref(), Some("web"));
        facts
            .images
            .push((question, Some(answer(Some(newer), false))));
    }
}

#[test]
fn a_tag_keeps_its_content_until_a_newer_one_is_at_hand_or_requested() {
    let pushed = Wanted {
        pushed: Some("pushed".to_owned()),
        ..want(false, Some("old"))
    };
    let table = [
        (want(false, None), Some("other"), "", Some("other")),
        (want(false, Some("old")), Some("other"), "old", Some("old")),
        (want(false, Some("old")), Some("new"), "new", Some("new")),
        (want(false, Some("old")), None, "", Some("old")),
        (want(true, Some("old")), Some("new"), "", Some("new")),
        (want(true, Some("old")), None, "", Some("old")),
        (want(false, None), None, "", None),
        (pushed, None, "", Some("pushed")),
    ];
    for (want, on_node, newer, expected) in table {
        let found = chosen(&want, on_node, newer);
        assert_eq!(found.as_deref(), expected, "{want:?} {on_node:?}");
    }
}

#[test]
fn an_image_of_a_node_brings_the_constraint_that_it_needs() {
    let mut spec = ServiceSpec {
        image: "web".to_owned(),
        ..ServiceSpec::default()
    };
    pin(&mut spec, "id+sha256:1", &["arm64".to_owned()]);
    assert_eq!(spec.image, "web:latest@id+sha256:1");
    assert_eq!(spec.placement.constraints, [ImageRef::travels()]);
    let needed = spec.placement.for_image.as_ref().map(ToString::to_string);
    assert_eq!(needed.as_deref(), Some("node.platform.arch in (arm64)"));
    pin(&mut spec, "sha256:2", &[]);
    assert_eq!(spec.placement.for_image, None);
    assert_eq!(spec.image, "web:latest@sha256:2");
    assert!(spec.placement.constraints.is_empty());
}

#[test]
fn policies_that_ask_now_and_then_say_how_often() {
    for (policy, expected) in [
        ("daily", Some(86_400_000)),
        ("weekly", Some(604_800_000)),
        ("every_12h", Some(43_200_000)),
        ("always", None),
    ] {
        assert_eq!(period_ms(policy), expected, "{policy}");
    }
}

#[test]
fn a_tag_that_could_not_be_checked_never_passes_for_the_newest() {
    let want = want(true, Some("old"));
    let (failed, always) = (answer(None, false), Some(Pull::Always));
    assert!(unchecked(&want, &failed, always).is_err());
    let warning = unchecked(&want, &failed, None).unwrap().unwrap();
    assert!(warning.contains("cannot check nginx:1"), "{warning}");
    let found = answer(Some("old"), false);
    assert_eq!(unchecked(&want, &found, always).unwrap(), None);
}
