use super::*;

const DAY: u64 = 24 * 3_600_000;

/// The documents of two sides of a partition, which share `n` services and then write independently.
fn parted(n: usize) -> (Document, Document) {
    let mut a = Document::new(actor(1));
    let commands: Vec<_> = (0..n)
        .map(|i| deploy(&format!("s{i}"), spec("x:1")))
        .collect();
    let change = a.propose(&commands, "setup", at(1)).unwrap().unwrap();
    let mut b = Document::new(actor(2));
    feed(&mut b, &[change]);
    (a, b)
}

/// Merges two documents as nodes do: the smaller adopts the greater and sends its carried changes.
fn meet(a: &mut Document, b: &mut Document) {
    let (smaller, greater) = if a.id() < b.id() { (a, b) } else { (b, a) };
    if smaller.id() != greater.id() {
        let adopted = smaller.adopt(&greater.save(), greater.id(), LATE).unwrap();
        assert_eq!(adopted.saved, smaller.save());
        feed(greater, &adopted.carried);
    }
    sync(smaller, greater);
}

#[test]
fn nodes_with_the_same_registers_compact_to_the_same_document() {
    let (mut a, mut b) = parted(5);
    let by_a = write(&mut a, scale("s1", 3), 2);
    let by_b = write(&mut b, scale("s1", 4), 2);
    feed(&mut a, &[by_b]);
    feed(&mut b, &[by_a]);
    let before = a.snapshot();
    assert_eq!(
        a.compact(LATE).unwrap(),
        b.compact(LATE).unwrap(),
        "byte by byte"
    );
    assert_same(&a, &b);
    assert_eq!((a.id().epoch, a.change_count()), (1, 1));
    assert_eq!(a.snapshot(), before);
    // They can still exchange changes.
    let change = write(&mut a, scale("s2", 9), 3);
    feed(&mut b, &[change]);
    assert_same(&a, &b);
    assert_reads_the_same_from_disk(&a);
}

#[test]
fn what_a_minority_wrote_survives_the_majority_s_compaction() {
    let (mut a, mut b) = parted(3);
    write(&mut a, scale("s0", 3), 10);
    a.compact(LATE).unwrap();
    write(&mut a, scale("s1", 3), 11);
    // Meanwhile, on the old document.
    write(&mut b, deploy("minority", spec("m:1")), 10);
    write(&mut b, deploy("s2", spec("x:2")), 11);
    write(&mut b, remove("s1"), 12);
    let theirs = b.history(&key("minority"));
    meet(&mut a, &mut b);
    assert_same(&a, &b);
    assert_eq!(service(&a, "s0").unwrap().replicas, 3);
    assert_eq!(service(&a, "s2").unwrap().spec.image, "x:2");
    assert_eq!(service(&a, "s1"), None);
    assert_eq!(
        a.history(&key("minority")),
        theirs,
        "with stamps, authors and times"
    );
    assert_reads_the_same_from_disk(&a);
}

#[test]
fn adopting_reports_what_it_changes() {
    let (mut a, mut b) = parted(2);
    write(&mut a, scale("s0", 3), 10);
    a.compact(LATE).unwrap();
    write(&mut b, scale("s1", 5), 10);
    let adopted = b.adopt(&a.save(), a.id(), LATE).unwrap();
    let expected = DesiredChange::ScaleChanged {
        service: key("s0"),
        replicas: 3,
    };
    assert_eq!(adopted.changes, [expected]);
    assert_eq!(adopted.carried.len(), 1);
    let loaded = Document::load(&adopted.saved, &[], actor(9)).unwrap();
    assert_eq!(loaded.snapshot(), b.snapshot());
}

