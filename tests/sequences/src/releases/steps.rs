//! The steps of a sequence of releases, and how often each is drawn.

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::model::{Model, Operation};
use super::release::{API, DB, MAILER, MIGRATE, Port, WEB, is_healthy};
use super::repository::{Edit, Input};
use crate::steps::pick;

/// How a deploy gets its files, variables and profiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    /// Compose finds the files by their default names.
    Found,
    All,
    /// The command names all but this one.
    Omits(Input),
    /// The command names only the project, as do the following ones.
    Recorded,
    /// The checkout does not have this file.
    Lacks(Input),
    /// The checkout has no env file, and the shell has its variables.
    Shell,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Deploy {
    pub(super) edit: Edit,
    pub(super) crashing: Option<&'static str>,
    pub(super) naming: Naming,
    pub(super) checkout: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Deploy(Deploy),
    Remove(Vec<&'static str>),
    Down {
        volumes: bool,
    },
    /// Replaces the database's rows with those of an archive.
    Restore,
    /// Replaces them with those of another project.
    Copy,
    RollBack,
    RollBackService(&'static str),
}

/// Each sequence draws from a few subjects only, so that their steps meet more often than among all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    Files,
    Variables,
    Ports,
    Failures,
    Removals,
    Data,
}

impl Subject {
    pub(super) const ALL: [Self; 6] = [
        Self::Files,
        Self::Variables,
        Self::Ports,
        Self::Failures,
        Self::Removals,
        Self::Data,
    ];
}

pub(super) fn draw(rng: &mut ChaCha8Rng, subjects: &[Subject], model: &Model) -> Step {
    let subject = pick(rng, subjects);
    let share = match model.history.last() {
        None => 0.0,
        Some(Operation::Deploy { .. }) => 0.35,
        Some(_) => 0.6,
    };
    if rng.random_bool(share) {
        return rollback(rng, model);
    }
    if model.running.is_empty() || !is_healthy(&model.running) {
        return Step::Deploy(deploy(rng, subject, model));
    }
    let is_removing = matches!(model.history.last(), Some(Operation::Removal { .. }));
    match subject {
        Subject::Removals if is_removing || rng.random_bool(0.7) => removal(rng, model),
        Subject::Data if rng.random_bool(0.2) => Step::Restore,
        Subject::Data if rng.random_bool(0.2) => Step::Copy,
        Subject::Data if rng.random_bool(0.4) => Step::Down { volumes: true },
        _ => Step::Deploy(deploy(rng, subject, model)),
    }
}

fn rollback(rng: &mut ChaCha8Rng, model: &Model) -> Step {
    let name = pick(rng, &[WEB, WEB, API]);
    if model.earlier(name).is_some() && rng.random_bool(0.35) {
        Step::RollBackService(name)
    } else {
        Step::RollBack
    }
}

fn removal(rng: &mut ChaCha8Rng, model: &Model) -> Step {
    let names: Vec<_> = [WEB, API, MAILER]
        .into_iter()
        .filter(|name| model.running.contains_key(*name) && rng.random_bool(0.4))
        .collect();
    if names.is_empty() {
        Step::Down {
            volumes: rng.random(),
        }
    } else {
        Step::Remove(names)
    }
}

fn deploy(rng: &mut ChaCha8Rng, subject: Subject, model: &Model) -> Deploy {
    let port = Port {
        number: rng.random_range(0..2),
        is_public: rng.random(),
    };
    let port = Edit::Port(Some(port));
    let edits = match subject {
        Subject::Files => [Edit::Nothing, Edit::Nothing, Edit::Code, Edit::Code],
        Subject::Variables => [
            Edit::Rotate,
            Edit::Rotate,
            Edit::UnsetPassword,
            Edit::Greeting,
        ],
        Subject::Ports => [port, port, Edit::Port(None), Edit::Route],
        Subject::Failures => [Edit::Code, Edit::Upgrade, Edit::Rotate, Edit::Mailer],
        Subject::Removals => [Edit::Mailer, Edit::Mailer, Edit::Code, Edit::Nothing],
        Subject::Data => [Edit::Volume, Edit::Volume, Edit::Upgrade, Edit::Code],
    };
    let crashing = pick(rng, &[WEB, WEB, API, API, DB, MIGRATE]);
    let may_crash = is_healthy(&model.running) && model.running.contains_key(crashing);
    let share = if subject == Subject::Failures {
        0.8
    } else {
        0.05
    };
    Deploy {
        edit: pick(rng, &edits),
        crashing: (may_crash && rng.random_bool(share)).then_some(crashing),
        naming: naming(rng, subject, model),
        checkout: pick(
            rng,
            &["work/shop", "work/shop", "laptop/shop", "pipeline/build"],
        ),
    }
}

fn naming(rng: &mut ChaCha8Rng, subject: Subject, model: &Model) -> Naming {
    let is_known = model.recorded.is_some() && !model.running.is_empty();
    let omits = Naming::Omits(pick(rng, &Input::ALL));
    let lacks = Naming::Lacks(pick(rng, &[Input::Override, Input::EnvFile]));
    match subject {
        Subject::Files if is_known => pick(
            rng,
            &[
                Naming::All,
                Naming::Recorded,
                Naming::Shell,
                omits,
                omits,
                lacks,
            ],
        ),
        _ if is_known => pick(rng, &[Naming::All, Naming::All, Naming::Recorded]),
        Subject::Files if rng.random_bool(0.3) => omits,
        _ if model.proven.is_empty() && model.repository.has_default_names => Naming::Found,
        _ => Naming::All,
    }
}

impl Step {
    /// The step without its details, under which failures are counted.
    pub(super) fn kind(&self, model: &Model) -> String {
        let word = |whole: String| -> String {
            let letters = whole.chars().take_while(char::is_ascii_alphabetic);
            letters.collect()
        };
        match self {
            Self::Deploy(deploy) if deploy.crashing.is_some() => "a deploy that fails".to_owned(),
            Self::Deploy(deploy) if !matches!(deploy.naming, Naming::All | Naming::Found) => {
                format!("a deploy with {:?}", deploy.naming)
            }
            Self::Deploy(deploy) => format!("a deploy of {}", word(format!("{:?}", deploy.edit))),
            Self::RollBack | Self::RollBackService(_) => {
                let last = model.history.last().map(|last| word(format!("{last:?}")));
                let step = word(format!("{self:?}"));
                format!("{step} after {}", last.unwrap_or_default())
            }
            _ => word(format!("{self:?}")),
        }
    }
}
