//! Requests that end the replica which gets them.

use std::sync::atomic::AtomicUsize;

use super::*;

/// Replicas that answer every request but `/export`, at which they end like a killed process.
#[derive(Default)]
struct Mortals {
    exports: Arc<AtomicUsize>,
    addresses: Vec<SocketAddr>,
}

impl Mortals {
    async fn new(count: usize) -> Self {
        let mut mortals = Self::default();
        for _each in 0..count {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            mortals.addresses.push(listener.local_addr().unwrap());
            tokio::spawn(live(listener, Arc::clone(&mortals.exports)));
        }
        mortals
    }

    fn ended(&self) -> usize {
        self.exports.load(Ordering::Relaxed)
    }

    async fn house(&self) -> House {
        let services = vec![("web", at("a.lan"), self.addresses.clone())];
        House::with(services, Certificates::default()).await
    }
}

async fn live(listener: TcpListener, exports: Arc<AtomicUsize>) {
    let killed = CancellationToken::new();
    let mut connections = JoinSet::new();
    while let Some(Ok((stream, _))) = killed.run_until_cancelled(listener.accept()).await {
        let killed = killed.clone();
        let exports = Arc::clone(&exports);
        let service = service_fn(move |request: Request<Incoming>| {
            let is_harmful = request.uri().path() == "/export";
            if is_harmful {
                exports.fetch_add(1, Ordering::Relaxed);
                killed.cancel();
            }
            async move {
                if is_harmful {
                    std::future::pending::<()>().await;
                }
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from("page"))))
            }
        });
        let builder = hyper::server::conn::http1::Builder::new();
        connections.spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

fn with_body(method: Method, path: &str) -> Request<Full<Bytes>> {
    let mut request = request("a.lan", path);
    if method != Method::GET {
        *request.body_mut() = Full::from("body");
    }
    *request.method_mut() = method;
    request
}

#[tokio::test]
async fn a_harmful_request_is_repeated_once_and_never_on_the_last_replica() {
    for (replicas, ended) in [(1, 1), (2, 1), (3, 2), (5, 2)] {
        for method in [Method::GET, Method::PUT] {
            // Earlier requests leave kept connections.
            for earlier in [0, 30] {
                let mortals = Mortals::new(replicas).await;
                let mut house = mortals.house().await;
                for _each in 0..earlier {
                    let answer = house.ask(with_body(method.clone(), "/")).await;
                    assert_eq!(read(answer).await.0, 200);
                }
                let answer = house.ask(with_body(method.clone(), "/export")).await;
                assert_eq!(answer.status(), 502);
                assert_eq!(mortals.ended(), ended, "{replicas} {method} {earlier}");
            }
        }
    }
}

/// The second proxy's table still lists the replicas that have ended through the first one.
#[tokio::test]
async fn replicas_that_have_ended_elsewhere_do_not_count_as_ready() {
    for _order in 0..10 {
        let mortals = Mortals::new(4).await;
        for ended in [2, 3] {
            let mut house = mortals.house().await;
            assert_eq!(house.get("a.lan", "/export").await.0, 502);
            assert_eq!(mortals.ended(), ended);
        }
    }
}

/// The replica's close crosses each second request on a connection.
#[tokio::test]
async fn the_only_replica_gets_a_request_again_if_it_has_closed_a_kept_connection() {
    let (mut house, mut connections) = by_hand(at("a.lan")).await;
    let crossed = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&crossed);
    house.tasks.spawn(async move {
        while let Some(mut stream) = connections.recv().await {
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).await.unwrap();
            until(&mut stream, "\r\n\r\n").await;
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    for _each in 0..5 {
        assert_eq!(house.get("a.lan", "/").await.0, 200);
    }
    assert_eq!(crossed.load(Ordering::Relaxed), 4);
}

/// A replica leaves the table with a request under way, and the only other one has taken its place.
#[tokio::test]
async fn the_last_replica_gets_a_request_of_one_that_is_retired_but_not_of_one_that_hangs() {
    for (is_retired, status) in [(true, 200), (false, 502)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let old = service(at("a.lan"), vec![listener.local_addr().unwrap()]);
        let mut new = service(at("a.lan"), vec![replica("new").await]);
        new.backends[0].epoch = 2;
        new.traffic.drain_ms = Some(50);
        if is_retired {
            new.retiring.clone_from(&old.backends);
        }
        let mut house = House::of(vec![("web", old)], Certificates::default()).await;
        let routes = house.routes.clone();
        let replaced = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            until(&mut stream, "\r\n\r\n").await;
            let mut table = RouteTable::clone(&routes.borrow());
            table.services.insert("web".parse().unwrap(), new);
            routes.send_replace(Arc::new(table));
            stream
        };
        let (answer, _open) = tokio::join!(house.get("a.lan", "/"), replaced);
        assert_eq!(answer.0, status, "{}", answer.1);
    }
}
