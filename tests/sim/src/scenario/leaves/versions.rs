//! A site that had a working version ends with one, whenever it loses its link or its power.

use std::collections::BTreeSet;

use dunlin_core::services::SiteStage;
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::{ServiceKey, ServiceSpec};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Checked, Fleet, PAIRS, TILL, hosts_of, parse, require};
use crate::world::SECOND;

/// Seconds for which a version has to answer to count as working. A bad one crashes sooner.
const WORKS_S: u64 = 20;

/// Where a version crashes.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Nowhere,
    Everywhere,
    At(usize),
}

fn instance(site: usize) -> Checked<ServiceKey> {
    parse(&format!("shop--at-s{site}/till"))
}

impl Fleet {
    fn runs(&self, site: usize, revision: &str) -> bool {
        matches!(&self.running(site, TILL)[..], [(_, own)] if own == revision)
    }

    fn works(&self, site: usize) -> bool {
        hosts_of(site).any(|host| {
            let (runtime, now) = (&self.world.hosts[host].runtime, self.world.now);
            runtime.answering(now).any(|(id, _)| {
                let since = runtime.answering_since(&id.slot, now);
                id.slot.service.template().as_str() == TILL
                    && since.is_some_and(|since| since + WORKS_S * SECOND <= now)
            })
        })
    }

    fn cut_power(&mut self, site: usize) {
        self.world.note(format!("site {site} loses power"));
        hosts_of(site).for_each(|host| self.world.power_off(host));
        hosts_of(site).for_each(|host| self.world.start(host, None));
    }

    /// Lets a second pass, in which the version crashes where it is faulty.
    fn tick(&mut self, (revision, fault, after_s): (&str, Fault, u64)) {
        match fault {
            Fault::Nowhere => {}
            Fault::Everywhere => self.crash(revision, after_s),
            Fault::At(site) => self.crash_on(hosts_of(site), revision, after_s),
        }
        self.wait(1);
    }

    /// Links and power fail at drawn moments of a good, a bad and a partly bad update. Some sites get it late.
    pub(super) fn interrupted_sites(&mut self) -> Checked {
        let sites = Vec::from_iter(self.sites());
        let late = self.away.first().copied().unwrap_or_default();
        for fault in [Fault::Nowhere, Fault::Everywhere, Fault::At(late)] {
            self.update(TILL, "drawn")?;
            // A version may crash before its proof, or after it.
            let (revision, after_s) = (self.revision(TILL), self.world.rng.random_range(1..6));
            let version = (&*revision, fault, after_s);
            self.world
                .note(format!("the update crashes {fault:?} after {after_s} s"));
            for _ in 0..90 {
                let site = *sites.choose(&mut self.world.rng).ok_or("a site exists")?;
                match self.world.rng.random_range(0..12) {
                    0 => self.set_away(&self.away ^ &BTreeSet::from([site])),
                    1 => self.cut_power(site),
                    _ => {}
                }
                self.tick(version);
            }
            for away in [self.away.clone(), BTreeSet::new()] {
                self.set_away(away);
                (0..150).for_each(|_| self.tick(version));
                let all_work = (0..300).any(|_| {
                    self.tick(version);
                    self.sites().all(|site| self.works(site))
                });
                let down = Vec::from_iter(self.sites().filter(|site| !self.works(*site)));
                require(
                    all_work,
                    &format!("each site ends with a version that works, also {down:?}"),
                )?;
            }
            self.update(TILL, "good")?;
            self.set_away(BTreeSet::from([late]));
            self.settle()?;
        }
        self.late_failure(late)
    }

