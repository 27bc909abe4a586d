//! Updates whose program starts well, and crashes soon afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dunlin_core::io::Input;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{FileMount, ItemKind};

use super::{Checked, Fleet, HUBS, TILL, parse, require};
use crate::runtime::End;
use crate::world::SECOND;

const SIGN: &str = "shop/sign";

impl Fleet {
    /// Ends the replicas of the revision that have answered for so long.
    pub(super) fn crash(&mut self, bad: &str, seconds: u64) {
        self.crash_on(HUBS..self.world.hosts.len(), bad, seconds);
    }

    pub(super) fn crash_on(&mut self, hosts: Range<usize>, bad: &str, seconds: u64) {
        for host in hosts {
            let (runtime, now) = (&mut self.world.hosts[host].runtime, self.world.now);
            let due = runtime.answering(now).find(|(id, revision)| {
                let since = runtime.answering_since(&id.slot, now);
                *revision == bad && since.is_some_and(|since| since + seconds * SECOND <= now)
            });
            let due = due.map(|(id, _)| id.clone());
            if let Some(event) = due.and_then(|id| runtime.end(&id, End::Failed)) {
                self.world.input(host, Input::Runtime(event));
            }
        }
    }

    /// The program lives a little longer than `monitor`.
    pub(super) fn crash_loop(&mut self) -> Checked {
        let good = self.revision(TILL);
        self.update(TILL, "crashing")?;
        let bad = self.revision(TILL);
        self.until("an update in a crash loop is rolled back", |fleet| {
            fleet.crash(&bad, 5);
            fleet.revision(TILL) == good
        })?;
        self.settle()
    }

    fn deploy_menu(&mut self, name: &str) -> Checked {
        let mut commands = vec![Command::PutItem {
            kind: ItemKind::Config,
            item: parse(&format!("shop/{name}"))?,
            new: NewItem {
                stored: Bytes::from_static(b"menu"),
                boxes: BTreeMap::new(),
                labels: None,
                existing: None,
            },
        }];
        for (service, monitor_ms) in [(SIGN, 500), (TILL, 10_000)] {
            let mut deploy = self.version(service, "good")?;
            if let Command::Deploy { spec, .. } = &mut deploy {
                spec.update.monitor_ms = monitor_ms;
                spec.configs = vec![FileMount {
                    source: name.to_owned(),
                    ..FileMount::default()
                }];
            }
            commands.push(deploy);
        }
        self.order(commands);
        Ok(())
    }

    fn settle_both(&mut self) -> Checked {
        self.until("the present sites run the newest sign", |fleet| {
            fleet.present().all(|site| fleet.is_updated(site, SIGN))
        })?;
        self.settle()
    }

    /// Two services get a new config, and only the slower one crashes on it.
    pub(super) fn shared_config(&mut self) -> Checked {
        self.update(SIGN, "sign")?;
        self.settle_both()?;
        // A stopped site goes first, so the two updates begin at different sites.
        let last = self.present().last().ok_or("a site is present")?;
        let service = parse(&format!("shop--at-s{last}/sign"))?;
        self.order(vec![Command::SetRunning {
            service,
            running: false,
        }]);
        self.wait(10);
        self.order(vec![Command::SetRunning {
            service: parse(SIGN)?,
            running: true,
        }]);
        self.deploy_menu("tea")?;
        self.settle_both()?;
        self.wait(15);

        let revisions = |fleet: &Self| [TILL, SIGN].map(|name| fleet.revision(name));
        let (good, mut reached) = (revisions(self), BTreeSet::new());
        self.deploy_menu("bad")?;
        let [till, sign] = revisions(self);
        self.until("both updates are rolled back", |fleet| {
            fleet.crash(&till, 7);
            let has_it = |site: &usize| {
                fleet
                    .running(*site, SIGN)
                    .iter()
                    .any(|(_, revision)| *revision == sign)
            };
            reached.extend(fleet.sites().filter(has_it));
            revisions(fleet) == good
        })?;
        require(
            reached.len() == 1,
            &format!("a bad config reaches one site, and not {reached:?}"),
        )?;
        self.settle_both()?;
        self.order(vec![Command::Remove {
            service: parse(SIGN)?,
        }]);
        self.update(TILL, "good")?;
        self.settle()
    }
}
