//! The commands of users and the faults, each with what the oracle expects if it succeeds.

use dunlin_state::desired::Command;
use dunlin_state::model::{Availability, Cause, CopyKind, Failover, Standby, VolumeMount};

use super::super::net::{deploy, node_id};
use super::World;
use super::site::{Done, Site, index, volumes};
use crate::data::promote::Pick;
use crate::data::switch::Content;
use crate::data::{moves, rollback};
use crate::io::Input;

/// It gets the host that the user is connected to, and returns whether it had anything to do.
type Action = fn(&mut World, u8) -> Done<bool>;

pub(super) const ACTIONS: [(&str, Action); 18] = [
    ("deploy", World::deploy),
    ("rename", World::rename),
    ("down", World::down),
    ("down -v", World::purge),
    ("rm --node", World::remove_copy),
    ("move", World::relocate),
    ("drain", World::drain),
    ("promote", World::promote),
    ("promote --node", World::promote_named),
    ("import", World::import),
    ("backup", World::backup),
    ("backup", World::backup),
    ("restore", World::restore),
    ("rollback", World::rollback),
    ("rollback", World::rollback),
    ("recover", World::drill),
    ("fault", World::fault),
    ("fault", World::fault),
];

const PRODUCTION: &str = "production";

impl World {
    fn is_deployed(&self, on: u8) -> bool {
        !self.site.engine(on).desired().services.is_empty()
    }

    fn deploy_as(&mut self, on: u8, name: &str) {
        let Command::Deploy {
            mut spec, replicas, ..
        } = deploy(1, "1")
        else {
            unreachable!()
        };
        spec.policy.chooses_voters = self.standby.failover == Failover::Auto;
        spec.policy.co_writers = Some(Vec::new());
        for volume in volumes() {
            let source = volume.name().to_owned();
            spec.policy.standby.insert(
                source.clone(),
                Standby {
                    every_ms: 5_000,
                    ..self.standby
                },
            );
            spec.volumes.push(VolumeMount {
                target: format!("/{source}"),
                source,
                ..VolumeMount::default()
            });
        }
        self.site.net.propose(
            on,
            Command::Deploy {
                service: name.parse().unwrap(),
                spec,
                replicas,
            },
        );
    }

    pub(super) fn deploy(&mut self, on: u8) -> Done<bool> {
        let is_new = !self.is_deployed(on);
        if is_new {
            self.deploy_as(on, "db");
        }
        Ok(is_new)
    }

    /// Two files may do it at once.
    fn rename(&mut self, on: u8) -> Done<bool> {
        self.down(on)?;
        for name in &["a", "b"][self.below(2)..] {
            let on = self.connected();
            self.deploy_as(on, name);
        }
        Ok(true)
    }

    fn down(&mut self, on: u8) -> Done<bool> {
        let services: Vec<_> = self
            .site
            .engine(on)
            .desired()
            .services
            .keys()
            .cloned()
            .collect();
        for service in services.iter().cloned() {
            self.site.net.propose(on, Command::Remove { service });
        }
        self.pass(2);
        Ok(!services.is_empty())
    }

    fn purge(&mut self, on: u8) -> Done<bool> {
        self.down(on)?;
        let home = self.site.home(on);
        self.site.remove(on, None)?;
        if home.is_some() && home != self.site.away {
            let removed = self.expect(None).unwrap();
            self.pass(2);
            for (host, disk) in self
                .site
                .disks
                .iter()
                .filter(|(host, _)| Some(**host) != self.site.away)
            {
                assert!(
                    disk.standbys
                        .values()
                        .all(|(_, rows)| !removed.starts_with(rows)),
                    "the standby copy on n{host} outlives its volume"
                );
            }
            self.undo.push(removed);
        }
        Ok(true)
    }

    fn remove_copy(&mut self, on: u8) -> Done<bool> {
        if self.site.home(on) == Some(on) {
            return Ok(false);
        }
        self.site.remove(on, Some(on)).map(|()| true)
    }

