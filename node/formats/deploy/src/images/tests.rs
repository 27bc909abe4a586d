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

#[test]
fn a_tag_keeps_its_content_until_the_newest_is_requested() {
    let want = |newest, known: Option<&str>| Wanted {
        newest,
        known: known.map(str::to_owned),
    };
    let table = [
        (want(false, None), answer(Some("new"), false), Some("new")),
        (
            want(false, Some("old")),
            answer(Some("new"), false),
            Some("old"),
        ),
        (want(false, Some("old")), answer(None, false), Some("old")),
        // Rebuilt on the node.
        (
            want(false, Some("old")),
            answer(Some("id+new"), true),
            Some("id+new"),
        ),
        (
            want(true, Some("old")),
            answer(Some("new"), false),
            Some("new"),
        ),
        (want(true, Some("old")), answer(None, false), Some("old")),
        (want(false, None), answer(None, false), None),
    ];
    for (want, answer, expected) in table {
        assert_eq!(
            choose(&want, &answer, false).as_deref(),
            expected,
            "{want:?}"
        );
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
    let want = Wanted {
        newest: true,
        known: Some("old".to_owned()),
    };
    let (failed, always) = (answer(None, false), Some(Pull::Always));
    assert!(unchecked(&want, &failed, always).is_err());
    let warning = unchecked(&want, &failed, None).unwrap().unwrap();
    assert!(warning.contains("cannot check nginx:1"), "{warning}");
    let found = answer(Some("old"), false);
    assert_eq!(unchecked(&want, &found, always).unwrap(), None);
}
