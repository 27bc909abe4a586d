//! Sequences of releases: a user deploys a project of several services from several checkouts, makes the usual
//! mistakes, and goes back. All commands go through the real command line, and a model knows their results.

mod model;
mod release;
mod repository;
mod seen;
mod steps;
mod terminal;

use std::collections::BTreeSet;
use std::fs;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use self::model::{Expected, Model};
use self::release::{Consent, DB, Release, differences, is_healthy, with_passwords};
use self::repository::Repository;
use self::seen::Seen;
use self::steps::{Step, Subject};
use self::terminal::{ARCHIVE, Line, Terminal, offered_risks};
use crate::cluster::{Cluster, Ended};
use crate::rules::{Verdict, Violation, require};
use crate::steps::pick;

/// The documented exit codes.
const FAILED: i32 = 1;
const REFUSED: i32 = 6;

/// The seconds after which a project has failed to come to rest.
const PATIENCE: usize = 90;
/// The seconds for which a project must stay as it is after a failure, since a rollback may still follow.
const AFTER_FAILURE: usize = 4;
/// The seconds after which a project that is at rest will not become another one.
const FOR_GOOD: usize = 10;

struct User<'a, C> {
    cluster: &'a C,
    rng: ChaCha8Rng,
    terminal: Terminal<'a, C>,
    model: Model,
    seen: Seen,
}

/// No seed that has found a fault in the other sequences ends in these digits.
pub(crate) fn has_seed(seed: u64) -> bool {
    matches!(seed % 10, 6 | 9)
}

pub(crate) async fn run(
    cluster: &impl Cluster,
    program: &str,
    seed: u64,
    steps: usize,
    story: &mut Vec<String>,
) -> Verdict {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let repository = Repository::draw(&mut rng, seed, cluster.image());
    story.push(format!("{repository:?}"));
    let subjects: Vec<_> = (0..rng.random_range(1..=3))
        .map(|_| pick(&mut rng, &Subject::ALL))
        .collect();
    let mut user = User {
        cluster,
        rng,
        terminal: Terminal::new(cluster, program, story),
        model: Model::new(repository),
        seen: Seen::default(),
    };
    let verdict = user.run(steps, &subjects).await;
    // The next sequence has the same daemons.
    if cluster.in_memory().is_none() {
        let line = format!("down --detach {}", user.model.repository.project);
        user.terminal.run(&Line::new(line)).await;
    }
    verdict
}

