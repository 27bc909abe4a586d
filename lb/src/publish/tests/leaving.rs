//! Clients are served while an address or one side of a split goes elsewhere.

use dunlin_model::Split;

use super::*;

#[tokio::test]
async fn a_floating_address_has_its_listener_before_it_arrives() {
    let mut node = start();
    let mut floating = port(free_port().await);
    floating.host_ip = Some("192.0.2.77".to_owned());
    let mut routes = RouteTable::clone(&table(&[("web", floating, replica(1).await)]));
    node.routes.send_replace(Arc::new(routes.clone()));
    let event = node.events.recv().await.unwrap();
    assert!(matches!(event, PublishEvent::Failed { .. }), "{event}");

    routes.floating.push([192, 0, 2, 77].into());
    node.routes.send_replace(Arc::new(routes));
    let event = node.events.recv().await.unwrap();
    assert!(matches!(event, PublishEvent::Opened { .. }), "{event}");
}

#[tokio::test]
async fn the_other_side_of_a_split_serves_once_a_service_has_no_replica() {
    let (blue, green): (ServiceKey, ServiceKey) =
        ("blue".parse().unwrap(), "green".parse().unwrap());
    let mut routes = RouteTable::clone(&table(&[
        ("blue", port(1), replica(1).await),
        ("green", port(2), replica(2).await),
    ]));
    routes.services.get_mut(&blue).unwrap().traffic.split = Some(Split {
        service: green.clone(),
        percent: 10,
    });
    let [own, other] = [&blue, &green].map(|service| {
        let key = crate::proxy::PortKey {
            service: service.clone(),
            target: 80,
            protocol: Protocol::Tcp,
        };
        crate::proxy::Pool::new(key, Arc::default())
    });
    other.follow(&routes, None, None);
    let to_green = || {
        (0..100)
            .filter(|_| own.share(rand::random()).key.service == green)
            .count()
    };
    own.follow(&routes, None, Some(Arc::clone(&other)));
    assert!(to_green() < 100);

    routes.services.get_mut(&blue).unwrap().backends.clear();
    own.follow(&routes, None, Some(other));
    assert_eq!(to_green(), 100);

    routes.services.remove(&blue);
    own.follow(&routes, None, None);
    assert_eq!(to_green(), 100);
}