#[test]
fn both_sides_may_have_compacted_differently() {
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let (a, b) = parted(3);
        let c = Document::load(&a.save(), &[], actor(3)).unwrap();
        let mut all = [a, b, c];
        for (i, document) in all.iter_mut().enumerate() {
            let n = u32::try_from(i).unwrap();
            write(document, scale(&format!("s{i}"), 10 + n), 10);
            write(document, scale("s0", 20 + n), 11);
            for _ in 0..=i % 2 {
                document.compact(LATE).unwrap();
            }
            write(document, scale("s2", 30 + n), 12);
        }
        for _ in 0..2 {
            for pair in [[0, 1], [1, 2], [0, 2]] {
                let pair = pair.map(|i| order[i]);
                let (low, high) = (pair[0].min(pair[1]), pair[0].max(pair[1]));
                let (left, right) = all.split_at_mut(high);
                meet(&mut left[low], &mut right[0]);
            }
        }
        let [a, b, c] = &all;
        assert_same(a, b);
        assert_same(b, c);
        // The greatest counter wins, and the greatest actor among equals.
        assert_eq!(service(a, "s2").unwrap().replicas, 32);
        assert_reads_the_same_from_disk(a);
    }
}

#[test]
fn only_a_greater_and_truly_named_document_is_adopted() {
    let (mut a, mut b) = parted(1);
    a.compact(LATE).unwrap();
    let refused = a.adopt(&b.save(), b.id(), LATE).unwrap_err();
    assert!(matches!(refused, Refused::NotGreater { .. }));
    let claimed = DocumentId { epoch: 2, ..a.id() };
    let refused = b.adopt(&a.save(), claimed, LATE).unwrap_err();
    assert_eq!(
        refused,
        Refused::WrongDocument {
            claimed,
            found: a.id()
        }
    );
    for bytes in engine::craft::foreign_documents() {
        let refused = b.adopt(&bytes, claimed, LATE).unwrap_err();
        assert!(matches!(refused, Refused::Malformed { .. }), "{refused}");
    }
    let far = DocumentId {
        epoch: u64::MAX,
        ..a.id()
    };
    assert_eq!(
        b.adopt(&a.save(), far, LATE).unwrap_err(),
        Refused::CounterLeap
    );
}

#[test]
fn only_one_tombstone_outlives_a_week_and_no_returning_node_undoes_it() {
    let (mut a, mut away) = parted(2);
    write(&mut a, remove("s0"), DAY);
    a.compact(LATE).unwrap();
    assert_eq!(a.history(&key("s0")).len(), 8, "still young");
    pass_time(&mut a, 9 * DAY);
    a.compact(LATE).unwrap();
    let _ = away.adopt(&a.save(), a.id(), LATE).unwrap();
    for document in [&a, &away] {
        let left = document
            .engine
            .keys()
            .into_iter()
            .filter(|key| key.contains("/s0"));
        assert_eq!(Vec::from_iter(left), ["svc/default/s0/spec"]);
        assert!(service(document, "s0").is_none());
    }
    write(&mut away, deploy("s0", spec("again")), 10 * DAY);
    assert!(service(&away, "s0").is_some());
    assert!(service(&a, "s1").is_some());
}

#[test]
fn keys_of_newer_versions_are_carried_along() {
    let (mut a, mut b) = parted(1);
    let foreign = [
        (
            "job/default/nightly/spec".to_owned(),
            Bytes::from_static(b"{\"x\":1}"),
        ),
        (
            "svc/default/s0/canary".to_owned(),
            Bytes::from_static(b"not even json"),
        ),
    ];
    let change = b.engine.write(&foreign.clone().into(), 0).unwrap();
    feed(&mut a, &[change]);
    a.compact(LATE).unwrap();
    let holds = |document: &Document| {
        foreign
            .iter()
            .all(|(key, value)| document.engine.values(key).first() == Some(value))
    };
    assert!(holds(&a));
    // They are also carried over to a document that has never had them.
    let mut c = Document::new(actor(3));
    c.compact(LATE).unwrap();
    c.compact(LATE).unwrap();
    let _ = a.adopt(&c.save(), c.id(), LATE).unwrap();
    assert!(holds(&a));
    assert!(service(&a, "s0").is_some());
    assert_eq!(a.invalid(), []);
}

