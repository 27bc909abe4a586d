//! Performs a sequence, and remembers what the user has written and seen.

mod canary;
mod endings;
mod migration;

use std::collections::BTreeMap;
use std::fs;

use dunlin_api::{NodeState, op};
use dunlin_services::services;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::json;

pub(crate) use self::endings::Ending;
use crate::cluster::{Cluster, NODES, Said, archive};
use crate::file::{APP, File, Kind, Place, ROWS};
use crate::interruption::await_state;
use crate::rules::{Outcome, Programs, Seen, Verdict, Violation, require};
use crate::steps::{self, Act, Edit, Front, Step, Subject, pick};
use crate::{fronts, stack};

/// The seconds after which a cluster with all its nodes has failed to come to rest.
const PATIENCE: usize = 120;
/// With a node away it may never come to rest, so the sequence goes on after these seconds.
const WITHOUT_A_NODE: usize = 8;

/// The risks that the user accepts in half of the steps.
const DOUBTED: [&str; 2] = ["other-data", "open-route"];
/// The risks that the user always accepts.
const MEANT: [&str; 2] = ["fewer-copies", "closed-route"];

struct User<'a, C> {
    cluster: &'a C,
    rng: ChaCha8Rng,
    story: &'a mut Vec<String>,
    file: File,
    is_from_swarm: bool,
    has_left_data: bool,
    /// Whether this user tries a restart before each rollback.
    tries_restarts: bool,
    /// The digest of the newest image.
    pushed: Option<String>,
    seen: Seen,
    /// What the database must read; `None` after the user has accepted other data.
    rows: Option<String>,
    /// The volume of the last backup, and its rows.
    saved: Option<(String, Option<String>)>,
    /// What a rollback of each service must bring back, where the last command makes that certain.
    earlier: BTreeMap<String, Programs>,
    /// The services that have gone back from the newest image.
    rejected: Vec<&'static str>,
    drained: Option<usize>,
    lost: Option<usize>,
}

pub(crate) async fn run(
    cluster: &impl Cluster,
    seed: u64,
    (steps, ending): (usize, Option<Ending>),
    story: &mut Vec<String>,
) -> Verdict {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let process = if cluster.has_processes() {
        Kind::Process
    } else {
        Kind::Replicated
    };
    let mut file = File {
        project: format!("p{seed}"),
        image: cluster.image().to_owned(),
        kind: pick(
            &mut rng,
            &[
                Kind::Replicated,
                Kind::Replicated,
                Kind::Replicated,
                Kind::Replicated,
                Kind::Spread,
                Kind::Global,
                Kind::Scheduled,
                process,
                Kind::Pod,
            ],
        ),
        database: "db",
        volume: "data",
        place: Place::Volume,
        is_shared: false,
        writers: 1,
        scale: 1,
        version: 1,
        starts_first: rng.random_bool(0.3),
        has_backup: rng.random_bool(0.3),
        has_login: rng.random(),
        backs_up_updates: false,
        has_secret: rng.random_bool(0.3),
        rules: None,
        accept: String::new(),
    };
    if seed.is_multiple_of(5) && !matches!(file.kind, Kind::Pod | Kind::Process) {
        file.rules = Some(rng.random_range(0..3));
    }
    choose_place(cluster, seed, &mut file);
    story.push(format!("{file:?}"));
    let mut user = User {
        cluster,
        rng,
        story,
        file,
        is_from_swarm: false,
        has_left_data: false,
        tries_restarts: seed.is_multiple_of(4),
        pushed: None,
        seen: Seen::default(),
        rows: Some(String::new()),
        saved: None,
        earlier: BTreeMap::new(),
        rejected: Vec::new(),
        drained: None,
        lost: None,
    };
    let ending = ending.or(Ending::of_seed(seed, user.file.kind));
    let verdict = user.run(steps, ending).await;
    let origin = user.is_from_swarm.then_some(", with data from Swarm");
    verdict.map_err(|violation| Violation {
        step: violation.step + origin.unwrap_or_default(),
        ..violation
    })
}

