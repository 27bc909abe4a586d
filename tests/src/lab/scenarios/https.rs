//! A thousand HTTPS requests a second, on kept-alive and new connections, while a service is updated, a host dies and a
//! daemon is restarted. A request may fail only if it was in flight at the dead host and is not idempotent.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dunlin_api::RouteQuery;
use dunlin_state::model::{HttpRoute, ServiceSpec};

use super::{deploy, exactly, key, remove, whoami};
use crate::lab::https::{Https, Kept};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually};

const HOST: &str = "shop.lan";
const REPLICAS: u32 = 6;

/// Number of callers. Every second one keeps its connection alive.
const CALLERS: u32 = 50;

/// Request rate of all callers together.
const PER_SECOND: u32 = 1_000;

/// Size of a request body: too large to arrive in one piece.
const BODY: usize = 20_000;

/// How long the load runs before and after each event.
const AROUND: Duration = Duration::from_secs(2);

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    deploy(lab, 0, "shop", version(1), REPLICAS).await?;
    exactly(lab, "shop", REPLICAS as usize, 60).await?;
    let client = trusted(lab).await?;
    let all = addresses(lab)?;
    for address in &all {
        eventually("every host has the certificate", 30, async || {
            Ok(client.connect(*address, HOST).is_ok())
        })
        .await?;
    }
    let load = Load::start(&client, &all);
    thread::sleep(AROUND);
    updated(lab, figures).await?;
    load.end("an update")?.judge(None)?;

    // Clients no longer connect to the victim, but it still runs replicas.
    let victim = lab.hosts.len() - 1;
    let load = Load::start(&client, &all[..victim]);
    thread::sleep(AROUND);
    lab.hosts[victim].power_off();
    let died = Instant::now();
    exactly_elsewhere(lab, victim).await?;
    thread::sleep(AROUND);
    load.end("the death of a host")?.judge(Some(died))?;
    lab.hosts[victim].start(None)?;
    exactly(lab, "shop", REPLICAS as usize, 60).await?;

    let load = Load::start(&client, &all[..1]);
    thread::sleep(AROUND);
    let began = Instant::now();
    lab.hosts[0].stop_daemon()?;
    lab.hosts[0].start(None)?;
    eventually("the daemon is back", 30, async || {
        Ok(lab.hosts[0].knows_all(lab.hosts.len()).await)
    })
    .await?;
    figures.add("https: restart of a daemon", began.elapsed());
    thread::sleep(AROUND);
    load.end("a daemon's restart")?.judge(None)?;
    remove(lab, "shop").await
}

async fn updated(lab: &Lab, figures: &mut Figures) -> Result<(), LabError> {
    let (service, began) = (key("shop")?, Instant::now());
    deploy(lab, 0, "shop", version(2), REPLICAS).await?;
    let wanted = lab.hosts[0].client().inspect(&service).await;
    let wanted = wanted.map_err(|e| LabError::new("inspect", e))?.revision;
    eventually("the update is complete", 180, async || {
        let status = lab.hosts[0].client().rollout(&service).await;
        Ok(status.is_ok_and(|s| s.revision == wanted && s.proven == REPLICAS))
    })
    .await?;
    figures.add("https: rolling update of 6 replicas", began.elapsed());
    Ok(())
}

async fn exactly_elsewhere(lab: &Lab, victim: usize) -> Result<(), LabError> {
    let (service, name) = (key("shop")?, lab.hosts[victim].name());
    eventually("all replicas are ready elsewhere", 60, async || {
        let slots = super::ready(lab, 0, &service).await?;
        let elsewhere = slots.values().flatten().filter(|r| r.node_name != name);
        Ok(elsewhere.count() >= REPLICAS as usize)
    })
    .await
    .map(drop)
}

fn version(number: u32) -> ServiceSpec {
    let mut spec = whoami();
    spec.traffic.http = vec![HttpRoute {
        host: HOST.to_owned(),
        certificate: "internal".to_owned(),
        ..HttpRoute::default()
    }];
    let environment = &mut spec.environment;
    environment.insert("VERSION".to_owned(), number.to_string());
    spec
}

/// A client that trusts the cluster's own authority.
async fn trusted(lab: &Lab) -> Result<Https, LabError> {
    let mut authority = None;
    eventually("the cluster has an authority", 30, async || {
        let routes = lab.hosts[0].client().routes(&RouteQuery::default()).await;
        let http_proxy = routes.ok().and_then(|routes| routes.http_proxy);
        authority = http_proxy.and_then(|http_proxy| http_proxy.authority);
        Ok(authority.is_some())
    })
    .await?;
    Https::trusting(&authority.unwrap_or_default())
}

