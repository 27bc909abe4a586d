//! Ensures that every host has a certificate: finds the missing ones, asks other nodes for them, and creates those that
//! are this node's job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dunlin_base::events::EventLog;
use dunlin_state::model::NodeId;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;

use super::authority::{self, SIGNED};
use super::obtain::Outcome;
use super::store::Store;
use super::wanted::{is_authority, needs};
use super::{Certificates, now, renewal};

/// Interval between checks for due certificates.
const TICK: Duration = Duration::from_millis(500);

/// Check interval while every host has its certificate.
const CALM: Duration = Duration::from_secs(5);

/// Maximum certificates requested or created at the same time.
const AT_ONCE: usize = 8;

/// Seconds after a membership change until other nodes are asked for newer certificates, because two nodes that did not
/// know each other may each have created one. The interval doubles up to [`REFRESH`].
const FIRST_REFRESH: u64 = 4;
const REFRESH: u64 = 600;

/// The same on a leaf, whose link may be metered.
const LEAF_REFRESH: u64 = 86_400;

/// Seconds after which the certificates are selected again even without a known change.
const LOOK: u64 = 10;

/// The message that tells users what to do after a removal has replaced the authority.
const REPLACED: &str = "the cluster has a new certificate authority, since a removed node had the key of the old one: \
    have browsers and devices trust the new one (`dunlin routes --authority`), and no longer the old one";

pub(crate) struct CertificateManager {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) events: EventLog,
}

impl CertificateManager {
    fn next_pause(&self, last: u64) -> u64 {
        match self
            .certificates
            .setup
            .routes
            .borrow()
            .nodes
            .get(&self.certificates.me())
        {
            Some(own) if own.is_leaf => LEAF_REFRESH,
            _ => (last * 2).min(REFRESH),
        }
    }

    /// Selects the stored certificates. Clients that have waited for this daemon would otherwise get the fallback.
    pub(crate) fn show_stored(&self) {
        let hosts = Arc::new(needs(&self.certificates.setup.routes.borrow()));
        self.certificates.follow(&hosts);
        self.certificates.show(&hosts);
    }

    pub(crate) async fn run(self, stop: CancellationToken) {
        let renewals = renewal::run(Arc::clone(&self.certificates), stop.clone());
        tokio::join!(self.keep(stop), renewals);
    }

    async fn keep(self, stop: CancellationToken) {
        let certificates = &self.certificates;
        let mut trying: JoinSet<Outcome> = JoinSet::new();
        let mut busy: BTreeSet<String> = BTreeSet::new();
        let (mut members, mut pause, mut refreshed) = (BTreeSet::new(), FIRST_REFRESH, now());
        let (mut seen, mut written) = (None, certificates.edition());
        let mut routes = certificates.setup.routes.clone();
        let (mut hosts, mut known, mut alive) = (Arc::default(), false, true);
        loop {
            if !known {
                hosts = Arc::new(needs(&routes.borrow_and_update()));
                known = true;
            }
            certificates.follow(&hosts);
            let present: BTreeSet<NodeId> = certificates.members().collect();
            if certificates.follow_setting().await || present != members {
                (members, pause, refreshed) = (present, FIRST_REFRESH, now());
            }
            let refresh = now() >= refreshed + pause;
            if refresh {
                (pause, refreshed) = (self.next_pause(pause), now());
            }
            // Certificates age and secrets change without any notification.
            let secrets = certificates.secrets(&hosts);
            let has_secrets = !secrets.is_empty();
            let look = (
                now() / LOOK,
                certificates.edition(),
                secrets,
                Arc::clone(&hosts),
            );
            if seen.as_ref() != Some(&look) {
                certificates.show(&hosts);
                seen = Some(look);
            }
            let due = certificates.with_state(|state| state.due(refresh, certificates.me()));
            for (name, place) in due.names {
                if busy.len() < AT_ONCE && busy.insert(name.clone()) {
                    trying.spawn(Arc::clone(certificates).obtain(name, place));
                }
            }
            self.write_changes(&mut written).await;
            // This costs nothing if no service names a host.
            let tick = if due.waits || has_secrets { TICK } else { CALM };
            tokio::select! {
                () = stop.cancelled() => break,
                changed = routes.changed(), if alive => (known, alive) = (false, changed.is_ok()),
                () = tokio::time::sleep(tick), if !hosts.is_empty() => {}
                Some(ended) = trying.join_next() => match ended {
                    Ok(outcome) => {
                        busy.remove(&outcome.name);
                        self.take(outcome);
                    }
                    Err(error) => {
                        tracing::error!(%error, "a certificate could not be maintained");
                        busy.clear();
                    }
                },
            }
        }
        trying.shutdown().await;
        self.write_changes(&mut written).await;
    }

    fn take(&self, outcome: Outcome) {
        let Outcome {
            name,
            bundle,
            wait,
            failure,
        } = outcome;
        let host = name.strip_prefix(SIGNED).unwrap_or(&name);
        let made = bundle.as_ref().filter(|(_, made)| *made);
        let generation = made.map(|(bundle, _)| bundle.generation);
        let is_new = self.certificates.with_state(|state| match bundle {
            Some((bundle, _)) => {
                state.troubles.remove(&name);
                if is_authority(&name) && !bundle.key.is_empty() {
                    // Certificates from the previous authority are useless to clients that trust the new one.
                    state.shown.retain(|_, shown| shown.by != authority::BY);
                }
                state.put(name.clone(), bundle);
                false
            }
            None => {
                let trouble = state.troubles.entry(name.clone()).or_default();
                // Peers are retried every few seconds, so report only a new reason. Public authorities are tried
                // rarely, so report every failure.
                let is_new = !name.starts_with('(') || failure != trouble.reason;
                trouble.again = now() + wait;
                if failure.is_some() {
                    trouble.barred = trouble.again;
                }
                trouble.order.making = false;
                trouble.reason = failure.clone().or(trouble.reason.take());
                is_new
            }
        });
        if let Some(reason) = failure.filter(|_| is_new) {
            let what = match is_authority(&name) {
                true => "the cluster's certificate authority cannot be used here".to_owned(),
                false => format!("no certificate for {host}"),
            };
            self.report(true, format!("{what}: {reason}; tried again in {wait} s"));
        }
        match generation {
            None => {}
            Some(0) if is_authority(&name) => {}
            Some(_) if is_authority(&name) => self.report(true, REPLACED.to_owned()),
            Some(_) => self.report(false, format!("a certificate for {name} was issued")),
        }
    }

    async fn write_changes(&self, written: &mut u64) {
        let edition = self.certificates.edition();
        if edition != *written {
            *written = edition;
            self.write().await;
        }
    }

    async fn write(&self) {
        let setup = &self.certificates.setup;
        let store = Store::new(&setup.dir, &setup.own);
        let bundles = self.certificates.with_state(|state| state.bundles.clone());
        let written = spawn_blocking(move || store.write(&bundles)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(
                error,
                "certificates cannot be written; other nodes have them too"
            );
        }
    }

    fn report(&self, warning: bool, text: String) {
        self.events.note(self.certificates.me(), warning, text);
    }
}
