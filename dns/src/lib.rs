//! DNS for services: answers queries from the current route table, and forwards other names to the host's resolvers.
//!
//! [`zone`] turns one snapshot of the route table into an index of encoded records and looks up names in it; it is
//! pure. [`respond()`] turns the bytes of a query into the bytes of its answer, also without I/O. [`DnsServer`] serves
//! both over UDP and TCP, decides which clients to answer, and forwards other names ([`Upstreams`]).
//!
//! # Names
//!
//! Below the suffix (`dunlin.internal` unless configured):
//!
//! | name | A, AAAA | SRV |
//! |---|---|---|
//! | `<service>.<namespace>` | its virtual addresses | every port of every ready replica |
//! | `tasks.<service>.<namespace>` | the addresses of all its ready replicas | |
//! | `<slot>.<service>.<namespace>` | that replica | |
//! | `_<port>._tcp.<service>.<namespace>` | | that port of every ready replica |
//! | `<node>.node` | that node | |
//!
//! An address that belongs to exactly one service, ready replica or node also has a reverse name. A service without
//! ready replicas keeps its names; only names that do not exist get NXDOMAIN. `docs/reference/names.md` covers TTLs,
//! limits and refused clients.
//!
//! # Not supported
//!
//! - Signatures (DNSSEC) for the cluster's own names, zone transfers and dynamic updates.
//! - Recursive resolution: other names are forwarded to the host's resolvers.

mod alias;
mod answer;
mod forward;
mod respond;
mod server;
mod suffix;
mod tally;
mod wire;
pub mod zone;

pub use answer::Manner;
pub use forward::{Permits, Permitting};
pub use forward::{Upstreams, relay};
pub use respond::{Outcome, respond};
pub use server::{Allow, BindError, Bound, DnsServer, Guests, ServeError};
pub use suffix::{BadSuffix, Suffix};
pub use tally::{Counters, DnsTally};
pub use wire::{Edns, Packet, Query, Transport, WireName};
pub use zone::{Found, RecordSet, Zone};
