//! Recognizes a ticket that a host is still started with, although it has joined with another one since. A unit or an
//! image keeps its first ticket for years, and the daemon must not leave its cluster or refuse to start for it.

use std::fs;
use std::path::Path;

use dunlin_base::identity::write_durably;
use dunlin_trust::{InviteKey, Ticket};

use super::ticket_of;

/// The ids of the tickets that this data directory has had, one on each line. It outlasts `dunlin leave`.
const FILE: &str = "earlier-tickets";
const MAX_TICKETS: usize = 32;

fn id_of(ticket: &Ticket) -> String {
    InviteKey::of(&ticket.secret).id().to_string()
}

pub(super) fn note(dir: &Path, ticket: Option<&Ticket>) {
    let (path, id) = (dir.join(FILE), ticket.map(id_of));
    let known = fs::read_to_string(&path).unwrap_or_default();
    let Some(id) = id.filter(|id| !known.lines().any(|line| line == id)) else {
        return;
    };
    // The first one is the most likely to be in a unit.
    let lines = known.lines().take(MAX_TICKETS - 1).chain([id.as_str()]);
    if let Err(error) = write_durably(&path, Vec::from_iter(lines).join("\n").as_bytes()) {
        tracing::debug!(%error, "the ticket is not noted");
    }
}

/// `is_standing` says that no user has just typed the ticket. The file may lack the first tickets, so a standing
/// ticket of another cluster counts as outdated too.
pub fn is_outdated(dir: &Path, given: &Ticket, is_standing: bool) -> bool {
    let present = ticket_of(dir).and_then(|text| text.parse::<Ticket>().ok());
    present.is_some_and(|present| {
        let known = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
        let is_known = known.lines().any(|line| line == id_of(given));
        present.secret != given.secret
            && (is_known || is_standing && present.cluster != given.cluster)
    })
}
