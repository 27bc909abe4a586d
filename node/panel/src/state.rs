//! Display states. Each has an icon and a colour.

use dunlin_api::{Node, NodeState, Replica, ServiceProgress, ServiceSummary};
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

    pub(crate) fn is_trouble(self) -> bool {
        match self {
            Self::Fail | Self::Lost | Self::Wait => true,
            Self::Busy | Self::Ok | Self::Off | Self::Deny => false,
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

/// A service's state with a short label. `replicas` are the service's replicas.
pub(crate) fn of_service(
    service: &ServiceSummary,
    progress: Option<&ServiceProgress>,
    replicas: &[&Replica],
) -> (State, String) {
    let (ready, wanted) = (service.ready, service.wanted);
    let fails = replicas
        .iter()
        .any(|replica| !replica.superseded && of_replica(replica).0 == State::Fail);
    let is_lost = !replicas.is_empty()
        && replicas
            .iter()
            .all(|replica| of_replica(replica).0 == State::Lost);
    let halted = progress.is_some_and(|p| p.halted.is_some() || p.stuck.is_some());
    let is_new = progress.is_some_and(|p| p.updated < p.wanted);
    if !service.running {
        return (State::Off, "stopped".to_owned());
    }
    if service.job {
        return match halted {
            true => (State::Fail, "its last run failed".to_owned()),
            false => (State::Off, "job".to_owned()),
        };
    }
    match (ready, wanted) {
        (_, 0) => (State::Off, "no replicas".to_owned()),
        (0, _) if fails || halted || is_lost => (State::Fail, "down".to_owned()),
        (0, _) if replicas.is_empty() => (State::Wait, "has no node".to_owned()),
        (0, _) => (State::Busy, "starts".to_owned()),
        _ if ready < wanted && fails => {
            (State::Fail, format!("{} of {wanted} fail", wanted - ready))
        }
        _ if ready < wanted => (
            State::Wait,
            format!("lacks {}", words::count(wanted - ready, "replica")),
        ),
        _ if halted => (State::Wait, "its update is halted".to_owned()),
        _ if is_new => (State::Busy, "updates".to_owned()),
        _ if !service.closed_ports.is_empty() => (State::Wait, "a port is closed".to_owned()),
        _ => (State::Ok, "ready".to_owned()),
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
