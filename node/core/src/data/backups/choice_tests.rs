use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    Cause, Choice, CopyKind, DataCopy, KeepBackups, Lineage, NodeId, Progress, VolumeId, Wanted,
};
use dunlin_state::windows::instant;

use super::recovery::{Lack, Lost, Recovery, SUCCESSION_MS};
use super::{Catalog, Stored, expired, retained};

const NOW: u64 = 1_000;
const NEW: Recovery<'static> = Recovery {
    own: "new",
    until: None,
    now: NOW,
};

fn volume(name: &str) -> VolumeId {
    name.parse().unwrap()
}

fn line(since: u64) -> Lineage {
    Lineage::begin(
        &volume("a"),
        NodeId::from_bytes([1; 32]),
        1,
        since,
        Cause::Create,
    )
}

/// A line that began with a copy of `line(0)`.
fn fork(at: u64, since: u64) -> Lineage {
    Lineage {
        cause: Cause::Restore,
        ..line(since)
    }
    .after(&line(0), Some(at))
}

fn state(cluster: &str, at: u64) -> DataCopy {
    DataCopy {
        id: format!("state{at}"),
        kind: CopyKind::Backup,
        place: "t".into(),
        cluster: Some(cluster.to_owned()).filter(|name| !name.is_empty()),
        lineage: Lineage::default(),
        at,
    }
}

/// A set with a volume for each letter. The schedules of capital letters asked for it.
fn set(names: &str, cluster: &str, lineage: &Lineage, at: u64) -> Vec<Stored> {
    let id = |name: char| volume(&name.to_lowercase().to_string());
    let backups = names.chars().map(|name| Stored {
        volume: id(name),
        copy: DataCopy {
            id: format!("{}{at}", name.to_lowercase()),
            lineage: lineage.clone(),
            ..state(cluster, at)
        },
        with: names
            .chars()
            .filter(|other| *other != name)
            .map(id)
            .collect(),
        due: name.is_uppercase().then_some(at),
        progress: None,
    });
    backups.collect()
}

fn own(names: &str, at: u64) -> Vec<Stored> {
    set(names, "own", &line(0), at)
}

fn half(at: u64) -> Vec<Stored> {
    own("Ab", at)[..1].to_vec()
}

fn catalog(sets: &[Vec<Stored>]) -> Catalog {
    sets.concat().into_iter().collect()
}

fn ids(backups: &[&Stored]) -> String {
    backups
        .iter()
        .map(|backup| &*backup.copy.id)
        .collect::<Vec<_>>()
        .join(" ")
}

fn wanted(active: &Lineage) -> Wanted<'_> {
    Wanted {
        active: Some(active),
        cluster: Some("own"),
        until: None,
        now: Some(NOW),
    }
}

fn removed(sets: &[Vec<Stored>], last: [Option<u32>; 2]) -> String {
    let keep = last.map(|last| {
        (
            line(0),
            last.map(|_| KeepBackups {
                last,
                ..KeepBackups::default()
            }),
        )
    });
    let volumes = ["a", "b"].map(volume).into_iter().zip(keep).collect();
    ids(&expired(&catalog(sets), &volumes, "own", NOW))
}

#[test]
fn a_backup_from_a_host_that_booted_in_1970_is_not_pruned_as_the_oldest() {
    const START: u64 = 1_800_000_000_000;
    let active = line(START);
    let sets = [90_000, START + 1, START + 2].map(|at| set("A", "own", &active, at));
    let keep = KeepBackups {
        last: Some(1),
        ..KeepBackups::default()
    };
    let volumes = [(volume("a"), (active, Some(keep)))].into();
    assert_eq!(
        ids(&expired(&catalog(&sets), &volumes, "own", START + 3)),
        "a1800000000001"
    );
}

#[test]
fn backups_of_a_reverted_disk_prune_none_that_has_later_writes() {
    let made = |at, disk: &mut Progress| {
        disk.begin_run(at);
        let mut set = own("A", at);
        set[0].progress = Some(disk.clone());
        set
    };
    let mut disk = Progress::default();
    let first = made(1, &mut disk);
    let mut snapshot = disk.clone();
    let sets = [
        first,
        made(2, &mut disk),
        made(3, &mut snapshot),
        made(4, &mut snapshot),
    ];
    assert_eq!(removed(&sets, [Some(1), None]), "a1 a3");
}

#[test]
fn a_restore_takes_the_newest_complete_set_of_its_own_line() {
    let active = line(0);
    let chosen = |sets: &[Vec<Stored>]| {
        ids(&catalog(sets)
            .choose_set(&volume("a"), |_| wanted(&active))
            .unwrap())
    };
    assert_eq!(
        chosen(&[
            own("ab", 1),
            own("ab", 2),
            half(3),
            set("ab", "drill", &fork(2, 4), 5)
        ]),
        "a2 b2"
    );
    assert_eq!(chosen(&[own("ab", 1), own("b", 2)]), "a1");
    assert_eq!(chosen(&[half(3)]), "");
}

#[test]
fn only_a_backup_of_the_same_data_replaces_a_scheduled_one() {
    let skips = |set, active: Lineage| {
        catalog(&[set])
            .already_made(&volume("a"), 5, &wanted(&active))
            .is_some()
    };
    assert!(skips(own("Ab", 5), fork(6, 7)));
    assert!(
        !skips(own("Ab", 5), fork(3, 4)),
        "a host that was cut off made it"
    );
    assert!(!skips(set("A", "drill", &fork(1, 2), 5), line(0)));
    assert!(!skips(half(5), line(0)));
}