fn addresses(lab: &Lab) -> Result<Vec<SocketAddr>, LabError> {
    let all = (0..lab.hosts.len()).map(|host| {
        let ip: Result<IpAddr, _> = lab.network.address(host).parse();
        ip.map(|ip| SocketAddr::new(ip, 443))
    });
    all.collect::<Result<_, _>>()
        .map_err(|e| LabError::new("read an address", e))
}

struct Load {
    stop: Arc<AtomicBool>,
    callers: Vec<JoinHandle<Counted>>,
    began: Instant,
}

/// A caller's request counts and failures.
#[derive(Default)]
struct Counted {
    sent: usize,
    slowest: Duration,
    failed: Vec<Failure>,
}

struct Failure {
    began: Instant,
    method: &'static str,
    error: String,
}

impl Load {
    fn start(client: &Https, addresses: &[SocketAddr]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let callers = (0..CALLERS).map(|number| {
            let address = addresses[number as usize / 2 % addresses.len()];
            let caller = Caller {
                client: client.clone(),
                address,
                keeps: number % 2 == 0,
                kept: None,
            };
            let stop = Arc::clone(&stop);
            thread::spawn(move || caller.call_until(&stop))
        });
        Self {
            callers: callers.collect(),
            stop,
            began: Instant::now(),
        }
    }

    fn end(mut self, during: &str) -> Result<Counted, LabError> {
        self.stop.store(true, Ordering::Relaxed);
        let took = self.began.elapsed();
        let mut all = Counted::default();
        for caller in self.callers.drain(..) {
            let counted = caller.join();
            let counted = counted.map_err(|_panic| LabError::broken("a caller panicked"))?;
            all.sent += counted.sent;
            all.slowest = all.slowest.max(counted.slowest);
            all.failed.extend(counted.failed);
        }
        println!(
            "lab: during {during}: {} requests, {:.0} a second, the slowest took {} ms, {} failed",
            all.sent,
            all.sent as f64 / took.as_secs_f64(),
            all.slowest.as_millis(),
            all.failed.len()
        );
        Ok(all)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Stops the callers even if the scenario fails.
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Counted {
    /// A request may fail only if it was a POST in flight when a host died, since that host may have processed it.
    fn judge(self, died: Option<Instant>) -> Result<(), LabError> {
        let is_excused = |f: &&Failure| f.method == "POST" && died.is_some_and(|at| f.began < at);
        let failed: Vec<_> = self.failed.iter().filter(|f| !is_excused(f)).collect();
        let Some(first) = failed.first() else {
            return Ok(());
        };
        let after = died.map(|died| first.began.saturating_duration_since(died));
        Err(LabError::broken(format!(
            "{} of {} requests failed, the first with: {} {}, {after:?} after a death",
            failed.len(),
            self.sent,
            first.method,
            first.error
        )))
    }
}

struct Caller {
    client: Https,
    address: SocketAddr,
    keeps: bool,
    kept: Option<Kept>,
}

impl Caller {
    fn call_until(mut self, stop: &AtomicBool) -> Counted {
        let (mut counted, interval) = (
            Counted::default(),
            Duration::from_secs(1) * CALLERS / PER_SECOND,
        );
        let mut next = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let method = ["GET", "PUT", "GET", "POST"][counted.sent % 4];
            let began = Instant::now();
            if let Err(error) = self.call(method) {
                let error = format!("{}: {error}", self.address);
                counted.failed.push(Failure {
                    began,
                    method,
                    error,
                });
            }
            counted.sent += 1;
            counted.slowest = counted.slowest.max(began.elapsed());
            next = (next + interval).max(Instant::now() - interval);
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        counted
    }

    fn call(&mut self, method: &str) -> Result<(), String> {
        let kept = self
            .kept
            .take()
            .and_then(|kept| kept.is_open().then_some(kept));
        let (mut connection, is_new) = match kept {
            Some(kept) => (kept, false),
            None => (self.connect()?, true),
        };
        let body = if method == "GET" {
            &[][..]
        } else {
            &[b'x'; BODY]
        };
        let mut asked = connection.ask(method, "/some/path", body);
        if asked.is_err() && !is_new && method != "POST" {
            // Retries as every client does, because the server may close an idle connection at any time.
            connection = self.connect()?;
            asked = connection.ask(method, "/some/path", body);
        }
        let answer = asked.map_err(|error| format!("{error} (new: {is_new})"))?;
        if self.keeps {
            self.kept = Some(connection);
        }
        match answer.status {
            200 => Ok(()),
            status => Err(format!("{status} {}", answer.text())),
        }
    }

    fn connect(&self) -> Result<Kept, String> {
        let connected = self.client.connect(self.address, HOST);
        connected.map_err(|error| format!("connect: {error}"))
    }
}