    /// The site returns after the update has ended, loses its link again, and goes back alone.
    fn late_failure(&mut self, site: usize) -> Checked {
        self.update(TILL, "picky")?;
        self.settle()?;
        // A site that has lost its link during a trial undoes that update, so its version is certain only afterwards.
        self.wait(120);
        let (_, own) = self.running(site, TILL).pop().ok_or("the late site runs")?;
        let picky = self.revision(TILL);
        self.set_away(BTreeSet::new());
        self.until("the late site takes the update", |fleet| {
            fleet.runs(site, &picky)
        })?;
        self.wait(4);
        self.set_away(BTreeSet::from([site]));
        self.until("it goes back to its own version", |fleet| {
            fleet.crash_on(hosts_of(site), &picky, 5);
            fleet.runs(site, &own)
        })?;
        self.wait(2);
        self.cut_power(site);
        self.wait(40);
        require(self.runs(site, &own), "it stays there after a power cut")?;
        self.set_away(BTreeSet::new());
        let key = instance(site)?;
        self.until("the hub knows that it went back", |fleet| {
            let stage = fleet.engine(fleet.hub).zip(fleet.service(key.as_str()));
            let stage = stage.map(|(hub, service)| hub.site_stage(&key, service));
            matches!(stage, Some(SiteStage::WentBack(_)))
        })?;
        require(
            self.revision(TILL) == picky,
            "the other sites keep the update",
        )?;
        self.order(vec![Command::Release { service: key }]);
        self.settle()
    }

    /// Sites know of an update that is still on trial elsewhere, and boot without a link. One has lost the host with
    /// its replica.
    pub(super) fn power_cut_before_turn(&mut self) -> Checked {
        self.set_away(BTreeSet::new());
        self.settle()?;
        let good = self.revision(TILL);
        let mut deploy = self.version(TILL, "slow")?;
        if let Command::Deploy { spec, .. } = &mut deploy {
            spec.update.monitor_ms = 600_000;
        }
        self.order(vec![deploy]);
        self.wait(15);
        let waiting = BTreeSet::from_iter(self.sites().filter(|site| self.runs(*site, &good)));
        require(
            waiting.len() == self.sites().len() - 1,
            "one site has the turn",
        )?;
        self.set_away(waiting.clone());
        let pair = *waiting
            .first()
            .filter(|site| **site < PAIRS)
            .ok_or("a site with two hosts waits")?;
        let (lost, _) = self.running(pair, TILL).pop().ok_or("the site runs")?;
        waiting.iter().for_each(|site| self.cut_power(*site));
        self.world.power_off(lost);
        self.wait(90);
        let others = Vec::from_iter(waiting.iter().filter(|site| !self.runs(**site, &good)));
        require(
            others.is_empty(),
            &format!("sites boot with their own version, also {others:?}"),
        )?;
        self.world.start(lost, None);
        self.update(TILL, "good")?;
        self.set_away(BTreeSet::new());
        self.settle()
    }

    /// A hold outlasts good and bad updates, a rollback and a power cut.
    pub(super) fn held_site(&mut self) -> Checked {
        let site = self.present().next().ok_or("a site is present")?;
        let (held, spec) = (
            self.revision(TILL),
            self.service(TILL)
                .map(|till| ServiceSpec::clone(&till.spec)),
        );
        self.order(vec![Command::Hold {
            service: instance(site)?,
            spec: Box::new(spec.ok_or("the template exists")?),
            reason: String::new(),
        }]);
        let others_follow = |fleet: &mut Self| {
            fleet.service(TILL).is_some_and(|till| till.rollout.done)
                && fleet
                    .present()
                    .all(|other| other == site || fleet.is_updated(other, TILL))
        };
        for _ in 0..3 {
            self.update(TILL, "good")?;
            self.until("the other sites do not wait for a held one", others_follow)?;
        }
        let change = RolloutChange::Rollback { reason: None };
        self.order(vec![Command::Rollout {
            service: parse(TILL)?,
            revision: None,
            change,
        }]);
        self.until("the other sites go back", others_follow)?;
        self.cut_power(site);
        self.wait(40);
        require(self.runs(site, &held), "a held site keeps its version")?;
        self.order(vec![Command::Release {
            service: instance(site)?,
        }]);
        self.settle()
    }
}
