//! Lets the daemon open its packet filter for the addresses of an answer, before the client gets them.

use std::net::IpAddr;
use std::pin::Pin;

use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData};

/// Names taken from a chain of aliases.
const MAX_NAMES: usize = 8;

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
    let addresses = Vec::from_iter(message.answers.iter().filter_map(|one| one.data.ip_addr()));
    let target_of = |alias: &&Name| {
        message.answers.iter().find_map(|one| match &one.data {
            RData::CNAME(target) if one.name == **alias => Some(&target.0),
            _ => None,
        })
    };
    // The addresses belong to the name of the query, and to the target of each alias.
    let names = std::iter::successors(Some(message.queries.first()?.name()), target_of);
    let waits = Vec::from_iter(names.take(MAX_NAMES).filter_map(|name| {
        let name = name.to_ascii().to_lowercase();
        // An escaped dot is part of a label, and would pass for the border of a domain.
        let name = name.strip_suffix('.').filter(|name| !name.contains('\\'))?;
        permits.permit(client, name, &addresses)
    }));
    if waits.is_empty() {
        return None;
    }
    Some(Box::pin(async move {
        for wait in waits {
            wait.await;
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::{A, CNAME};
    use hickory_proto::rr::{Record, RecordType};

    use super::*;

    #[derive(Default)]
    struct Asked(Mutex<Vec<String>>);

    impl Permits for Asked {
        fn watches(&self, _client: IpAddr) -> bool {
            true
        }

        fn permit(&self, _client: IpAddr, name: &str, addresses: &[IpAddr]) -> Option<Permitting> {
            self.0.lock().unwrap().push(format!("{name} {addresses:?}"));
            None
        }
    }

    #[test]
    fn the_addresses_belong_to_each_name_of_the_chain_of_aliases() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let alias = |from, to| Record::from_rdata(name(from), 5, RData::CNAME(CNAME(name(to))));
        let mut reply = Message::query();
        reply.add_query(Query::query(name("Alias.test."), RecordType::A));
        reply.add_answer(alias("alias.test.", "target.test."));
        reply.add_answer(alias("unrelated.test.", "listed.test."));
        let address = RData::A(A::new(192, 0, 2, 7));
        reply.add_answer(Record::from_rdata(name("target.test."), 5, address));
        let asked = Asked::default();
        for_reply(&asked, [172, 26, 0, 20].into(), &reply.to_vec().unwrap());
        let expected = ["alias.test [192.0.2.7]", "target.test [192.0.2.7]"];
        assert_eq!(*asked.0.lock().unwrap(), expected);
    }
}
