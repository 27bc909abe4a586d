//! Published ports that this node cannot open, which it reports to all nodes.

use std::sync::Arc;

use dunlin_lb::publish::plan::Unpublishable;
use dunlin_lb::publish::{ListenerView, Listeners, Views};
use dunlin_state::model::{ClosedPort, MAX_CLOSED_PORTS, PortFault, Protocol};
use rustix::io::Errno;

/// Finds published ports that this node cannot open.
#[derive(Debug)]
pub(crate) struct ClosedPorts {
    proxies: Views,
    /// The listeners at the last check. The publisher replaces the `Arc` when any of them changes.
    seen: Arc<Listeners>,
    reported: Vec<ClosedPort>,
}

impl ClosedPorts {
    pub(super) fn new(proxies: &Views) -> Self {
        Self {
            proxies: proxies.clone(),
            seen: Arc::default(),
            reported: Vec::new(),
        }
    }

    /// The closed ports, if they changed since the last call.
    pub(super) fn changed(&mut self) -> Option<Vec<ClosedPort>> {
        let now = self.proxies.listeners();
        if Arc::ptr_eq(&now, &self.seen) {
            return None;
        }
        let closed = closed(&now);
        self.seen = now;
        if closed == self.reported {
            return None;
        }
        self.reported.clone_from(&closed);
        Some(closed)
    }
}

fn closed(listeners: &Listeners) -> Vec<ClosedPort> {
    let published = listeners.all.iter().filter(|view| !view.virtual_address);
    let failed = published.filter_map(|view: &ListenerView| {
        Some(ClosedPort {
            service: view.port.service.clone(),
            port: view.place.address.port(),
            protocol: view.place.protocol,
            fault: fault(view.failure.as_deref()?),
        })
    });
    let refused = listeners.refused.iter().map(|refusal| ClosedPort {
        service: refusal.service.clone(),
        port: refusal.published,
        // The refusal is about the address, so the protocol is unknown.
        protocol: Protocol::default(),
        fault: match refusal.reason {
            Unpublishable::BadAddress(_) | Unpublishable::OtherFamily { .. } => {
                PortFault::NoSuchAddress
            }
            Unpublishable::Taken { .. } => PortFault::Conflict,
        },
    });
    let mut closed: Vec<ClosedPort> = failed.chain(refused).collect();
    closed.sort_unstable();
    closed.dedup();
    closed.truncate(MAX_CLOSED_PORTS);
    closed
}

/// Classifies an OS error message by the error number that the standard library appends to it.
fn fault(failure: &str) -> PortFault {
    let number = failure
        .rsplit_once("(os error ")
        .and_then(|(_, rest)| rest.strip_suffix(')')?.parse().ok());
    match number.map(Errno::from_raw_os_error) {
        Some(Errno::ADDRINUSE) => PortFault::InUse,
        Some(Errno::ACCESS | Errno::PERM) => PortFault::Forbidden,
        Some(Errno::ADDRNOTAVAIL) => PortFault::NoSuchAddress,
        Some(_) | None => PortFault::Other,
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_systems_words_are_understood() {
        for (errno, expected) in [
            (Errno::ADDRINUSE, PortFault::InUse),
            (Errno::ACCESS, PortFault::Forbidden),
            (Errno::ADDRNOTAVAIL, PortFault::NoSuchAddress),
            (Errno::MFILE, PortFault::Other),
        ] {
            let error = io::Error::from_raw_os_error(errno.raw_os_error());
            assert_eq!(fault(&error.to_string()), expected, "{error}");
        }
        assert_eq!(fault("its service is gone"), PortFault::Other);
    }
}
