use super::*;

fn id(project: &str, node: u8) -> CopyId {
    let volume = format!("{project}/data").parse().unwrap();
    ([volume].into(), NodeId::from_bytes([node; 32]))
}

/// Runs a schedule for these seconds. Each copy has its project, its node, and the seconds that a refresh takes.
/// Returns the starts of refreshes with their project and nodes.
fn run(copies: &[(&str, u8, u64)], every: u64, seconds: u64) -> Vec<(u64, String, usize)> {
    let mut standby = Standby::default();
    standby.set_every(every * 1_000);
    let times = BTreeMap::from_iter(
        copies
            .iter()
            .map(|(project, node, time)| (id(project, *node), *time)),
    );
    let wanted = times.keys().map(|id| (id.clone(), standby)).collect();
    let (mut schedule, mut running, mut starts) =
        (RefreshSchedule::default(), Vec::new(), Vec::new());
    for second in 0..seconds {
        for (id, _) in running.extract_if(.., |(_, end)| *end <= second) {
            schedule.finish(&id, true, second * 1_000);
        }
        for Refresh { volumes, nodes, .. } in schedule.start(&wanted, second * 1_000) {
            starts.push((
                second,
                volumes.first().unwrap().namespace().to_owned(),
                nodes.len(),
            ));
            let ids = nodes.into_iter().map(|node| (volumes.clone(), node));
            running.extend(ids.map(|id| (id.clone(), second + times[&id])));
        }
    }
    starts
}

fn starts_of(project: &str, starts: &[(u64, String, usize)]) -> Vec<u64> {
    let own = starts.iter().filter(|(_, name, _)| name == project);
    own.map(|(second, ..)| *second).collect()
}

#[test]
fn the_copies_of_a_set_share_each_refresh_and_a_slow_one_holds_no_other_back() {
    let starts = run(&[("shop", 0, 1), ("shop", 1, 14)], 10, 50);
    let starts = Vec::from_iter(starts.into_iter().map(|(second, _, nodes)| (second, nodes)));
    assert_eq!(starts, [(0, 2), (10, 1), (20, 2), (30, 1), (40, 2)]);
}

#[test]
fn slow_projects_take_turns_and_starve_no_quick_one() {
    let copies = [
        ("a", 0, 100),
        ("a", 1, 100),
        ("b", 0, 100),
        ("c", 0, 100),
        ("d", 0, 100),
        ("shop", 0, 1),
    ];
    let starts = run(&copies, 5, 1_000);
    let shop = starts_of("shop", &starts);
    assert!(
        shop[0] <= 22 && shop.windows(2).all(|pair| pair[1] - pair[0] == 5),
        "{shop:?}"
    );
    for project in ["a", "b", "c", "d"] {
        let own = starts_of(project, &starts);
        assert!((5..=6).contains(&own.len()), "{project}: {own:?}");
    }
}

#[test]
fn first_copies_start_two_at_a_time_up_to_a_bound() {
    let names = Vec::from_iter((0..20).map(|number| format!("p{number}")));
    let starts = run(
        &Vec::from_iter(names.iter().map(|name| (&**name, 0, 1_000))),
        30,
        100,
    );
    let seconds = Vec::from_iter(starts.into_iter().map(|(second, ..)| second));
    assert_eq!(seconds, [0, 0, 11, 11, 22, 22, 33, 33]);
}

#[test]
fn failures_back_off_and_are_reported_once() {
    let (mut schedule, id) = (RefreshSchedule::default(), id("shop", 0));
    let wanted = [(id.clone(), Standby::default())].into();
    let (mut starts, mut reports) = (Vec::new(), Vec::new());
    for seconds in 0..1_570 {
        for _ in schedule.start(&wanted, seconds * 1_000) {
            starts.push(seconds);
            reports.extend(
                schedule
                    .finish(&id, seconds > 1_000, seconds * 1_000)
                    .then_some(seconds),
            );
        }
    }
    assert_eq!(starts, [0, 1, 61, 181, 421, 901, 1_501, 1_531, 1_561]);
    assert_eq!(reports, [61, 1_501]);
}
