//! Writes that lose against a concurrent one, where the loss could open a door.

use super::*;

fn guarded(callers: Option<&[&str]>, variable: &str) -> Command {
    let mut spec = spec("db");
    let rules = |names: &[&str]| {
        names
            .iter()
            .map(|name| (*name).to_owned().try_into().unwrap())
            .collect()
    };
    spec.traffic.callers = callers.map(rules);
    spec.environment.insert("A".to_owned(), variable.to_owned());
    deploy("db", spec)
}

/// Two documents in which `db` has these callers.
fn pair(callers: Option<&[&str]>) -> (Document, Document) {
    let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
    write(&mut a, guarded(callers, "first"), 1);
    sync(&mut a, &mut b);
    (a, b)
}

/// The callers in force, and whether they wait for a user.
fn rules(document: &Document) -> (Option<Vec<String>>, bool) {
    let db = service(document, "db").unwrap();
    let callers = db.spec.traffic.callers.as_ref();
    (
        callers.map(|all| all.iter().map(ToString::to_string).collect()),
        db.rollout.has_concurrent_rules,
    )
}

#[test]
fn edit_on_the_other_side_drops_no_callers() {
    let (mut a, mut b) = pair(None);
    write(&mut a, guarded(Some(&["web"]), "first"), 2);
    // More versions than a compaction keeps.
    for round in 0..2 * MAX_REVISIONS {
        write(&mut b, guarded(None, &round.to_string()), 3);
    }
    let revision = service(&b, "db").unwrap().revision;
    sync(&mut a, &mut b);
    a.compact(LATE).unwrap();
    let carried = b.adopt(&a.save(), a.id(), LATE).unwrap().carried;
    feed(&mut a, &carried);
    assert_same(&a, &b);
    assert_reads_the_same_from_disk(&a);
    assert_eq!(rules(&a), (Some(vec!["web".to_owned()]), true));
    let db = service(&a, "db").unwrap();
    assert_eq!(db.revision, revision, "the winner's replicas stay");

    // A deploy of what is in force settles it too.
    write(&mut a, deploy("db", ServiceSpec::clone(&db.spec)), 4);
    assert_eq!(rules(&a), (Some(vec!["web".to_owned()]), false));
    write(&mut a, guarded(None, "last"), 5);
    sync(&mut a, &mut b);
    assert_eq!(rules(&b), (None, false));
}

#[test]
fn another_namespace_stays_out_if_one_side_has_no_callers() {
    for (listed, in_force) in [
        (&["*", "other/*"][..], None),
        (&["*/*"], None),
        (&["web", "other/web"], Some("web")),
        (&["*/web"], Some("web")),
        (&["other/web"], Some("")),
    ] {
        for sides in [[Some(listed), None], [None, Some(listed)]] {
            let (mut a, mut b) = pair(Some(listed));
            write(&mut a, guarded(sides[0], "a"), 2);
            write(&mut b, guarded(sides[1], "b"), 2);
            sync(&mut a, &mut b);
            assert_same(&a, &b);
            let found = rules(&a).0.map(|all| all.join(" "));
            assert_eq!(found.as_deref(), in_force, "{sides:?}");
        }
    }
}

#[test]
fn tighter_list_wins_and_different_lists_are_reported() {
    for (loser, winner, in_force, is_reported) in [
        (&["web"][..], &["web", "api"][..], &["web"][..], true),
        (&["web", "api"], &["web"], &["web"], false),
        (&["web"], &["api"], &["api"], true),
        (&["web"], &["web"], &["web"], false),
    ] {
        let (mut a, mut b) = pair(Some(&["old"]));
        write(&mut a, guarded(Some(loser), "a"), 2);
        write(&mut b, guarded(Some(winner), "b"), 2);
        sync(&mut a, &mut b);
        assert_same(&a, &b);
        let in_force = Vec::from_iter(in_force.iter().map(ToString::to_string));
        assert_eq!(
            rules(&a),
            (Some(in_force), is_reported),
            "{loser:?} {winner:?}"
        );
    }
}

#[test]
fn rules_that_a_later_write_has_seen_stay_removed() {
    let (mut a, mut b) = pair(Some(&["web"]));
    let mut away = Document::new(actor(3));
    sync(&mut a, &mut away);
    // More writers than a register lists.
    for writer in 10..30 {
        b = Document::load(&b.save(), &[], actor(writer)).unwrap();
        write(&mut b, guarded(None, &writer.to_string()), 2);
        b.compact(LATE).unwrap();
        assert_eq!(rules(&b), (None, false));
    }
    let carried = away.adopt(&b.save(), b.id(), LATE).unwrap().carried;
    feed(&mut b, &carried);
    assert_eq!([rules(&away), rules(&b)], [(None, false), (None, false)]);
}
