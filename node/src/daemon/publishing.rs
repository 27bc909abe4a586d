//! Published ports: sets up the load balancer's listeners on this node and reports their events.

use std::net::IpAddr;

use dunlin_api::EventRecord;
use dunlin_base::clock::wall_millis;
use dunlin_base::events::EventLog;
use dunlin_lb::{FINISH, Limits, PublishEvent, Publisher};
use dunlin_state::model::NodeId;

/// Publishes on `bind_ip`. Events go to the event log and to the daemon's output; neither blocks on a reader.
pub(super) fn publisher(bind_ip: IpAddr, node: NodeId, events: EventLog) -> Publisher {
    let limits = Limits {
        drain: FINISH,
        ..Limits::default()
    };
    Publisher::new(bind_ip, move |event| report(&events, node, &event)).limits(limits)
}

fn report(events: &EventLog, node: NodeId, event: &PublishEvent) {
    let (warning, service) = match event {
        PublishEvent::Opened { service, .. } | PublishEvent::Closed { service, .. } => {
            (false, service)
        }
        PublishEvent::Failed { service, .. } => (true, service),
        PublishEvent::Refused(refusal) => (true, &refusal.service),
    };
    let text = event.to_string();
    if warning {
        tracing::warn!("{text}");
    } else {
        tracing::info!("{text}");
    }
    events.push(EventRecord {
        at: wall_millis(),
        warning,
        text,
        service: Some(service.clone()),
        node: Some(node),
        ..EventRecord::default()
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_state::model::PortSpec;
    use dunlin_state::route::{RouteTable, ServiceRoute};
    use tokio::sync::watch;
    use tokio_util::sync::CancellationToken;

    use super::*;

    fn table(ports: Vec<PortSpec>) -> Arc<RouteTable> {
        let mut table = RouteTable::default();
        let route = ServiceRoute {
            ports,
            ..ServiceRoute::default()
        };
        table.services.insert("web".parse().unwrap(), route);
        Arc::new(table)
    }

    #[tokio::test]
    async fn reports_what_happens_to_a_port() {
        let ip: IpAddr = [127, 0, 5, 2].into();
        let free = std::net::TcpListener::bind((ip, 0)).unwrap();
        let published = free.local_addr().unwrap().port();
        drop(free);
        let tcp = PortSpec {
            target: 80,
            published: Some(published),
            ..PortSpec::default()
        };
        let nowhere = PortSpec {
            host_ip: Some("nowhere".to_owned()),
            target: 81,
            ..tcp.clone()
        };
        let (routes, watched) = watch::channel(table(vec![tcp, nowhere]));
        let (log, stop) = (EventLog::in_memory(), CancellationToken::new());
        let node = NodeId::from_bytes([7; 32]);
        let running = publisher(ip, node, log.clone()).run(watched, stop.clone());
        let running = tokio::spawn(running);
        while log.recent().len() < 2 {
            tokio::task::yield_now().await;
        }
        routes.send(table(Vec::new())).unwrap();
        while log.recent().len() < 3 {
            tokio::task::yield_now().await;
        }
        stop.cancel();
        running.await.unwrap().unwrap();
        let reported: Vec<(bool, String)> = log
            .recent()
            .into_iter()
            .map(|r| {
                assert_eq!(
                    (r.service, r.node),
                    (Some("web".parse().unwrap()), Some(node))
                );
                (r.warning, r.text.split(':').next().unwrap().to_owned())
            })
            .collect();
        let expected = [
            (
                true,
                format!("port {published} of default/web is not published"),
            ),
            (false, format!("default/web is published on {ip}")),
            (false, format!("default/web is no longer published on {ip}")),
        ];
        assert_eq!(reported, expected);
    }
}
