//! What happens to a fleet of leaves. Each episode begins with a settled fleet.

use std::collections::BTreeSet;

use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::ServiceSpec;
use rand::RngExt;

use super::{AGENT, Checked, Fleet, HUBS, PAIRS, TILL, hosts_of, parse, require};
use crate::runtime::MISSING_IMAGE;
use crate::workload;
use crate::world::SECOND;

impl Fleet {
    fn either(&mut self) -> &'static str {
        if self.world.rng.random_bool(0.5) {
            TILL
        } else {
            AGENT
        }
    }

    fn uplink_bytes(&self) -> u64 {
        self.world
            .outcome
            .control
            .get("uplink")
            .map_or(0, |(_, bytes)| *bytes)
    }

    /// The hubs change their own services and compact the document.
    pub(super) fn rest(&mut self) -> Checked {
        let documents = |fleet: &Self| {
            Vec::from_iter(
                (HUBS..fleet.world.hosts.len())
                    .filter_map(|host| Some(fleet.engine(host)?.fingerprint())),
            )
        };
        let (before, bytes) = (documents(self), self.uplink_bytes());
        for version in 0..140 {
            let spec = Box::new(ServiceSpec {
                image: format!("books:{version}"),
                ..ServiceSpec::default()
            });
            self.order(vec![Command::Deploy {
                service: parse("office/books")?,
                spec,
                replicas: Some(u32::from(version == 139)),
            }]);
        }
        self.wait(140);
        require(
            documents(self) == before,
            "the work of others changes nothing on a leaf",
        )?;
        let each = (self.uplink_bytes() - bytes) / self.present().flat_map(hosts_of).count() as u64;
        require(
            each < 200,
            &format!("a leaf at rest has only its heartbeats, and not {each} bytes"),
        )
    }

    pub(super) fn staged_update(&mut self) -> Checked {
        for name in [TILL, AGENT] {
            let steer = |change| {
                Ok::<_, String>(Command::Rollout {
                    service: parse(name)?,
                    revision: None,
                    change,
                })
            };
            let deploy = self.version(name, "good")?;
            self.order(vec![
                deploy,
                steer(RolloutChange::Group("node.labels.ring==0".to_owned()))?,
            ]);
            self.until("the first ring is updated", |fleet| {
                fleet
                    .present()
                    .all(|site| site % 2 == 1 || fleet.is_updated(site, name))
            })?;
            self.wait(20);
            require(
                self.sites()
                    .all(|site| site % 2 == 0 || !self.is_updated(site, name)),
                "the second ring waits",
            )?;
            self.order(vec![steer(RolloutChange::Promote)?]);
            self.settle()?;
        }
        Ok(())
    }

    pub(super) fn bad_update(&mut self) -> Checked {
        for (name, most) in [(TILL, 1), (AGENT, self.batch())] {
            let (good, mut reached) = (self.revision(name), BTreeSet::new());
            self.update(name, MISSING_IMAGE)?;
            self.until("a bad update is rolled back", |fleet| {
                let has_tried = |host: &usize| {
                    fleet.engine(*host).is_some_and(|leaf| {
                        leaf.report().claims.iter().any(|claim| {
                            claim
                                .message
                                .as_ref()
                                .is_some_and(|text| text.contains(MISSING_IMAGE))
                        })
                    })
                };
                reached.extend((HUBS..fleet.world.hosts.len()).filter(has_tried));
                fleet.revision(name) == good
            })?;
            require(
                reached.len() <= most,
                &format!("a bad update reaches {most} at most, and not {reached:?}"),
            )?;
            self.settle()?;
        }
        Ok(())
    }

    /// Sites without replicas take turns too, although they have nothing to lose.
    pub(super) fn stopped_sites(&mut self) -> Checked {
        let run = |running| {
            Ok::<_, String>(Command::SetRunning {
                service: parse(TILL)?,
                running,
            })
        };
        self.order(vec![run(false)?]);
        self.wait(20);
        let (good, mut reached) = (self.revision(TILL), BTreeSet::new());
        let deploy = self.version(TILL, MISSING_IMAGE)?;
        self.order(vec![deploy, run(true)?]);
        let bad = self.revision(TILL);
        // The failure and the rollback take less than a second.
        for _ in 0..600 {
            self.world.run_until(self.world.now + SECOND / 20);
            let has_tried = |host: &usize| {
                self.engine(*host).is_some_and(|leaf| {
                    leaf.report()
                        .claims
                        .iter()
                        .any(|claim| claim.revision == bad)
                })
            };
            reached.extend((HUBS..self.world.hosts.len()).filter(has_tried));
        }
        require(
            self.revision(TILL) == good,
            "a bad update of stopped sites is rolled back",
        )?;
        require(
            reached.len() == 1,
            &format!("a bad update reaches one stopped site, and not {reached:?}"),
        )?;
        self.order(vec![run(false)?]);
        self.wait(20);
        let deploy = self.version(TILL, "good")?;
        self.order(vec![deploy, run(true)?]);
        self.settle()
    }

    /// The site that would go first lacks a label that the new version needs.
    pub(super) fn blocked_site(&mut self) -> Checked {
        let first = self.present().next().ok_or("a site is present")?;
        let mut deploy = self.version(TILL, "good")?;
        if let Command::Deploy { spec, .. } = &mut deploy {
            spec.environment
                .insert("STORE".to_owned(), "{{.Node.Labels.store}}".to_owned());
        }
        for site in self.sites().filter(|site| *site != first) {
            self.label(site);
        }
        self.order(vec![deploy]);
        self.until("the other sites do not wait for a blocked one", |fleet| {
            fleet
                .present()
                .all(|site| fleet.is_updated(site, TILL) == (site != first))
                && fleet.service(TILL).is_some_and(|till| till.rollout.done)
        })?;
        self.label(first);
        self.settle()
    }

    fn label(&mut self, site: usize) {
        let commands = hosts_of(site).map(|host| Command::SetLabels {
            node: self.world.hosts[host].id,
            labels: [("store".to_owned(), site.to_string())].into(),
        });
        self.order(commands.collect());
    }

    /// The new version cuts the link of each site that runs it.
    pub(super) fn harmful_update(&mut self) -> Checked {
        let name = self.either();
        let (good, away, mut reached) = (self.revision(name), self.away.clone(), BTreeSet::new());
        self.update(name, "harmful")?;
        let bad = self.revision(name);
        self.until(
            "a harmful update is rolled back, and its sites return by themselves",
            |fleet| {
                let harmed = BTreeSet::from_iter(fleet.sites().filter(|site| {
                    fleet
                        .running(*site, name)
                        .iter()
                        .any(|(_, revision)| *revision == bad)
                }));
                reached.extend(harmed.clone());
                if &harmed | &away != fleet.away {
                    fleet.set_away(&harmed | &away);
                }
                fleet.revision(name) == good && harmed.is_empty()
            },
        )?;
        let most = if name == TILL { 1 } else { self.batch() };
        require(
            (1..=most).contains(&reached.len()),
            &format!("a harmful update reaches {most} at most, and not {reached:?}"),
        )?;
        self.settle()
    }

    /// Each hub fails in turn, in the middle of an update.
    pub(super) fn lost_hub(&mut self) -> Checked {
        for lost in 0..HUBS {
            let name = self.either();
            self.hub = (lost + 1) % HUBS;
            self.update(name, "good")?;
            let (revision, seconds) = (self.revision(name), self.world.rng.random_range(1..15));
            self.wait(seconds);
            self.world.power_off(lost);
            self.settle()?;
            require(
                self.revision(name) == revision,
                "an update survives the loss of a hub",
            )?;
            self.world.start(lost, None);
            self.settle()?;
        }
        Ok(())
    }

    pub(super) fn offline_site(&mut self) -> Checked {
        let site = self.world.rng.random_range(0..PAIRS);
        self.set_away(&self.away | &BTreeSet::from([site]));
        self.wait(30);
        hosts_of(site).for_each(|host| self.world.power_off(host));
        hosts_of(site).for_each(|host| self.world.start(host, None));
        self.wait(30);
        let [(lost, _)] = self.running(site, TILL)[..] else {
            return Err("an offline site starts its replica once".to_owned());
        };
        self.world.power_off(lost);
        self.wait(20);
        let [(other, _)] = self.running(site, TILL)[..] else {
            return Err("an offline site fails over".to_owned());
        };

        let instance = format!("shop--at-s{site}/till");
        workload::propose(
            &mut self.world,
            other,
            vec![Command::Scale {
                service: parse(&instance)?,
                replicas: 2,
            }],
        );
        self.until("an offline site obeys a command", |fleet| {
            fleet.running(site, TILL).len() == 2
        })?;
        self.world.start(lost, None);
        self.set_away(&self.away - &BTreeSet::from([site]));
        self.until("the hub learns of it", |fleet| {
            fleet
                .service(&instance)
                .is_some_and(|service| service.replicas == 2)
        })?;
        self.order(vec![Command::Scale {
            service: parse(TILL)?,
            replicas: 1,
        }]);
        self.settle()
    }

    pub(super) fn removal(&mut self) -> Checked {
        const SIGN: &str = "ads/sign";
        self.update(SIGN, "sign")?;
        self.until("the present sites start a new project", |fleet| {
            fleet.present().all(|site| fleet.is_updated(site, SIGN))
        })?;
        self.set_away(self.present().step_by(2).collect());
        self.order(vec![Command::Remove {
            service: parse(SIGN)?,
        }]);
        self.wait(60);
        self.set_away(BTreeSet::new());
        self.until("sites that missed a removal follow it", |fleet| {
            fleet
                .sites()
                .all(|site| fleet.running(site, SIGN).is_empty())
        })?;
        self.settle()?;
        require(
            self.service(SIGN).is_none(),
            "a removed project stays removed",
        )
    }

    pub(super) fn outage(&mut self) -> Checked {
        self.set_away(BTreeSet::new());
        self.settle()?;
        self.wait(60);
        self.world.notified.clear();
        self.set_away(self.sites().skip(1).take(100).collect());
        self.wait(240);
        let alerts = Vec::from_iter(
            self.world
                .notified
                .iter()
                .flat_map(|(_, message)| &message.alerts)
                .map(|alert| &alert.text),
        );
        require(
            matches!(alerts[..], [only] if only.contains(&format!("{} sites do not answer", self.away.len()))),
            &format!("an outage is one alert, and not {alerts:?}"),
        )
    }

    pub(super) fn split_site(&mut self) -> Checked {
        self.set_away(BTreeSet::new());
        self.settle()?;
        self.world.network.cut(HUBS, HUBS + 1);
        self.world.network.cut(HUBS + 1, HUBS);
        self.world.links_changed();
        self.until("a split site raises an alert", |fleet| {
            let mut alerts = fleet
                .world
                .notified
                .iter()
                .flat_map(|(_, message)| &message.alerts);
            alerts.any(|alert| alert.text.contains("site s0 do not reach each other"))
        })
    }
}