impl<C: Cluster> User<'_, C> {
    async fn run(&mut self, steps: usize, subjects: &[Subject]) -> Verdict {
        for _ in 0..steps {
            let step = steps::draw(&mut self.rng, subjects, &self.model);
            self.terminal.story.push(format!("{step:?}"));
            let kind = step.kind(&self.model);
            let verdict = Box::pin(self.step(&step)).await;
            verdict.map_err(|violation| Violation {
                step: kind,
                ..violation
            })?;
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Verdict {
        let mut expected = self.model.expect(step);
        // A wait takes real time, so most commands that must succeed do without.
        let share = if expected.fails { 0.7 } else { 0.1 };
        let waits = self.rng.random_bool(share) || *step == Step::Down { volumes: true };
        let accepts = self.rng.random_bool(0.75);
        let keeps_passwords = self.rng.random();
        let line = self.prepare(step).await?;
        let line = line.with(if waits { "--timeout 60s" } else { "--detach" });
        let mut ended = self.terminal.run(&line).await;
        if ended.code == REFUSED {
            self.check_refusal(&expected, &ended).await?;
            if !accepts {
                return Ok(());
            }
            let flags = self.consent(&ended, keeps_passwords, &mut expected);
            ended = self.terminal.run(&line.with(&flags)).await;
            require(
                "a refusal names flags that work",
                ended.code != REFUSED,
                flags,
            )?;
        } else {
            let holds = expected.consent != Consent::Needed || ended.code > FAILED;
            require("a risky change is refused", holds, &expected.names)?;
        }
        let code = if expected.fails && waits { FAILED } else { 0 };
        require("the exit code says what happened", ended.code == code, code)?;
        self.reach(&expected).await?;
        if code == FAILED {
            self.check_hints(&ended)?;
        }
        self.model.record(step, self.seen.release.clone());
        self.check_data()
    }

    /// Does what precedes the step's command, and returns that.
    async fn prepare(&mut self, step: &Step) -> Result<Line, Violation> {
        let project = self.model.repository.project.clone();
        let words = match step {
            Step::Deploy(deploy) => {
                let files = self.model.repository.edited(deploy.edit, deploy.crashing);
                return Ok(self.terminal.check_out(deploy, &files));
            }
            Step::Remove(names) => {
                let keys: Vec<_> = names.iter().map(|one| format!("{project}/{one}")).collect();
                format!("rm {}", keys.join(" "))
            }
            Step::Down { volumes: false } => format!("down {project}"),
            Step::Down { volumes: true } => format!("down --volumes --yes {project}"),
            Step::Restore => {
                self.import(&project).await?;
                format!("start {project}/{DB}")
            }
            Step::Copy => {
                let source = format!("{project}-{}", self.terminal.story.len());
                let volume = self.model.volume().cloned().unwrap_or_default();
                let file = self.model.repository.source_of_copy(&volume);
                self.terminal.write("source.yaml", &file);
                self.succeed(format!("deploy -p {source} -f source.yaml --detach"))
                    .await?;
                self.import(&source).await?;
                format!("volume copy {source} {project} --force")
            }
            Step::RollBack => format!("rollback {project}"),
            Step::RollBackService(name) => format!("rollback {project}/{name}"),
        };
        Ok(Line::new(words))
    }

    /// Stops a project's database, and replaces its rows.
    async fn import(&mut self, project: &str) -> Verdict {
        let volume = self.model.volume().cloned().unwrap_or_default();
        self.succeed(format!("stop {project}/{DB}")).await?;
        let words = format!("volume import {project}/{project}_{volume} --force -i {ARCHIVE}");
        self.succeed(words).await
    }

    async fn succeed(&mut self, words: String) -> Verdict {
        let ended = self.terminal.run(&Line::new(words)).await;
        require("a harmless command works", ended.code == 0, ended.code)
    }

    async fn check_refusal(&mut self, expected: &Expected, refusal: &Ended) -> Verdict {
        let is_risky = expected.consent != Consent::Needless;
        require("a harmless command works", is_risky, refusal.code)?;
        let names_all = expected.names.iter().all(|one| refusal.text.contains(one));
        require(
            "a refusal names what is at stake",
            names_all,
            &expected.names,
        )?;
        self.cluster.wait().await;
        let after = Seen::look(self.cluster, &self.model.repository.project).await;
        let changes = differences(&self.seen.release, &after.release);
        let keeps_replicas = after.replicas == self.seen.replicas || !is_healthy(&after.release);
        let holds = changes.is_empty() && keeps_replicas;
        require("a refusal changes nothing", holds, changes)?;
        self.check_data()
    }

    /// The flags of a refusal. Where it offers to keep the passwords, the user chooses.
    fn consent(&self, refusal: &Ended, keeps_passwords: bool, expected: &mut Expected) -> String {
        let mut flags = BTreeSet::new();
        let keeps_passwords = keeps_passwords && refusal.text.contains("--keep-passwords");
        if keeps_passwords {
            flags.insert("--keep-passwords".to_owned());
            expected.results = vec![with_passwords(&expected.results[0], &self.model.running)];
        }
        if expected.names.contains(&"--data") {
            flags.insert("--data".to_owned());
        }
        let risks = offered_risks(&refusal.text)
            .filter(|risk| !(keeps_passwords && risk.starts_with("changed-password")));
        flags.extend(risks.map(|risk| format!("--accept {risk}")));
        flags.into_iter().collect::<Vec<_>>().join(" ")
    }

    /// Waits until the project is at rest in one of the expected results.
    async fn reach(&mut self, expected: &Expected) -> Verdict {
        let is_expected = |release: &Release| expected.results.contains(release);
        let mut resting = 0;
        for _ in 0..PATIENCE {
            let seen = Seen::look(self.cluster, &self.model.repository.project).await;
            let is_at_rest = seen.lagging.is_empty() && seen.release == self.seen.release;
            resting = if is_at_rest { resting + 1 } else { 0 };
            self.seen = seen;
            let enough = if !is_expected(&self.seen.release) {
                FOR_GOOD
            } else if expected.fails {
                AFTER_FAILURE
            } else {
                1
            };
            if resting >= enough {
                break;
            }
            self.cluster.wait().await;
        }
        let Seen {
            release, lagging, ..
        } = &self.seen;
        let changes = differences(&expected.results[0], release);
        require(expected.rule, is_expected(release), changes)?;
        require("success means that it runs", lagging.is_empty(), lagging)
    }

    fn check_hints(&self, failure: &Ended) -> Verdict {
        let project = &self.model.repository.project;
        let mut named = failure.text.split("dunlin rollback ").skip(1).peekable();
        let has_hint = named.peek().is_some() || is_healthy(&self.seen.release);
        let is_whole = |rest: &str| rest.split(['`', ' ', '\n']).next() == Some(project);
        let holds = has_hint && named.all(is_whole);
        require("a hint names the whole project", holds, project)
    }

    fn check_data(&mut self) -> Verdict {
        const RULE: &str = "written data is still read";
        let volumes = &self.seen.volumes;
        let has_all = self.model.data.keys().all(|name| volumes.contains(name));
        require("a volume stays until it is removed", has_all, volumes)?;
        let Some((file, volume)) = self.seen.rows().zip(self.model.volume().cloned()) else {
            return Ok(());
        };
        let rows = self.model.data.entry(volume).or_default();
        let read = fs::read_to_string(&file).unwrap_or_default();
        require(RULE, read == *rows, (&read, "in place of", &rows))?;
        *rows = format!("{read} {}", self.terminal.story.len());
        let written = fs::write(file, rows);
        require(RULE, written.is_ok(), written)
    }
}
