//! Gets and renews the certificates of the services that this node runs. On an admin's node it also signs them.
//!
//! [`dunlin_core::secrets::identities`] makes the decisions. A key never leaves the node that has made it.

mod authority;
mod signer;
mod store;

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_base::Context;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::{Destination, StreamRequest};
use dunlin_core::engine::Engine;
use dunlin_core::io::ReportPart;
use dunlin_core::secrets::identities::{
    IdentityState, IdentityStates, Validity, issuers, request_of,
};
use dunlin_core::verdict::rule;
use dunlin_runtime::secrets::IdentityFiles;
use dunlin_state::desired::Desired;
use dunlin_state::model::human::in_words;
use dunlin_state::model::{Level, NodeId, Problem, ServiceKey};
use futures::stream::{FuturesUnordered, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use signer::serve;
use store::Store;

/// The longest time between two reviews while there are identities, and the shortest.
const TICK: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

/// Time limit for one signer.
const ANSWER: Duration = Duration::from_secs(10);

/// Concurrent requests. A signer serves a bounded number of streams for each node.
const AT_ONCE: usize = 4;

/// The first delay after a failed request. It doubles, up to a limit that is short without a valid certificate.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const URGENT_RETRY: Duration = Duration::from_secs(15);
const RELAXED_RETRY: Duration = Duration::from_secs(300);

/// Failures after which a missing certificate is a problem. The first ones precede the signer's news of the slot.
const QUIET_FAILURES: u32 = 4;

/// How long a certificate outlives its service's request, so that a node that has just started drops none too early.
const KEEP: Duration = Duration::from_secs(600);

const MAX_PEM: usize = 4_096;

#[derive(Serialize, Deserialize)]
struct Signed {
    certificate: String,
    /// The certificate of the authority.
    issuer: String,
    until: u64,
    lifetime: u64,
}

#[derive(Serialize, Deserialize)]
struct Held {
    service: ServiceKey,
    key: String,
    certificate: String,
    issuer: String,
    validity: Validity,
}

#[derive(Default)]
struct Entry {
    held: Option<Held>,
    is_asking: bool,
    failures: u32,
    failure: Option<String>,
    retry_at: Option<Instant>,
    unwanted_since: Option<Instant>,
}

/// What the engine knows at one moment.
struct Plan {
    desired: std::sync::Arc<Desired>,
    grants: BTreeMap<ServiceKey, u64>,
    /// The certificates of the trust bundle.
    authorities: Vec<String>,
    /// In the order in which they are asked.
    signers: Vec<Destination>,
}

impl Plan {
    fn of(engine: &Engine, me: NodeId) -> Self {
        let issuers = issuers(engine.desired(), engine.is_leaf());
        let mut signers = Vec::from_iter(issuers.iter().map(
            |(node, _)| match engine.register(*node) {
                Some(register) => Destination::of(register),
                None => {
                    let host = engine.roster().get(node).map(|entry| &entry.host);
                    Destination {
                        node: *node,
                        name: host.map_or_else(|| node.short(), |host| host.name.clone()),
                        address: host.and_then(|host| host.address),
                    }
                }
            },
        ));
        signers.sort_by_key(|to| {
            engine.health(to.node) != dunlin_core::cluster::liveness::NodeHealth::Alive
        });
        Self {
            desired: engine.desired().clone(),
            grants: engine.identity_grants(me),
            authorities: issuers
                .into_iter()
                .map(|(_, issuer)| issuer.certificate)
                .collect(),
            signers,
        }
    }
}

/// Whether the task has anything to do.
pub fn are_used(desired: &Desired) -> bool {
    desired
        .services
        .values()
        .any(|service| request_of(service).is_some())
}

/// Runs forever. `used` holds [`are_used`], and notifies of each change in the cluster while that is true.
pub async fn run(context: Context, suffix: String, mut used: watch::Receiver<bool>) {
    let store = Store::of(&context);
    let entry = |held: Held| {
        (
            held.service.clone(),
            Entry {
                held: Some(held),
                ..Entry::default()
            },
        )
    };
    let mut entries: BTreeMap<ServiceKey, Entry> =
        store.services().await.into_iter().map(entry).collect();
    let (mut requests, mut reported) = (FuturesUnordered::new(), IdentityStates::new());
    let mut signer = signer::Signer::new(suffix);
    let mut finished = None;
    loop {
        if let Some((service, result)) = finished.take() {
            entries.entry(service).or_default().finish(result);
        }
        let is_used = *used.borrow_and_update();
        let (me, is_busy) = (context.node, is_used || !entries.is_empty());
        if is_busy && let Ok(plan) = context.engine.ask(move |engine| Plan::of(engine, me)).await {
            if is_used {
                signer.publish(&context, &plan.desired).await;
            }
            for service in forget_unwanted(&mut entries, &plan) {
                store.remove(&service).await;
            }
            for (service, lifetime) in &plan.grants {
                let entry = entries.entry(service.clone()).or_default();
                if requests.len() < AT_ONCE && entry.is_due(*lifetime, &plan.authorities) {
                    entry.is_asking = true;
                    let known = (plan.signers.clone(), plan.authorities.clone());
                    requests.push(obtain(&context, &store, service.clone(), known));
                }
            }
            hand_over(&context, &entries, &plan, &mut reported);
        }
        let changed = async {
            sleep(PAUSE).await;
            if used.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let is_retrying = entries
            .values()
            .any(|entry| (1..=QUIET_FAILURES).contains(&entry.failures));
        tokio::select! {
            Some(done) = requests.next() => finished = Some(done),
            () = changed => {}
            () = sleep(if is_retrying { FIRST_RETRY } else { TICK }), if is_busy => {}
        }
    }
}

impl Entry {
    fn is_due(&self, lifetime: u64, authorities: &[String]) -> bool {
        let is_stale = |held: &Held| {
            held.validity.is_due(lifetime, wall_millis()) || !authorities.contains(&held.issuer)
        };
        !self.is_asking
            && self.retry_at.is_none_or(|at| at <= Instant::now())
            && self.held.as_ref().is_none_or(is_stale)
    }

    fn finish(&mut self, result: Result<Held, String>) {
        match result {
            // The pause bounds the requests while the signer and this node disagree about the lifetime.
            Ok(held) => {
                *self = Self {
                    held: Some(held),
                    retry_at: Some(Instant::now() + TICK),
                    ..Self::default()
                }
            }
            Err(failure) => {
                let left = self
                    .held
                    .as_ref()
                    .map_or(0, |held| held.validity.until.saturating_sub(wall_millis()));
                let longest = Duration::from_millis(left / 100).clamp(URGENT_RETRY, RELAXED_RETRY);
                let delay = FIRST_RETRY
                    .saturating_mul(1 << self.failures.min(16))
                    .min(longest);
                (self.is_asking, self.failure) = (false, Some(failure));
                (self.failures, self.retry_at) = (
                    self.failures.saturating_add(1),
                    Some(Instant::now() + delay),
                );
            }
        }
    }

    fn problem(&self, service: &ServiceKey, node: &str, authorities: &[String]) -> Option<Problem> {
        let (failure, now) = (self.failure.as_deref()?, wall_millis());
        let (rule, level, what) = match &self.held {
            Some(held) if held.validity.until <= now => (
                rule::IDENTITY_EXPIRED,
                Level::Degraded,
                format!("expired at {}", in_words(held.validity.until)),
            ),
            Some(held) if !authorities.contains(&held.issuer) => (
                rule::IDENTITY_EXPIRED,
                Level::Degraded,
                "is from an authority that was withdrawn".to_owned(),
            ),
            Some(held) if held.validity.is_ending(now) => (
                rule::IDENTITY_ENDING,
                Level::Warning,
                format!("ends at {}", in_words(held.validity.until)),
            ),
            None if self.failures > QUIET_FAILURES => (
                rule::IDENTITY_MISSING,
                Level::Warning,
                "is missing".to_owned(),
            ),
            Some(_) | None => return None,
        };
        let problem = Problem {
            alert: format!("{rule}/{service}/{node}"),
            namespace: Some(service.namespace().to_owned()),
            text: dunlin_state::model::alert_text(&format!(
                "the certificate of {service} on {node} {what}: {failure}"
            )),
            impact: None,
        };
        let next = match failure.contains(signer::REFUSES) {
            true => {
                "mend the reason that the admin's node gives; the node then gets a new certificate by itself"
            }
            false => "let the node reach an admin's node; it then gets a new certificate by itself",
        };
        Some(problem.affecting(vec![service.clone()], level, next))
    }
}

/// A certificate stays after its slot has gone, so that the next run of a job or a returning replica needs no signer.
fn forget_unwanted(entries: &mut BTreeMap<ServiceKey, Entry>, plan: &Plan) -> Vec<ServiceKey> {
    let mut forgotten = Vec::new();
    entries.retain(|service, entry| {
        let is_valid = entry
            .held
            .as_ref()
            .is_some_and(|held| held.validity.until > wall_millis());
        let is_requested = plan
            .desired
            .services
            .get(service)
            .and_then(request_of)
            .is_some();
        if plan.grants.contains_key(service) || entry.is_asking || is_valid && is_requested {
            entry.unwanted_since = None;
            return true;
        }
        let stays = entry.held.is_some()
            && entry
                .unwanted_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                < KEEP;
        forgotten.extend((!stays).then(|| service.clone()));
        stays
    });
    forgotten
}

/// Gives the files to the vault, and then lets the engine start or refresh the replicas.
fn hand_over(
    context: &Context,
    entries: &BTreeMap<ServiceKey, Entry>,
    plan: &Plan,
    reported: &mut IdentityStates,
) {
    let bundle = plan.authorities.concat();
    let state = |(service, entry): (&ServiceKey, &Entry)| {
        let version = |held: &Held| {
            blake3::Hasher::new()
                .update(held.certificate.as_bytes())
                .update(bundle.as_bytes())
                .finalize()
                .into()
        };
        let state = IdentityState {
            version: entry.held.as_ref().map(version),
            failure: entry.failure.clone(),
            problem: entry
                .problem(service, &context.name, &plan.authorities)
                .filter(|_| plan.grants.contains_key(service)),
        };
        (service.clone(), state)
    };
    let states: IdentityStates = entries.iter().map(state).collect();
    if states == *reported {
        return;
    }
    let files = entries
        .values()
        .filter_map(|entry| entry.held.as_ref())
        .map(|held| {
            let files = IdentityFiles {
                key: held.key.clone(),
                certificate: held.certificate.clone(),
                bundle: bundle.clone(),
            };
            (held.service.clone(), files)
        });
    context.vault.set_identities(files.collect());
    if context
        .engine
        .report(ReportPart::Identities(states.clone()))
        .is_ok()
    {
        *reported = states;
    }
}

async fn obtain(
    context: &Context,
    store: &Store,
    service: ServiceKey,
    (signers, authorities): (Vec<Destination>, Vec<String>),
) -> (ServiceKey, Result<Held, String>) {
    let mut failure = None;
    for to in &signers {
        let asked = timeout(ANSWER, ask(context, to, &service)).await;
        match asked
            .unwrap_or_else(|_elapsed| Err(format!("the admin's node {} does not answer", to.name)))
        {
            Ok(held) if authorities.contains(&held.issuer) => {
                // A full disk must not keep the certificate from the replicas.
                if let Err(error) = store.save(&held).await {
                    tracing::warn!(%service, error, "a certificate is not saved, and will be missing after a restart");
                }
                return (service, Ok(held));
            }
            Ok(_) => {
                failure = failure.or(Some(format!(
                    "{} signs with an authority that is not in the trust bundle",
                    to.name
                )))
            }
            Err(reason) => failure = failure.or(Some(reason)),
        }
    }
    let none = || "no admin's node has published an authority; one must be up".to_owned();
    (service, Err(failure.unwrap_or_else(none)))
}

async fn ask(context: &Context, to: &Destination, service: &ServiceKey) -> Result<Held, String> {
    let key = authority::new_key().map_err(|error| error.to_string())?;
    let request = StreamRequest::Identity {
        service: service.clone(),
        public_key: key.public_key_raw().to_vec(),
    };
    let answer = async {
        Frames::new(context.streams.open(to, request).await?)
            .output(to, ANSWER)
            .await
    };
    let answer = answer
        .await
        .map_err(|failure| dunlin_state::model::alert_text(&failure.0.message))?;
    let signed = serde_json::from_slice(&answer)
        .ok()
        .filter(|signed: &Signed| signed.certificate.len() <= MAX_PEM);
    let Signed {
        certificate,
        issuer,
        until,
        lifetime,
    } = signed.ok_or_else(|| format!("{} has sent no certificate", to.name))?;
    Ok(Held {
        service: service.clone(),
        key: key.serialize_pem(),
        certificate,
        issuer,
        validity: Validity {
            received: wall_millis(),
            until,
            lifetime,
        },
    })
}
