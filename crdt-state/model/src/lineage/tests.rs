use super::*;

fn line(generation: u64, since: u64, cause: Cause) -> Lineage {
    let (volume, node) = ("shop/data".parse().unwrap(), NodeId::from_bytes([1; 32]));
    Lineage::begin(&volume, node, generation, since, cause)
}

fn fork(parent: &Lineage, at: u64, since: u64) -> Lineage {
    line(parent.generation + 1, since, Cause::Restore).after(parent, Some(at))
}

fn backup(cluster: &str, lineage: &Lineage, at: u64) -> DataCopy {
    DataCopy {
        id: at.to_string(),
        kind: CopyKind::Backup,
        place: "t".into(),
        cluster: (!cluster.is_empty()).then(|| cluster.into()),
        lineage: lineage.clone(),
        at,
    }
}

fn asks<'a>(cluster: &'a str, active: Option<&'a Lineage>) -> Wanted<'a> {
    Wanted {
        active,
        cluster: Some(cluster),
        until: None,
        now: Some(1_000),
    }
}

fn times(copies: &[&DataCopy]) -> Vec<u64> {
    copies.iter().map(|copy| copy.at).collect()
}

fn chosen(wanted: Wanted<'_>, copies: &[DataCopy]) -> Result<u64, Vec<u64>> {
    match wanted.choose(copies) {
        Choice::One(copy) => Ok(copy.at),
        Choice::Diverged(copies) => Err(times(&copies)),
        Choice::Nothing => Err(Vec::new()),
    }
}

#[test]
fn the_text_is_stable_and_bounded() {
    let text = "a.b.3.ff.promote.c@10.d";
    let mut lineage: Lineage = text.parse().unwrap();
    assert_eq!(
        (lineage.since, lineage.cause, lineage.ancestors[0].at),
        (255, Cause::Promote, Some(16))
    );
    assert_eq!(lineage.to_string(), text);
    for since in 0..20 {
        lineage = fork(&lineage, since, since);
    }
    assert_eq!(lineage.ancestors.len(), MAX_ANCESTORS);
    assert_eq!(lineage.to_string().parse(), Ok(lineage));
    for bad in [
        "",
        "a.b.3.ff",
        "a.b.3.ff.move.",
        "a.fffffffff.3.ff.move",
        "a.b.3.ff.move.c@",
    ] {
        assert_eq!(bad.parse::<Lineage>(), Err(BadLineage), "{bad}");
    }
}

#[test]
fn a_drill_and_its_original_leave_each_other_alone() {
    let real = line(1, 0, Cause::Create);
    let drill = fork(&real, 10, 15);
    let all = [
        backup("a", &real, 10),
        backup("b", &drill, 30),
        backup("a", &real, 20),
    ];
    assert_eq!(chosen(asks("a", Some(&real)), &all), Ok(20));
    assert_eq!(chosen(asks("a", None), &all), Ok(20));
    assert_eq!(times(&asks("a", Some(&real)).prunable(&all)), [20, 10]);
    assert_eq!(times(&asks("b", Some(&drill)).prunable(&all)), [30]);
    assert_eq!(chosen(asks("c", None), &all), Err(vec![30, 20]));
    assert_eq!(
        chosen(asks("c", None), &all[..2]),
        Ok(30),
        "the original had ended"
    );
}

#[test]
fn a_host_that_is_cut_off_neither_wins_nor_prunes() {
    let old = line(1, 0, Cause::Create);
    let new = fork(&old, 12, 15);
    let all = [
        backup("a", &old, 10),
        backup("a", &old, 30),
        backup("a", &new, 20),
    ];
    assert_eq!(chosen(asks("a", Some(&new)), &all), Ok(20));
    assert_eq!(chosen(asks("c", None), &all), Ok(20));
    assert_eq!(chosen(asks("a", Some(&new)), &all[..2]), Err(vec![30, 10]));
    assert_eq!(chosen(asks("a", Some(&new)), &all[1..2]), Err(vec![30]));
    assert!(asks("a", Some(&old)).prunable(&all).is_empty());
    assert_eq!(times(&asks("a", Some(&new)).prunable(&all)), [20, 10]);
}

#[test]
fn a_time_finds_the_line_that_was_active_then() {
    let old = line(1, 0, Cause::Create);
    let new = fork(&old, 10, 25);
    let all = [
        backup("a", &old, 10),
        backup("a", &old, 20),
        backup("a", &new, 30),
    ];
    let at = |until| {
        chosen(
            Wanted {
                until: Some(until),
                ..asks("a", Some(&new))
            },
            &all,
        )
    };
    assert_eq!(
        [at(9), at(19), at(20), at(30)],
        [Err(vec![]), Ok(10), Ok(20), Ok(30)]
    );
}

#[test]
fn safety_backups_and_future_dates_are_never_the_default() {
    let own = line(1, 0, Cause::Create);
    let mut all = [10, 20, u64::MAX].map(|at| backup("a", &own, at));
    all[1].kind = CopyKind::SafetyBackup;
    assert_eq!(chosen(asks("a", Some(&own)), &all), Ok(10));
    assert_eq!(times(&asks("a", Some(&own)).prunable(&all)), [10]);
}

#[test]
fn backups_of_unknown_origin_or_of_an_earlier_volume_restore_and_stay() {
    for (old, new) in [
        (
            backup("", &Lineage::default(), 10),
            line(1, 0, Cause::Unknown),
        ),
        (
            backup("a", &line(7, 0, Cause::Create), 10),
            line(1, 15, Cause::Create),
        ),
    ] {
        let all = [old, backup("a", &new, 20)];
        assert_eq!(chosen(asks("a", Some(&new)), &all[..1]), Ok(10));
        assert_eq!(chosen(asks("c", None), &all), Ok(20));
        assert_eq!(times(&asks("a", Some(&new)).prunable(&all)), [20]);
    }
}
