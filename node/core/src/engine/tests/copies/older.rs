//! Older copies make way for standby copies, and stay within a person's reach.

use dunlin_state::desired::Command;
use dunlin_state::model::{Cause, Finding, Standby, VolumeMount};

use super::super::net::{Net, deploy, node_id};
use super::site::{Site, volumes};
use crate::data::promote::Pick;
use crate::data::switch::Content;
use crate::data::{VolumeError, older, remove, rollback};

/// The first host had the data. Another has promoted its copy, which lacks the last row. Returns that host too.
fn promoted(copies: u32) -> (Site, u8) {
    let (mut site, mut command) = (Site::new(3, 1_000), deploy(1, "1"));
    let created = volumes().map(|one| (one, Content::Active(Cause::Create, None), Some(vec![1])));
    site.switch(0, created.into()).unwrap();
    if let Command::Deploy { spec, .. } = &mut command {
        for name in ["data", "log"] {
            let standby = Standby {
                copies,
                ..Standby::default()
            };
            spec.policy.standby.insert(name.to_owned(), standby);
            spec.volumes.push(VolumeMount {
                source: name.to_owned(),
                target: format!("/{name}"),
                ..VolumeMount::default()
            });
        }
    }
    site.net.run(1_000);
    site.net.propose(0, command);
    site.net.run_until(20_000, Net::is_settled).unwrap();
    site.work(true);
    site.net.run(4_000);
    site.disk(0).data.values_mut().for_each(|rows| rows.push(2));
    let heir = site.promote(1, Pick::Newest, true).unwrap();
    let runs =
        |net: &Net| !net.hosts[&node_id(heir)].running.is_empty() && net.running_count() == 1;
    site.net.run_until(60_000, runs).unwrap();
    site.net.run(2_000);
    (site, heir)
}

fn set_aside(site: &mut Site, host: u8) -> Result<(), VolumeError> {
    site.switch(
        host,
        volumes().map(|one| (one, Content::Aside, None)).into(),
    )?;
    site.net.run(2_000);
    Ok(())
}

fn risk(site: &Site, rule: &str, wall: u64) -> Option<Finding> {
    let mut risks = site.engine(1).status(None, wall).risks.into_iter();
    risks.find(|risk| risk.rule() == rule)
}

#[test]
fn an_older_copy_stays_in_place_until_its_node_is_needed_as_a_standby() {
    let (mut site, heir) = promoted(1);
    assert!(older::in_the_way(site.engine(0)).is_empty());
    site.net.kill(3 - heir);
    let is_needed = |net: &Net| net.engines().any(|one| !older::in_the_way(one).is_empty());
    site.net.run_until(60_000, is_needed).unwrap();
    assert_eq!(older::in_the_way(site.engine(0)), [volumes().into()]);

    set_aside(&mut site, 0).unwrap();
    site.work(true);
    assert_eq!(site.disk(0).standbys.len(), 2);
    assert!(
        site.disk(0)
            .kept
            .iter()
            .all(|(kept, rows)| kept.is_aside() && *rows == [1, 2])
    );
}

#[test]
fn an_older_copy_stays_in_place_while_the_active_data_is_lost() {
    let (mut site, heir) = promoted(2);
    assert_eq!(older::in_the_way(site.engine(0)).len(), 1);
    site.net.kill(heir);
    site.net.run(30_000);
    assert!(older::in_the_way(site.engine(0)).is_empty());
}

#[test]
fn commands_reach_a_copy_that_is_aside_and_spare_the_others() {
    let ((mut site, heir), [data, _]) = (promoted(2), volumes());
    assert!(set_aside(&mut site, heir).is_err());
    set_aside(&mut site, 0).unwrap();
    site.work(true);
    site.net.run(2_000);
    let (engine, first) = (site.engine(heir), node_id(0));
    let id = older::aside(engine, &data).remove(0).copy.id;
    let advice = risk(&site, "older-copy", site.wall())
        .unwrap()
        .next
        .unwrap();
    assert!(advice.contains(&format!("--at {id}")), "{advice}");

    for pick in [Pick::On(first), Pick::Id(&id)] {
        assert_eq!(
            older::exported(engine, &data, pick)
                .unwrap()
                .unwrap()
                .copy
                .id,
            id
        );
        let refused = older::check_promotion(engine, &data, pick, true);
        assert!(matches!(refused, Err(VolumeError::Aside(..))));
    }
    assert!(older::check_promotion(engine, &data, Pick::On(first), false).is_ok());
    assert!(older::exported(engine, &data, Pick::Id("")).is_err());
    let only_aside = Ok(remove::Removal {
        aside: vec![first],
        ..remove::Removal::default()
    });
    assert_eq!(older::removal(engine, &data, None), only_aside);
    assert_eq!(remove::plan(engine, &data, Some(first), false), only_aside);
    assert!(older::removal(engine, &data, Some(node_id(heir))).is_err());

    site.net.propose(heir, deploy(0, "2"));
    site.net
        .run_until(60_000, |net| net.running_count() == 0)
        .unwrap();
    site.net.run(5_000);
    let chosen = |id| rollback::for_volume(site.engine(heir), &data, id, &site.kept(heir));
    assert!(matches!(chosen(None), Err(VolumeError::Diverged(..))));
    let chosen = chosen(Some(&id)).unwrap().unwrap();
    site.put_back(&chosen).unwrap();
    site.net.run(2_000);
    assert_eq!(site.home(heir), Some(0));
    assert_eq!(
        Vec::from_iter(site.disk(0).data.values().cloned()),
        [[1, 2], [1, 2]]
    );
}

#[test]
fn a_failover_is_reported_for_an_hour_or_until_its_older_copies_are_removed() {
    let (mut site, _) = promoted(1);
    let title = risk(&site, "failed-over", site.wall()).unwrap().title;
    assert!(
        title.ends_with("the last writes, at most those of 4 s"),
        "{title}"
    );
    assert_eq!(risk(&site, "failed-over", site.wall() + 3_600_000), None);
    site.remove(1, Some(0)).unwrap();
    site.net.run(2_000);
    assert_eq!(risk(&site, "failed-over", site.wall()), None);
}
