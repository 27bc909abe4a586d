//! Display states. Each has an icon and a colour.

use dunlin_api::{Level, Node, NodeState, Replica};
use dunlin_model::{Availability, Health, Phase};

use crate::words;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Fail,
    Lost,
    Wait,
    Busy,
    Ok,
    Off,
    Deny,
}

impl State {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Lost => "lost",
            Self::Wait => "wait",
            Self::Busy => "busy",
            Self::Ok => "ok",
            Self::Off => "off",
            Self::Deny => "deny",
        }
    }
}

/// A replica's state, as its node last reported it.
pub(crate) fn of_replica(replica: &Replica) -> (State, String) {
    let node = words::plain(&replica.node_name);
    match replica.node_state {
        NodeState::Down | NodeState::Left => return (State::Lost, format!("{node} is lost")),
        NodeState::Suspect => return (State::Wait, format!("{node} does not answer")),
        NodeState::Alive => {}
    }
    if replica.superseded {
        return (State::Off, "replaced by another".to_owned());
    }
    let (state, text) = match (replica.phase, replica.ready, replica.health) {
        (Phase::Running, _, Some(Health::Unhealthy)) => (State::Wait, "its health check fails"),
        (Phase::Running, true, _) if replica.leaving => (State::Busy, "moves to another node"),
        (Phase::Running, true, _) => (State::Ok, "ready"),
        (Phase::Running, false, _) => (State::Busy, "runs, not ready yet"),
        (Phase::Claimed, ..) => (State::Busy, "about to start"),
        (Phase::Preparing, ..) => (State::Busy, "gets its image"),
        (Phase::Starting, ..) => (State::Busy, "starts"),
        (Phase::BackOff, ..) => (State::Fail, "ended, starts again soon"),
        (Phase::CrashLoop, ..) => (State::Fail, "ends again and again"),
        (Phase::Completed, ..) => (State::Off, "done"),
        (Phase::Failed, ..) => (State::Fail, "failed"),
        (Phase::Stopping, ..) => (State::Off, "stops"),
    };
    (state, text.to_owned())
}

pub(crate) fn of_level(level: Level) -> State {
    match level {
        Level::Down => State::Fail,
        Level::Degraded | Level::Warning | Level::Unknown => State::Wait,
        Level::Changing => State::Busy,
        Level::Ok => State::Ok,
        Level::Stopped => State::Off,
    }
}

pub(crate) fn of_node(node: &Node, now: u64) -> (State, String) {
    let up = || {
        format!(
            "up for {}",
            words::span(now.saturating_sub(node.started_at))
        )
    };
    match (node.state, node.availability) {
        (NodeState::Down, _) => (State::Lost, "lost".to_owned()),
        (NodeState::Left, _) => (State::Off, "has left".to_owned()),
        (NodeState::Suspect, _) => (State::Wait, "does not answer".to_owned()),
        (NodeState::Alive, _) if !node.disk_ok => {
            (State::Fail, "its disk refuses writes".to_owned())
        }
        (NodeState::Alive, _) if node.maintenance.until.is_some() => {
            (State::Off, "maintenance".to_owned())
        }
        (NodeState::Alive, Availability::Drained) => (State::Off, "drained".to_owned()),
        (NodeState::Alive, Availability::Cordoned) => {
            (State::Off, "takes no new replicas".to_owned())
        }
        (NodeState::Alive, Availability::Active) => (State::Ok, up()),
    }
}