    fn relocate(&mut self, to: u8) -> Done<bool> {
        let home = self
            .site
            .home(to)
            .filter(|home| Some(*home) != self.site.away && self.is_deployed(to));
        let Some(home) = home else {
            return Ok(false);
        };
        let plan = moves::plan(self.site.engine(home), &volumes()[0], node_id(to))?;
        self.site.begin_move(home, plan.volumes, node_id(to));
        let steps = self.below(14);
        self.pass(steps);
        if steps < 6 {
            self.fault(to)?;
        }
        Ok(true)
    }

    fn drain(&mut self, on: u8) -> Done<bool> {
        let node = node_id(self.site.home(on).unwrap_or(on));
        for availability in [Availability::Drained, Availability::Active] {
            self.site
                .net
                .propose(on, Command::SetAvailability { node, availability });
            self.pass(2);
        }
        Ok(true)
    }

    fn promote(&mut self, on: u8) -> Done<bool> {
        let Some(present) = self.expected.clone().filter(|_| self.is_deployed(on)) else {
            return Ok(false);
        };
        let disks = self
            .site
            .disks
            .iter()
            .filter(|(host, disk)| Some(**host) != self.site.away && disk.data.is_empty());
        let copies = disks
            .flat_map(|(_, disk)| disk.standbys.values())
            .map(|(_, rows)| rows);
        let best = copies
            .filter(|rows| present.starts_with(rows))
            .max()
            .cloned();
        let force = self.below(3) > 0;
        let host = self.site.promote(on, Pick::Newest, force)?;
        assert_eq!(
            self.rows(host),
            best,
            "promote takes the copy that lacks the fewest rows"
        );
        self.expect(best);
        Ok(true)
    }

    fn promote_named(&mut self, on: u8) -> Done<bool> {
        if !self.is_deployed(on) {
            return Ok(false);
        }
        let named = self
            .rows(on)
            .or_else(|| Some(self.site.disks[&on].standbys.values().next()?.1.clone()));
        self.site.promote(on, Pick::On(node_id(on)), true)?;
        self.expect(named);
        Ok(true)
    }

    /// Where an import or restore goes, after the user has mostly stopped the service.
    fn destination(&mut self, on: u8) -> Done<u8> {
        if self.below(5) > 0 {
            self.down(on)?;
        }
        Ok(self
            .site
            .home(on)
            .filter(|home| Some(*home) != self.site.away && self.below(4) > 0)
            .unwrap_or(on))
    }

    fn replaced(&mut self, host: u8, home: Option<u8>) -> Done<bool> {
        let old = self.expect(self.rows(host));
        self.undo.extend(old.filter(|_| home == Some(host)));
        self.pass(1);
        self.deploy(host).map(|_| true)
    }

    fn import(&mut self, on: u8) -> Done<bool> {
        let (host, home, rows) = (self.destination(on)?, self.site.home(on), vec![self.row()]);
        self.site.switch(
            host,
            volumes()
                .map(|volume| {
                    (
                        volume,
                        Content::Active(Cause::Import, None),
                        Some(rows.clone()),
                    )
                })
                .into(),
        )?;
        self.replaced(host, home)
    }

    /// Every host that takes its copy for the active one keeps its schedule, and so does the drill.
    fn backup(&mut self, on: u8) -> Done<bool> {
        for host in self.site.up() {
            if self.site.home(host) == Some(host) && self.rows(host).is_some() {
                // The millisecond tells the sets of one cluster apart.
                self.site.net.run(1);
                let id = self.target.save(&self.site, host, PRODUCTION);
                if self.site.home(on) == Some(host) {
                    self.newest_backup = Some(id);
                }
            }
        }
        let row = self.row();
        if let Some(drill) = &mut self.drill {
            drill
                .disk(0)
                .data
                .values_mut()
                .for_each(|rows| rows.push(row));
            for _ in 0..2 {
                drill.net.now = drill.net.now.max(self.site.net.now) + 1;
                self.target.save(drill, 0, "drill");
            }
        }
        assert!(
            self.newest_backup
                .iter()
                .all(|id| self.target.backups.contains_key(id)),
            "the newest backup is removed"
        );
        Ok(true)
    }