/// Those of the risks that a refusal names.
fn named_in(said: &Said, risks: &[&'static str]) -> Vec<&'static str> {
    let is_named = |risk: &&str| said.as_ref().is_err_and(|error| error.contains(risk));
    risks.iter().copied().filter(is_named).collect()
}

/// Takes no random number, so that the seeds that have found a fault keep their sequences.
fn choose_place(cluster: &impl Cluster, seed: u64, file: &mut File) {
    let Some(disk) = cluster.disk().filter(|_| file.kind != Kind::Pod) else {
        return;
    };
    let shape = seed % 14;
    let has_one_node = !matches!(file.kind, Kind::Spread | Kind::Global);
    file.is_shared = has_one_node && matches!(shape, 0 | 6);
    if matches!(shape, 1 | 3 | 6) {
        for name in ["data", "rows"] {
            fs::create_dir_all(disk.join(name)).expect("the folder is made");
            fs::write(disk.join(name).join(ROWS), "").expect("the file is written");
        }
        file.place = Place::Host {
            disk,
            is_file: shape == 3,
            is_protected: (seed / 14).is_multiple_of(2),
        };
    }
}

impl<C: Cluster> User<'_, C> {
    async fn run(&mut self, steps: usize, ending: Option<Ending>) -> Verdict {
        let mut first = steps::front(&mut self.rng, &self.file);
        let _unsupported = self.cluster.push(&self.file.project, 0).await;
        self.is_from_swarm = self.file.is_stack() && self.rng.random();
        if self.is_from_swarm {
            let node = self.rng.random_range(0..NODES.len());
            let folder = self
                .cluster
                .leave_volume(
                    node,
                    &self.file.project,
                    &self.file.prefixed(self.file.volume),
                )
                .await;
            fs::write(folder.join(ROWS), self.rows.insert("swarm".to_owned()))
                .expect("the engine's volume is writable");
            self.story
                .push(format!("Swarm has left the volume on {}", NODES[node]));
            first = pick(&mut self.rng, &[first, Front::Stack { prune: true }]);
        }
        self.step(Step::Deploy(Edit::Nothing, first)).await?;
        let subjects = Vec::from_iter(
            (0..self.rng.random_range(1..=4)).map(|_| pick(&mut self.rng, &Subject::ALL)),
        );
        let app_share = pick(&mut self.rng, &[0.0, 0.3, 1.0]);
        for _ in 1..steps {
            let step = self.draw(&subjects, app_share);
            self.step(step).await?;
        }
        if !self.is_whole() {
            self.step(Step::Return).await?;
        }
        let drawn = Ending::draw(&mut self.rng);
        let ending = ending.unwrap_or(drawn);
        let ended = Box::pin(self.end(ending)).await;
        self.story.extend(
            self.cluster
                .in_memory()
                .into_iter()
                .flat_map(|cluster| cluster.warnings()),
        );
        ended.map_err(|violation| Violation {
            step: format!("the ending {ending:?}"),
            ..violation
        })
    }

    fn is_whole(&self) -> bool {
        self.lost.or(self.drained).is_none()
    }

    fn draw(&mut self, subjects: &[Subject], app_share: f64) -> Step {
        let service = if self.rng.random_bool(app_share) {
            APP
        } else {
            self.file.database
        };
        let step = pick(&mut self.rng, subjects).draw(&mut self.rng, &self.file, service);
        let database = self.seen.services.get(self.file.database);
        let again = Step::Deploy(Edit::Nothing, steps::front(&mut self.rng, &self.file));
        match step {
            Step::Drain(_) | Step::Lose(_) if !self.is_whole() => Step::Return,
            Step::Return if self.is_whole() => again,
            // A new service may have several writers, since its file says so.
            Step::Deploy(Edit::SecondWriter, _) if database.is_none() => again,
            // Beside the old one, a service with another name and volume is a second database.
            Step::Deploy(_, Front::Stack { prune: false })
                if self
                    .volume()
                    .is_none_or(|name| !name.ends_with(self.file.volume)) =>
            {
                again
            }
            // It may bring such a second database back.
            Step::Undo if self.has_left_data => again,
            Step::Deploy(..) | Step::Undo => step,
            _ if self.seen.services.is_empty() => again,
            // A look at its tag also runs a job, and the replicas of a sequence never end.
            Step::Service(Act::Push(_) | Act::Poll, APP) if self.file.kind == Kind::Scheduled => {
                again
            }
            Step::Restore if self.saved.is_none() => Step::Save,
            _ => step,
        }
    }

    /// Performs a step. The user accepts half of the risks that a refusal names, and repeats some commands.
    async fn step(&mut self, step: Step) -> Verdict {
        let named = |violation| Violation {
            step: step.kind(),
            ..violation
        };
        let (accepts, repeats) = (self.rng.random(), self.rng.random_bool(0.3));
        let again = match (step, steps::front(&mut self.rng, &self.file)) {
            (Step::Deploy(..), front) => Step::Deploy(Edit::Nothing, front),
            _ => step,
        };
        if let Step::Service(Act::RollBack | Act::DockerRollBack, name) = step {
            self.try_restart(name).await.map_err(named)?;
        }
        let mut said = self.attempt(step, &[]).await.map_err(named)?;
        let accept = named_in(&said, &DOUBTED);
        if accepts && !accept.is_empty() {
            said = self.attempt(step, &accept).await.map_err(named)?;
        }
        let is_done = said.is_ok_and(|notes| !notes.contains("stays stopped"))
            && self.seen.databases().count() == 1;
        if repeats && is_done && accept.is_empty() && step.is_repeatable() && self.is_whole() {
            let mut before = self.seen.clone();
            let said = self.attempt(again, &[]).await.map_err(named)?;
            if let (Step::Deploy(..), Some(digest)) = (step, &self.pushed) {
                before.take_image(digest, &self.seen);
            }
            let changes = before.differences(&self.seen);
            require(
                "a repeated command changes nothing",
                said.is_ok() && changes.is_empty() && before.replicas == self.seen.replicas,
                changes,
            )
            .map_err(named)?;
        }
        Ok(())
    }

    async fn try_restart(&mut self, name: &'static str) -> Verdict {
        if self.tries_restarts {
            let _said = self.attempt(Step::Service(Act::Restart, name), &[]).await?;
        }
        Ok(())
    }

    async fn attempt(&mut self, step: Step, accepted: &[&str]) -> Result<Said, Violation> {
        let said = Box::pin(self.perform(step, accepted)).await;
        let said = self.judge(step, accepted, said).await?;
        let meant = named_in(&said, &MEANT);
        let is_doubted = !named_in(&said, &DOUBTED).is_empty() && accepted.is_empty();
        if meant.is_empty() || is_doubted {
            return Ok(said);
        }
        let accepted = [accepted, &meant].concat();
        let said = Box::pin(self.perform(step, &accepted)).await;
        self.judge(step, &accepted, said).await
    }

    async fn judge(
        &mut self,
        step: Step,
        accepted: &[&str],
        said: Said,
    ) -> Result<Said, Violation> {
        self.story.push(format!(
            "{step:?} {}: {:.400}",
            accepted.join(","),
            format!("{said:?}")
                .replace(['\\', '"'], "")
                .replace("null", "")
        ));
        let after = self.rest().await;
        let before = std::mem::replace(&mut self.seen, after);
        if accepted.contains(&"other-data") {
            (self.rows, self.has_left_data) = (None, true);
        }
        if let Step::Service(Act::Push(content), _) = step {
            self.pushed = Some(format!("sha256:{content:064x}"));
        }
        Outcome {
            step,
            file: &self.file,
            said: &said,
            accepted,
            before: &before,
            after: &self.seen,
            is_whole: self.is_whole(),
        }
        .check()?;
        self.read_and_write()?;
        self.check_rollback(step, said.is_ok(), &before)?;
        Ok(said)
    }

    /// The volume of the deployed database, under the name that its file gives it.
    fn volume(&self) -> Option<String> {
        let known = self
            .seen
            .services
            .get(self.file.database)
            .filter(|_| self.seen.databases().count() == 1)?;
        let mount = known.spec.volumes.first()?;
        let name = match &mount.part_of {
            Some(whole) => &whole.name,
            None if mount.kind().is_bind() => return None,
            None => mount.source.trim_start_matches("docker-volume."),
        };
        Some(self.file.key(name))
    }

    async fn perform(&mut self, step: Step, accept: &[&str]) -> Said {
        let (cluster, project) = (self.cluster, &self.file.project.clone());
        match step {
            Step::Deploy(edit, front) => {
                let file = edit.applied(&self.file);
                let said = fronts::deploy(cluster, front, &file, accept).await?;
                self.file = file;
                Ok(said)
            }
            Step::Service(act, name) => fronts::act(cluster, &self.file, name, act, accept).await,
            Step::Objects(first) => fronts::apply_singly(cluster, &self.file, first).await,
            Step::RollBackProject => fronts::roll_back_project(cluster, &self.file, accept).await,
            Step::Down => fronts::down(cluster, project).await,
            Step::RemoveStack => stack::remove(cluster, project).await,
            Step::Undo => fronts::undo(cluster, project, accept).await,
            Step::Import { .. } | Step::Save | Step::Restore | Step::Move(_) => match self.volume()
            {
                Some(volume) => self.handle_data(step, volume).await,
                None => Ok("there is no single database".to_owned()),
            },
            Step::Drain(node) => {
                self.drained = Some(node);
                self.set_availability(node, "drain").await
            }
            Step::Lose(node) => self.set_away(node, true).await,
            Step::Return => match (self.drained.take(), self.lost) {
                (Some(node), _) => self.set_availability(node, "active").await,
                (None, lost) => self.set_away(lost.unwrap_or_default(), false).await,
            },
        }
    }

    async fn set_availability(&self, node: usize, word: &str) -> Said {
        stack::update(
            self.cluster,
            &format!("/nodes/{}", NODES[node]),
            "",
            |spec| spec["Availability"] = json!(word),
        )
        .await
    }

    async fn set_away(&mut self, node: usize, is_away: bool) -> Said {
        self.lost = is_away.then_some(node);
        self.cluster.set_away(node, is_away).await;
        let wanted = if is_away {
            NodeState::Down
        } else {
            NodeState::Alive
        };
        let noticed = await_state(self.cluster, node, &[wanted]).await;
        noticed
            .map(|()| String::new())
            .map_err(|violation| violation.rule.to_owned())
    }

    /// Stops the users of the volume around an import, a backup or a restore.
    async fn handle_data(&mut self, step: Step, volume: String) -> Said {
        let (cluster, name) = (self.cluster, self.file.database);
        if let Step::Move(node) = step {
            return cluster.relocate(&volume, node).await;
        }
        let mut users = vec![name];
        users.extend((self.file.is_shared && self.seen.services.contains_key(APP)).then_some(APP));
        for user in &users {
            fronts::act(cluster, &self.file, user, Act::Stop, &[]).await?;
        }
        self.rest().await;
        let said = match (step, self.saved.clone().filter(|(of, _)| *of == volume)) {
            (Step::Import { force }, _) => cluster
                .import(&volume, archive(&[(ROWS, "import".to_owned())]), force)
                .await
                .inspect(|_| self.rows = Some("import".to_owned())),
            (Step::Restore, Some((_, rows))) => {
                cluster.restore(&volume).await.inspect(|_| self.rows = rows)
            }
            _ => cluster
                .save(&volume)
                .await
                .inspect(|_| self.saved = Some((volume, self.rows.clone()))),
        };
        for user in users
            .into_iter()
            .filter(|user| self.seen.services[*user].running)
        {
            fronts::act(cluster, &self.file, user, Act::Start, &[]).await?;
        }
        said
    }

    async fn rest(&self) -> Seen {
        let (cluster, project) = (self.cluster, &self.file.project);
        let mut seen = Seen::default();
        let size = cluster
            .in_memory()
            .map_or(NODES.len(), |cluster| cluster.size());
        for _ in 0..if self.is_whole() {
            PATIENCE
        } else {
            WITHOUT_A_NODE
        } {
            // For one namespace, the node would ask the others about their packet filters, which only daemons have.
            let progress =
                fronts::call::<op::Convergence>(cluster, services::convergence, "", json!({}))
                    .await;
            let mut progress = progress.expect("the first node answers").services;
            progress.retain(|one| one.service.namespace() == project);
            seen.replicas.clear();
            for node in (0..size).filter(|node| Some(*node) != self.lost) {
                seen.replicas.extend(cluster.replicas(project, node).await);
            }
            let lagging = progress
                .iter()
                .filter(|one| !(one.converged && one.settled && one.proven));
            seen.lagging = lagging.map(|one| format!("{one:?}")).collect();
            if progress
                .iter()
                .map(|one| one.wanted as usize)
                .sum::<usize>()
                != seen.replicas.len()
            {
                seen.lagging
                    .push(format!("{} replicas run", seen.replicas.len()));
            }
            if seen.lagging.is_empty() {
                seen.lagging = fronts::unfinished(cluster).await;
            }
            if seen.lagging.is_empty() {
                break;
            }
            cluster.wait().await;
        }
        let known = fronts::look(cluster).await;
        let own = known
            .services
            .into_iter()
            .filter(|one| one.service.namespace() == project);
        seen.services = own
            .map(|one| (one.service.name().to_owned(), one))
            .collect();
        // The list of a project's claims belongs to their data, and must go with the last of them.
        let mut volumes = known.volumes.iter().map(|one| &one.volume);
        let has_claims =
            volumes.any(|volume| volume.namespace() == project && volume.claim_name().is_some());
        let configs = known
            .configs
            .iter()
            .filter(|item| !(has_claims && item.name.name() == format!("claims.{project}")));
        let items = known.secrets.iter().chain(configs).map(|item| &item.name);
        seen.items = items
            .filter(|key| key.namespace() == project && !key.name().starts_with("image."))
            .map(ToString::to_string)
            .collect();
        seen.replicas.sort();
        seen
    }

    fn read_and_write(&mut self) -> Verdict {
        // A replica that is about to be replaced or moved may end in the middle of a write.
        if self.seen.lagging.iter().any(|text| {
            self.seen
                .databases()
                .any(|known| text.contains(known.service.as_str()))
        }) {
            return Ok(());
        }
        for file in self
            .seen
            .replicas
            .iter()
            .filter_map(|one| Some(one.data.as_ref()?.join(ROWS)))
        {
            let read = fs::read_to_string(&file).unwrap_or_default();
            require(
                "written data is still read",
                self.rows.as_ref().is_none_or(|rows| *rows == read),
                (&file, &read, "in place of", &self.rows),
            )?;
            let written = fs::write(
                &file,
                self.rows.insert(format!("{read} {}", self.story.len())),
            );
            require("written data is still read", written.is_ok(), written)?;
        }
        Ok(())
    }

    fn check_rollback(&mut self, step: Step, is_ok: bool, before: &Seen) -> Verdict {
        const RULE: &str = "a rollback restores what ran";
        let (earlier, rejected) = (
            std::mem::take(&mut self.earlier),
            std::mem::take(&mut self.rejected),
        );
        match step {
            _ if !is_ok || !self.is_whole() => {}
            Step::Service(Act::RollBack | Act::DockerRollBack, name)
                if earlier.contains_key(name) =>
            {
                let ran = &earlier[name];
                require(
                    RULE,
                    self.seen.programs(name) == *ran,
                    (ran, self.seen.programs(name)),
                )?;
                let image = |programs: &Programs| programs.first().map(|(_, image)| image.clone());
                self.rejected
                    .extend((image(ran) != image(&before.programs(name))).then_some(name));
            }
            Step::Service(Act::Poll, name) if rejected.contains(&name) => require(
                RULE,
                self.seen.programs(name) == before.programs(name),
                "the image is back",
            )?,
            // A restart is no version, unless it brings a new image.
            Step::Service(Act::Restart, name)
                if before.programs(name) == self.seen.programs(name) =>
            {
                self.earlier = earlier;
            }
            Step::Deploy(..) | Step::Service(Act::Push(_) | Act::Poll | Act::Restart, _) => {
                let ran = before
                    .services
                    .keys()
                    .map(|name| (name.clone(), before.programs(name)));
                self.earlier = ran
                    .filter(|(name, ran)| !ran.is_empty() && *ran != self.seen.programs(name))
                    .collect();
            }
            _ => {}
        }
        Ok(())
    }
}
