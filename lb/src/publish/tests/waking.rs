//! A service that scales from zero on the first connection.

use std::time::Duration;

use super::*;

/// The daemon's limits, but with almost no wait for a replica by default.
const HASTE: Limits = Limits {
    connections: 16,
    connect: Duration::from_millis(1_500),
    patience: Duration::from_millis(1),
    drain: Duration::ZERO,
};

fn asleep(port: PortSpec) -> RouteTable {
    let nowhere = SocketAddr::new(LOCAL, 1);
    let mut table = RouteTable::clone(&table(&[("web", port, nowhere)]));
    for route in table.services.values_mut() {
        route.backends.clear();
        route.wakes = true;
    }
    table
}

#[tokio::test]
async fn the_first_connection_rings_and_waits_for_a_replica() {
    let (routes, receiver) = watch::channel(Arc::new(RouteTable::default()));
    let (sender, mut events) = mpsc::channel(100);
    let publisher = Publisher::new(LOCAL, move |event| sender.try_send(event).unwrap());
    let publisher = publisher.limits(HASTE);
    let (views, stop) = (publisher.views(), CancellationToken::new());
    let bell = views.bell();
    let task = tokio::spawn(publisher.run(receiver, stop.clone()));
    let port = port(free_port().await);
    let address = SocketAddr::new(LOCAL, port.published.unwrap());

    let awake = asleep(port.clone());
    let mut never = awake.clone();
    for route in never.services.values_mut() {
        route.wakes = false;
    }
    routes.send_replace(Arc::new(never));
    events.recv().await.unwrap();
    assert!(call(address).await.is_err(), "it would wait for nothing");
    assert!(views.ports(None).iter().all(|port| !port.waits));

    routes.send_replace(Arc::new(awake));
    // The publisher applies the table a moment later; until then a call is refused at once.
    let waiting = loop {
        let mut waiting = tokio::spawn(call(address));
        tokio::select! {
            () = bell.notified() => break waiting,
            turned_away = &mut waiting => assert!(turned_away.unwrap().is_err()),
        }
    };
    assert!(views.ports(None).iter().any(|port| port.waits));
    let one = replica(1).await;
    let mut whole = RouteTable::clone(&table(&[("web", port, one)]));
    for route in whole.services.values_mut() {
        route.wakes = true;
    }
    routes.send_replace(Arc::new(whole));
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    assert!(views.ports(None).iter().all(|port| !port.waits));
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_connection_waits_for_longer_where_a_replica_is_on_its_way() {
    let port = port(free_port().await);
    let address = SocketAddr::new(LOCAL, port.published.unwrap());
    let one = replica(1).await;
    let there = table(&[("web", port, one)]);
    let mut coming = RouteTable::clone(&there);
    for route in coming.services.values_mut() {
        route.backends.clear();
        route.coming = true;
    }
    let (routes, receiver) = watch::channel(Arc::new(coming));
    let (sender, mut events) = mpsc::channel(100);
    let publisher = Publisher::new(LOCAL, move |event| sender.try_send(event).unwrap());
    let stop = CancellationToken::new();
    let task = tokio::spawn(publisher.limits(HASTE).run(receiver, stop.clone()));
    events.recv().await.unwrap();
    let mut waiting = tokio::spawn(call(address));
    tokio::select! {
        turned_away = &mut waiting => panic!("{turned_away:?}"),
        // Far longer than the usual timeout.
        () = tokio::time::sleep(HASTE.patience * 50) => {}
    }
    routes.send_replace(Arc::new(RouteTable::clone(&there)));
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_client_that_has_left_a_stopped_service_does_not_reach_it_when_it_starts() {
    let port = port(free_port().await);
    let address = SocketAddr::new(LOCAL, port.published.unwrap());
    let listener = TcpListener::bind((LOCAL, 0)).await.unwrap();
    let started = table(&[("web", port, listener.local_addr().unwrap())]);
    let mut stopped = RouteTable::clone(&started);
    for route in stopped.services.values_mut() {
        route.backends.clear();
    }
    let (routes, receiver) = watch::channel(Arc::new(stopped));
    let (sender, mut events) = mpsc::channel(100);
    let publisher = Publisher::new(LOCAL, move |event| sender.try_send(event).unwrap());
    let views = publisher.views();
    let stop = CancellationToken::new();
    let task = tokio::spawn(publisher.run(receiver, stop.clone()));
    events.recv().await.unwrap();
    let mut clients = Vec::new();
    for text in ["gone", "here"] {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        clients.extend((text == "here").then_some(client));
    }
    while views.ports(None).iter().all(|port| port.pending < 2) {
        tokio::task::yield_now().await;
    }
    routes.send_replace(Arc::new(RouteTable::clone(&started)));
    let mut received = Vec::new();
    for _each in 0..2 {
        let (stream, _) = listener.accept().await.unwrap();
        let _reset = stream.take(4).read_to_end(&mut received).await;
    }
    assert_eq!(received, b"here");
    drop(clients);
    stop.cancel();
    task.await.unwrap().unwrap();
}