    fn restore(&mut self, on: u8) -> Done<bool> {
        let ids: Vec<_> = self.target.backups.keys().cloned().collect();
        if ids.is_empty() {
            return Ok(false);
        }
        let (host, home, id) = (
            self.destination(on)?,
            self.site.home(on),
            ids.get(self.below(3 * ids.len())),
        );
        let restored = self.target.restore(&mut self.site, host, PRODUCTION, id)?;
        if id.is_none() {
            let all = self.target.backups.values().map(|(_, rows)| rows);
            match all
                .filter(|rows| {
                    self.expected
                        .as_ref()
                        .is_some_and(|present| present.starts_with(rows))
                })
                .max()
            {
                Some(best) => assert_eq!(
                    self.rows(host).as_ref(),
                    Some(best),
                    "restore takes the backup that lacks the fewest rows"
                ),
                None => assert!(
                    restored.starts_with(PRODUCTION),
                    "restore takes '{restored}'"
                ),
            }
        }
        self.replaced(host, home)
    }

    fn drill(&mut self, _on: u8) -> Done<bool> {
        if self.drill.is_some() {
            return Ok(false);
        }
        let mut drill = Site::new(1, self.site.net.now);
        let recovered = self.target.recover(&mut drill, "drill")?;
        assert!(
            self.newest_backup.iter().all(|id| *id == recovered),
            "recover takes '{recovered}'"
        );
        self.drill = Some(drill);
        Ok(true)
    }

    /// Of the service if its volumes are removed, else of the volumes.
    fn rollback(&mut self, on: u8) -> Done<bool> {
        if self.below(4) > 0 {
            self.down(on)?;
        }
        let (engine, kept) = (self.site.engine(on), self.site.kept(on));
        let chosen = volumes().map(|volume| match self.expected {
            None => rollback::for_service(engine, &volume, &kept),
            Some(_) => rollback::for_volume(engine, &volume, None, &kept),
        });
        let chosen: Vec<_> = chosen
            .into_iter()
            .filter_map(Result::transpose)
            .collect::<Done<_>>()?;
        chosen
            .iter()
            .try_for_each(|kept| self.site.put_back(kept))?;
        match chosen.first() {
            None => assert_eq!(self.undo.last(), None, "rollback finds nothing"),
            Some((_, kept)) if kept.kind == CopyKind::Discarded => {}
            Some((node, _)) => {
                let rows = self.rows(index(*node));
                assert!(
                    self.undo.pop().is_none_or(|last| Some(last) == rows),
                    "rollback brings other data than the last that was replaced"
                );
                self.expect(rows);
            }
        }
        self.pass(1);
        self.deploy(on).map(|_| !chosen.is_empty())
    }

    /// Ends the present fault, or takes a host away, mostly the one with the data.
    pub(super) fn fault(&mut self, on: u8) -> Done<bool> {
        if let Some(host) = self.site.away.take() {
            self.site.net.heal();
            if !self.site.up().contains(&host) {
                self.site.net.boot(host);
                self.site.report(host);
            }
            self.await_agreement();
            self.outdated = None;
            return Ok(true);
        }
        let host = self
            .site
            .home(on)
            .filter(|_| self.below(3) > 0)
            .unwrap_or(on);
        let kind = self.below(5);
        self.story.push(format!(
            "n{host} {}",
            ["is cut off", "loses power", "leaves"][kind / 2]
        ));
        if kind == 4 {
            self.site.net.input(node_id(host), Input::Leave);
            self.site.net.run(200);
        }
        match kind {
            0 | 1 => self.site.net.split(&[host]),
            _ => self.site.net.kill(host),
        }
        self.site.away = Some(host);
        self.await_agreement();
        if self.standby.failover == Failover::Auto {
            self.pass(30);
        }
        Ok(true)
    }
}
