//! Sockets inherited from the previous daemon.

use std::net::TcpListener as StdTcpListener;

use super::*;
use crate::publish::steering::Steering;

#[tokio::test]
async fn a_virtual_address_that_was_not_steered_frees_its_port_and_loses_no_client() {
    let address: SocketAddr = ([127, 44, 2, 20], free_port().await).into();
    let old = StdTcpListener::bind(address).unwrap();
    let waiting = tokio::spawn(call(address));
    // A client connects before the next daemon starts.
    let probe = TcpStream::connect(address).await.unwrap();
    drop(probe);
    let place = tcp(address);
    let name = bind::listener_name(place, true);
    let inherited = Sockets::from([(name, OwnedFd::from(old))]);
    let mut table = RouteTable::clone(&table(&[("web", port(1), replica(7).await)]));
    let web = table.services.values_mut().next().unwrap();
    (web.ports[0].target, web.ports[0].published) = (address.port(), None);
    web.backends[0].endpoints[0].target = address.port();
    web.vip.v4 = Some([127, 44, 2, 20].into());
    let (_routes, receiver) = watch::channel(Arc::new(table));
    let stop = CancellationToken::new();
    let publisher = Publisher::new(LOCAL, drop).inherit(inherited);
    let task = tokio::spawn(publisher.run(receiver, stop.clone()));
    assert_eq!(waiting.await.unwrap().unwrap(), 7);
    assert_eq!(call(address).await.unwrap(), 7);
    // If steering is available, a program on the host can bind the port now.
    if Steering::start(&mut Sockets::new()).is_ok() {
        let host = StdTcpListener::bind(("0.0.0.0", address.port())).unwrap();
        assert_eq!(call(address).await.unwrap(), 7);
        drop(host);
    } else {
        eprintln!("skipped: needs the right to load BPF programs");
    }
    stop.cancel();
    task.await.unwrap().unwrap();
}
