//! Lets the daemon open its packet filter for the addresses of an answer, before the client gets them.

use std::net::IpAddr;
use std::pin::Pin;

use hickory_proto::op::Message;

/// Ends when the client may call the addresses.
pub type Permitting = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Knows which outside names a client may call.
pub trait Permits: Send + Sync {
    /// Whether the client may call some addresses only by their names. Asked for each forwarded query, so it must be fast.
    fn watches(&self, client: IpAddr) -> bool;

    /// `None` if the answer need not wait. The name is in lower case, without its final dot. The implementation bounds
    /// the number of futures, and one that is never polled has no effect.
    fn permit(&self, client: IpAddr, name: &str, addresses: &[IpAddr]) -> Option<Permitting>;
}

pub(super) fn for_reply(permits: &dyn Permits, client: IpAddr, reply: &[u8]) -> Option<Permitting> {
    let client = client.to_canonical();
    if !permits.watches(client) {
        return None;
    }
    let message = Message::from_vec(reply).ok()?;
    let name = message.queries.first()?.name().to_ascii().to_lowercase();
    // An escaped dot is part of a label, and would pass for the border of a domain.
    let name = name.strip_suffix('.').filter(|name| !name.contains('\\'))?;
    let addresses = message.answers.iter().filter_map(|one| one.data.ip_addr());
    permits.permit(client, name, &Vec::from_iter(addresses))
}