#[test]
fn keep_spares_foreign_unknown_and_future_backups() {
    let sets = [
        set("A", "", &Lineage::default(), 1),
        own("A", 2),
        set("A", "drill", &fork(2, 3), 4),
        own("A", 5),
        own("A", 1 << 40),
    ];
    assert_eq!(removed(&sets, [Some(1), None]), "a2");
}

#[test]
fn keep_removes_whole_sets_that_no_volume_retains() {
    let sets = [own("aB", 1), own("AB", 2), own("Ab", 3), own("Ab", 4)];
    assert_eq!(removed(&sets, [Some(1), Some(1)]), "a1 a3 b1 b3");
    assert_eq!(removed(&sets, [Some(1), Some(2)]), "a3 b3");
    let sets = [
        own("b", 1),
        half(2),
        own("Ab", 3),
        own("Ab", 4),
        half(5),
        own("Ab", 6),
    ];
    assert_eq!(removed(&sets, [Some(2), None]), "a2 a3 b3");
}

#[test]
fn periods_follow_the_calendar() {
    let times = [
        "2025-02-03 10:30",
        "2025-02-03 10:00",
        "2025-02-03 09:00",
        "2025-02-02 23:00",
        "2025-01-31 12:00",
        "2025-01-26 12:00",
        "2024-12-31 12:00",
        "2024-12-30 12:00",
    ];
    let times = times.map(|text| instant(text, "UTC").unwrap());
    let (none, three) = (KeepBackups::default(), Some(3));
    let kept = |keep| Vec::from_iter(retained(&times, &keep));
    assert_eq!(kept(none).len(), times.len());
    assert_eq!(
        kept(KeepBackups {
            last: Some(0),
            ..none
        }),
        [0]
    );
    assert_eq!(
        kept(KeepBackups {
            hourly: three,
            ..none
        }),
        [0, 2, 3]
    );
    assert_eq!(
        kept(KeepBackups {
            daily: three,
            ..none
        }),
        [0, 3, 4]
    );
    assert_eq!(
        kept(KeepBackups {
            weekly: three,
            ..none
        }),
        [0, 3, 5]
    );
    assert_eq!(
        kept(KeepBackups {
            monthly: three,
            ..none
        }),
        [0, 4, 6]
    );
    assert_eq!(
        kept(KeepBackups {
            yearly: three,
            ..none
        }),
        [0, 6, 7]
    );
}

#[test]
fn recovery_tells_a_successor_from_a_drill_and_from_the_new_host() {
    let (now, until) = (2 * SUCCESSION_MS, None);
    let chosen =
        |own, states: &[DataCopy], sets: &[Vec<Stored>]| match (Recovery { own, until, now })
            .state(states, &catalog(sets))
        {
            Choice::Nothing => Vec::new(),
            Choice::One(state) => vec![state.id.clone()],
            Choice::Diverged(all) => all.iter().map(|copy| copy.id.clone()).collect(),
        };
    let states = [
        state("own", 1),
        state("own", 1 << 40),
        state("next", 5),
        state("new", 9),
    ];
    let next = set("a", "next", &fork(2, 4), 7);
    assert_eq!(
        chosen("new", &states, &[own("a", 2), next.clone()]),
        ["a7", "a2"],
        "the original may have been lost during a drill"
    );
    let later = set("a", "next", &fork(2, 4), 4 + SUCCESSION_MS);
    assert_eq!(chosen("new", &states, &[own("a", 2), later]), ["state5"]);
    assert_eq!(
        chosen("new", &states, &[own("a", 2), own("a", 6), next.clone()]),
        ["a7", "a6"]
    );
    assert_eq!(chosen("new", &states, &[own("a", 2)]), ["state5", "a2"]);
    assert_eq!(
        chosen("own", &states[..3], &[own("a", 2), next]),
        ["state1"]
    );
    let upgraded = [set(
        "a",
        "own",
        &Lineage {
            cause: Cause::Unknown,
            identity: 0,
            ..line(0)
        },
        4,
    )];
    for own in ["own", "new"] {
        assert_eq!(
            chosen(own, &[state("own", 2), state("", 3)], &upgraded),
            ["state2"]
        );
    }
}

#[test]
fn recovery_takes_the_lost_clusters_data_and_names_what_lacks() {
    let all = catalog(&[
        own("ab", 1),
        own("r", 2),
        own("e", 3),
        set("ab", "own", &fork(1, 6), 7),
        own("ab", 8),
        set("c", "other", &line(5), 9),
        own("h", 10),
    ]);
    let mut active = BTreeMap::from(["a", "b", "c", "h"].map(|name| (volume(name), line(0))));
    // It was made again after its last backup.
    active.insert(volume("e"), line(4));
    let needed: BTreeSet<_> = active.keys().cloned().collect();
    let lost = Lost {
        state: &state("own", 5),
        active: Some(&active),
        needed: &needed,
    };
    let here = BTreeMap::from([(volume("h"), line(20))]);
    let plan = NEW.plan(&all, &lost, &here);
    assert_eq!(ids(&plan.sets.concat()), "a7 b7");
    let lacks = [
        Lack::NoBackup(volume("c")),
        Lack::NoBackup(volume("e")),
        Lack::OtherData(volume("h"), "h10".into()),
    ];
    assert_eq!(Vec::from_iter(plan.lacks.into_values()), lacks);
    let earlier = Recovery {
        until: Some(5),
        ..NEW
    }
    .plan(&all, &lost, &here);
    assert_eq!(ids(&earlier.sets.concat()), "a1 b1");
}
