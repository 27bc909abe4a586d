//! Lists the kernel's interfaces, addresses, routes and rules.

use std::future::ready;
use std::net::IpAddr;
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use rtnetlink::Error;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::proto::NetlinkProtoError::MalformedMessage;

const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(10);

/// Collects a list. The kernel reports when the list has changed meanwhile, as it does whenever a container starts, and
/// then the list is requested again.
pub async fn dump<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, Error>
where
    S: Stream<Item = Result<T, Error>>,
{
    // The library cannot read an interface whose name is not UTF-8, which must not hide the others.
    let is_readable = |entry: &Result<T, Error>| {
        !matches!(
            entry,
            Err(Error::NetlinkProtoError(MalformedMessage { .. }))
        )
    };
    let request = || request().filter(move |entry| ready(is_readable(entry)));
    for _ in 1..ATTEMPTS {
        match request().try_collect().await {
            Err(Error::IncompleteDump) => {}
            // The kernel still sends the rest of the previous list.
            Err(Error::NetlinkError(error))
                if error.to_io().kind() == std::io::ErrorKind::ResourceBusy => {}
            result => return result,
        }
        tokio::time::sleep(PAUSE).await;
    }
    request().try_collect().await
}

/// This host's address in a message, which may also name the far end of a point-to-point link.
pub fn own_address(message: &AddressMessage) -> Option<IpAddr> {
    let (mut local, mut address) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            _ => {}
        }
    }
    local.or(address)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    async fn list_after(interruptions: u32) -> Result<Vec<u32>, Error> {
        let attempts = Cell::new(0);
        dump(|| {
            attempts.set(attempts.get() + 1);
            let last = match attempts.get() > interruptions {
                true => Ok(2),
                false => Err(Error::IncompleteDump),
            };
            futures::stream::iter([Ok(1), last])
        })
        .await
    }

    #[tokio::test]
    async fn an_interrupted_list_is_requested_again_but_not_for_ever() {
        assert_eq!(list_after(3).await.unwrap(), [1, 2]);
        let never = list_after(u32::MAX).await;
        assert!(matches!(never, Err(Error::IncompleteDump)));
    }
}
