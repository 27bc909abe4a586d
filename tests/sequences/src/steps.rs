//! The steps of a sequence, and how often each is drawn.

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use crate::file::{File, Kind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Front {
    Command,
    Api,
    Panel,
    Stack { prune: bool },
}

/// A change of the file before its deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    Nothing,
    Version,
    RenameVolume,
    RenameService,
    RenameBoth,
    SecondWriter,
    Backup,
    Login,
    /// Tightens the rules for calls, or removes the tightest.
    Rules,
}

/// A command about one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    Stop,
    Start,
    Scale(u32),
    Restart,
    RollBack,
    RollBackToFirst,
    Remove,
    Push(u32),
    Poll,
    DockerScale(u32),
    DockerLabel,
    DockerRollBack,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Deploy(Edit, Front),
    Service(Act, &'static str),
    /// Applies the application's Service, its Ingress and the claim as single objects, beginning with this one.
    Objects(usize),
    RollBackProject,
    Down,
    RemoveStack,
    Undo,
    Import {
        force: bool,
    },
    Save,
    Restore,
    Move(usize),
    Drain(usize),
    Lose(usize),
    /// Brings back the drained or lost node.
    Return,
}

pub(crate) fn pick<T: Copy>(rng: &mut ChaCha8Rng, all: &[T]) -> T {
    all[rng.random_range(0..all.len())]
}

impl Edit {
    const ALL: [Self; 8] = [
        Self::Nothing,
        Self::Version,
        Self::RenameVolume,
        Self::RenameService,
        Self::RenameBoth,
        Self::SecondWriter,
        Self::Backup,
        Self::Login,
    ];

    pub(crate) fn applied(self, file: &File) -> File {
        let mut file = file.clone();
        match self {
            Self::Nothing => {}
            Self::Version => file.version += 1,
            Self::RenameVolume => {
                file.volume = if file.volume == "data" {
                    "rows"
                } else {
                    "data"
                }
            }
            Self::RenameService => {
                let mut names = [
                    "db", "pg", "sql", "store", "main", "base", "tables", "records",
                ]
                .into_iter()
                .skip_while(|name| *name != file.database);
                file.database = names.nth(1).unwrap_or("db");
            }
            Self::RenameBoth => {
                return Self::RenameVolume.applied(&Self::RenameService.applied(&file));
            }
            Self::SecondWriter => file.writers = 2,
            Self::Rules => file.rules = file.rules.map(|level| (level + 1) % 3),
            Self::Backup => file.has_backup = !file.has_backup,
            Self::Login => file.has_login = !file.has_login,
        }
        file
    }
}

pub(crate) fn front(rng: &mut ChaCha8Rng, file: &File) -> Front {
    let stack = Front::Stack { prune: true };
    let all = [Front::Command, Front::Api, Front::Panel, stack, stack];
    pick(rng, &all[..if file.is_stack() { 5 } else { 3 }])
}

/// Each sequence draws from a few subjects only, so that their steps meet more often than among all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Edits,
    Running,
    Rollbacks,
    Images,
    Removals,
    Data,
    Nodes,
}

impl Subject {
    pub(crate) const ALL: [Self; 7] = [
        Self::Edits,
        Self::Running,
        Self::Rollbacks,
        Self::Images,
        Self::Removals,
        Self::Data,
        Self::Nodes,
    ];

    pub(crate) fn draw(self, rng: &mut ChaCha8Rng, file: &File, service: &'static str) -> Step {
        let front = front(rng, file);
        let (number, node, flag) = (
            rng.random_range(1..=2),
            rng.random_range(0..3),
            rng.random(),
        );
        let (act, edit) = (
            |act| Step::Service(act, service),
            |edit| Step::Deploy(edit, front),
        );
        let mut all = match self {
            Self::Edits => Edit::ALL.map(edit).to_vec(),
            Self::Running => [
                Act::Stop,
                Act::Stop,
                Act::Start,
                Act::Scale(number),
                Act::DockerScale(number),
                Act::Restart,
                Act::DockerLabel,
            ]
            .map(act)
            .to_vec(),
            Self::Rollbacks => vec![
                edit(Edit::Version),
                act(Act::RollBack),
                act(Act::DockerRollBack),
                act(Act::RollBackToFirst),
                Step::RollBackProject,
            ],
            Self::Images => [
                Act::Push(rng.random()),
                Act::Poll,
                if flag {
                    Act::RollBack
                } else {
                    Act::DockerRollBack
                },
            ]
            .map(act)
            .to_vec(),
            Self::Removals => vec![
                Step::Down,
                Step::RemoveStack,
                act(Act::Remove),
                Step::Undo,
                edit(Edit::Nothing),
            ],
            Self::Data => vec![
                Step::Import { force: flag },
                Step::Save,
                Step::Restore,
                Step::Move(node),
            ],
            Self::Nodes => vec![Step::Drain(node), Step::Lose(node.max(1)), Step::Return],
        };
        if matches!(self, Self::Edits | Self::Rollbacks | Self::Images) && file.rules.is_some() {
            all.extend([edit(Edit::Rules); 2]);
        }
        if self == Self::Edits && file.is_stack() {
            all.push(Step::Deploy(
                Edit::RenameService,
                Front::Stack { prune: false },
            ));
        }
        if matches!(self, Self::Edits | Self::Running | Self::Rollbacks) && file.kind == Kind::Pod {
            all.extend([Step::Objects(node); 3]);
        }
        pick(rng, &all)
    }
}

impl Step {
    /// Whether the step changes nothing when it follows itself.
    pub(crate) fn is_repeatable(self) -> bool {
        matches!(
            self,
            Self::Deploy(..)
                | Self::Service(
                    Act::Stop
                        | Act::Start
                        | Act::Scale(_)
                        | Act::DockerScale(_)
                        | Act::DockerLabel
                        | Act::Poll,
                    _
                )
        )
    }

    /// Whether the user asks for this service to run.
    pub(crate) fn starts(self, service: &str) -> bool {
        match self {
            Self::Deploy(..) => true,
            Self::Service(Act::Start | Act::Restart | Act::DockerScale(_), name) => name == service,
            _ => false,
        }
    }

    /// The step without its details, under which failures are counted.
    pub(crate) fn kind(self) -> String {
        let whole = match self {
            Self::Deploy(edit, _) => format!("Deploy{edit:?}"),
            Self::Service(act, _) => format!("{act:?}"),
            other => format!("{other:?}"),
        };
        whole
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect()
    }
}