#[test]
fn a_large_carry_over_travels_in_changes_that_peers_take() {
    let (mut a, mut b) = parted(1);
    a.compact(LATE).unwrap();
    let big = ServiceSpec {
        command: vec!["x".repeat(30_000)],
        ..spec("x")
    };
    for n in 0..40 {
        write(&mut b, deploy(&format!("big{n}"), big.clone()), 2);
    }
    let adopted = b.adopt(&a.save(), a.id(), LATE).unwrap();
    assert!(adopted.carried.len() > 2);
    assert!(adopted.carried.iter().all(|c| c.len() < MAX_CHANGE_BYTES));
    feed(&mut a, &adopted.carried);
    assert_same(&a, &b);
}

#[test]
fn anti_entropy_cuts_a_long_history_into_steps() {
    let mut a = Document::new(actor(1));
    let big = |n: u32| ServiceSpec {
        command: vec!["x".repeat(60_000), n.to_string()],
        ..spec("x")
    };
    for n in 0..50 {
        write(&mut a, deploy("big", big(n)), 2);
    }
    let mut b = Document::new(actor(2));
    let rounds = sync(&mut a, &mut b);
    assert!((3..10).contains(&rounds), "{rounds} rounds for 6 MB");
    assert_same(&a, &b);
}

#[test]
fn five_thousand_changes_are_compacted() {
    let mut a = Document::new(actor(1));
    for n in 0..10 {
        write(&mut a, deploy(&format!("s{n}"), spec("x:1")), 1);
    }
    for n in 0..5_000 {
        write(&mut a, scale(&format!("s{}", n % 10), 2 + n / 10), 2);
    }
    assert!(a.should_compact(COMPACT_AT));
    let saved = a.save();
    let mut b = Document::load(&saved, &[], actor(2)).unwrap();
    let (before, history) = (a.snapshot(), a.history(&key("s3")));
    let compact = a.compact(LATE).unwrap();
    b.compact(LATE).unwrap();
    assert_same(&a, &b);
    assert_eq!((a.snapshot(), a.history(&key("s3"))), (before, history));
    assert!(!a.should_compact(COMPACT_AT) && a.change_count() == 1);
    assert!(compact.len() < saved.len() / 10);
}

/// Two nodes with a token of 90 days, and a service that has just been removed.
fn with_token_and_removal() -> (Document, Document) {
    let (mut a, mut b) = parted(2);
    let grant = Grant {
        expires_at: Some(91 * DAY),
        ..Grant::new(GrantKind::Token, "ci")
    };
    let id = signed::secret(7).public().to_string();
    let grant = Box::new(grant);
    write(
        &mut a,
        Command::Trust(TrustCommand::Grant { id, grant }),
        DAY,
    );
    write(&mut a, remove("s0"), DAY);
    sync(&mut a, &mut b);
    (a, b)
}

fn assert_nothing_is_lost(document: &Document) {
    assert_eq!(document.snapshot().trust.grants.records.len(), 1);
    assert_eq!(document.removed().services.len(), 1);
}

#[test]
fn one_change_under_a_wrong_date_deletes_nothing() {
    for clock in [2 * DAY, 731 * DAY] {
        let (mut a, _) = with_token_and_removal();
        write(&mut a, scale("s1", 2), 731 * DAY);
        a.compact(clock).unwrap();
        assert_nothing_is_lost(&a);
    }
}

#[test]
fn many_changes_under_a_wrong_date_delete_nothing_once_it_is_corrected() {
    let (mut a, _) = with_token_and_removal();
    pass_time(&mut a, 731 * DAY);
    a.compact(2 * DAY).unwrap();
    assert_nothing_is_lost(&a);
}

#[test]
fn a_peer_brings_back_what_a_node_with_a_wrong_clock_has_dropped() {
    let (mut wrong, mut right) = with_token_and_removal();
    pass_time(&mut wrong, 731 * DAY);
    sync(&mut wrong, &mut right);
    wrong.compact(731 * DAY).unwrap();
    assert!(wrong.snapshot().trust.grants.records.is_empty());
    let adopted = right.adopt(&wrong.save(), wrong.id(), 2 * DAY).unwrap();
    feed(&mut wrong, &adopted.carried);
    assert_nothing_is_lost(&right);
    assert_nothing_is_lost(&wrong);
}
