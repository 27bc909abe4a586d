//! Decides when to probe the direct paths, and what the answers mean.

use std::collections::BTreeMap;

use dunlin_state::model::{DirectState, NodeId, Segment};

const EVERY_MS: u64 = 1_000;
/// Probes in a row that change the state of a path, so that a lossy one does not flap.
const IN_A_ROW: u8 = 3;
/// The answers to one round must fit the buffer of a socket.
const AT_ONCE: usize = 32;

/// A segment, and a peer that has it too.
pub(crate) type Pair = (Segment, NodeId);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) pair: Pair,
    pub(crate) token: u64,
    /// Whether to send a small probe beside the large one, to learn why the path fails.
    pub(crate) also_small: bool,
}

#[derive(Debug)]
pub(crate) struct Probing {
    paths: BTreeMap<Pair, Path>,
    token: u64,
}

#[derive(Debug)]
struct Path {
    state: DirectState,
    due: u64,
    /// The token of the last probe, until the large one returns.
    awaited: Option<u64>,
    small_returned: bool,
    missed: u8,
    answered: u8,
}

impl Probing {
    /// Tokens count up from `seed`, which must be random so that no container can forge an answer.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            paths: BTreeMap::new(),
            token: seed,
        }
    }

    /// Sets the pairs to probe, each with whether the previous daemon has left it working.
    pub(crate) fn follow(&mut self, pairs: BTreeMap<Pair, bool>) {
        self.paths.retain(|pair, _| pairs.contains_key(pair));
        for (pair, works) in pairs {
            self.paths.entry(pair).or_insert(Path {
                state: match works {
                    true => DirectState::Works,
                    false => DirectState::Testing,
                },
                due: 0,
                awaited: None,
                small_returned: false,
                missed: 0,
                answered: 0,
            });
        }
    }

    /// The probes to send now. The previous probe of each counts as lost unless it has returned.
    pub(crate) fn due(&mut self, now: u64) -> Vec<Probe> {
        let paths = self.paths.iter_mut();
        let mut due: Vec<_> = paths.filter(|(_, path)| path.due <= now).collect();
        due.sort_by_key(|(_, path)| path.due);
        let mut probes = Vec::new();
        for (pair, path) in due.into_iter().take(AT_ONCE) {
            if path.awaited.is_some() {
                (path.missed, path.answered) = (path.missed.saturating_add(1), 0);
            }
            if path.missed >= IN_A_ROW {
                path.state = match path.small_returned {
                    true => DirectState::SmallMtu,
                    false => DirectState::NoAnswer,
                };
            }
            self.token = self.token.wrapping_add(1);
            (path.due, path.awaited) = (now + EVERY_MS, Some(self.token));
            path.small_returned = false;
            probes.push(Probe {
                pair: pair.clone(),
                token: self.token,
                also_small: path.missed > 0,
            });
        }
        probes
    }

    pub(crate) fn returned(&mut self, token: u64, is_large: bool) {
        let mut paths = self.paths.values_mut();
        let Some(path) = paths.find(|path| path.awaited == Some(token)) else {
            return;
        };
        if !is_large {
            path.small_returned = true;
            return;
        }
        (path.awaited, path.missed) = (None, 0);
        path.answered = path.answered.saturating_add(1);
        if path.state == DirectState::Testing || path.answered >= IN_A_ROW {
            path.state = DirectState::Works;
        }
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = (&Pair, DirectState)> {
        self.paths.iter().map(|(pair, path)| (pair, path.state))
    }
}
