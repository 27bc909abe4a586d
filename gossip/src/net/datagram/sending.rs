//! Seals and sends datagrams, and performs the effects of the paths.

use std::io;
use std::net::SocketAddr;

use dunlin_state::model::NodeId;
use tokio::time::Instant;

use super::DatagramTask;
use crate::membership::{self, Ends};
use crate::net::tunnel::{Lane, Needs};
use crate::paths::{Effect, Reach, Way, Wire};

/// Milliseconds between two checks of this host's other addresses, while the tunnel is in use.
const LOOK: u64 = 30_000;

impl DatagramTask {
    /// Sends a membership datagram over the receiver's path, or to `to` if there is none.
    pub(super) fn send(&mut self, to: SocketAddr, plain: &[u8]) {
        let is_member = self.keys.borrow().current.is_some();
        let Some(ends) = membership::ends(plain).filter(|_| is_member) else {
            return self.send_by(Way::Direct(Wire::Udp(to)), Some(to), plain);
        };
        self.look_at_addresses(ends.from.address);
        let (mut state, now) = (self.tunnel.0.lock(), self.tunnel.0.now());
        let way = match ends {
            Ends { to: None, .. } => Way::Direct(state.paths.call(to, now)),
            Ends {
                to: Some(id), asks, ..
            } => state.paths.datagram((id.node, id.address), to, asks, now),
        };
        drop(state);
        let at = match way {
            Way::Direct(Wire::Udp(at)) => Some(at),
            Way::Direct(Wire::Tcp(_)) | Way::Relayed { .. } => None,
        };
        self.send_by(way, at, plain);
    }

    fn look_at_addresses(&mut self, announced: SocketAddr) {
        let now = self.tunnel.0.now();
        let is_used = || !self.tunnel.0.reaches.borrow().is_empty();
        let is_due = |(known, at)| known != announced || (now >= at + LOOK && is_used());
        if self.looked.is_none_or(is_due) {
            self.looked = Some((announced, now));
            let others = self.udp.sources().into_iter().filter(|at| *at != announced);
            let all = [announced].into_iter().chain(others).collect();
            self.tunnel.0.lock().paths.set_addresses(all, now);
        }
    }

    /// Uses the cheaper seal if it is known which member is at `paired`.
    fn send_by(&mut self, way: Way, paired: Option<SocketAddr>, plain: &[u8]) {
        let sent = self.seal(paired, plain).and_then(|sealed| match way {
            Way::Direct(wire) => self.tunnel.0.transmit(wire, &sealed, sealed.len()),
            Way::Relayed { relay, to } => {
                let key = self.tunnel.0.lock().keys.of(to);
                let hidden = key.and_then(|key| key.hide(self.me, &sealed));
                let hidden = hidden.ok_or(io::ErrorKind::InvalidInput)?;
                self.tunnel.0.send((to, relay), Lane::Datagram, &[&hidden])
            }
        });
        match sent {
            Ok(()) => self.counters.datagrams_sent.add_one(),
            Err(error) => {
                self.counters.datagrams_unsent.add_one();
                tracing::debug!(?way, %error, "membership datagram not sent");
            }
        }
    }

    fn seal(&mut self, paired: Option<SocketAddr>, plain: &[u8]) -> io::Result<Vec<u8>> {
        let keys = self.keys.borrow();
        let Some(key) = &keys.current else {
            return Err(io::Error::other("this node has not been let in yet"));
        };
        let sealed = match paired.and_then(|to| self.pairs.at(to, Instant::now())) {
            Some(pair) => self.sealer.seal_to(key, &pair, plain),
            None => self.sealer.seal(key, plain),
        };
        sealed.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
    }

    /// Runs the timers of the paths and performs their effects. Returns when to call it again.
    pub(super) fn settle(&mut self, keeps_alarm: bool) -> Option<Instant> {
        let (mut state, now) = (self.tunnel.0.lock(), self.tunnel.0.now());
        state.paths.handle_timeout(now);
        let mut effects = std::mem::take(&mut state.effects);
        effects.append(&mut state.paths.effects());
        // Under load the next packet would set the alarm again at once, and wake this task for it.
        let kept = state.alarm.filter(|alarm| keeps_alarm && *alarm > now);
        state.alarm = state.paths.poll_timeout().into_iter().chain(kept).min();
        let alarm = state.alarm.map(|alarm| self.tunnel.0.instant(alarm));
        drop(state);
        for effect in effects {
            self.perform(effect);
        }
        alarm
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Send { way, bytes } => self.send_by(way, None, &bytes),
            Effect::KeepAlive(hop) => {
                // A path that loses these is tested.
                let _lost = self.tunnel.0.send((hop.node, hop), Lane::KeepAlive, &[&[]]);
            }
            Effect::Dial(host) => self.carriers.dial(host, None),
            Effect::HangUp(carrier) => self.carriers.hang_up(carrier),
            Effect::Changed(node, reach) => self.show(node, reach),
            Effect::NeedsMapping => self.need(|needs| &mut needs.mapping),
            Effect::NeedsTcp => self.need(|needs| &mut needs.tcp),
        }
    }

    fn show(&self, node: NodeId, reach: Reach) {
        self.tunnel.0.reaches.send_if_modified(|all| match reach {
            Reach::Plain => all.remove(&node).is_some(),
            other => all.insert(node, other) != Some(other),
        });
    }

    fn need(&self, which: impl FnOnce(&mut Needs) -> &mut bool) {
        let needs = &self.tunnel.0.needs;
        needs.send_if_modified(|needs| !std::mem::replace(which(needs), true));
    }
}
