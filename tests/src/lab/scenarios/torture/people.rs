//! The changes that users make during the faults, on all hosts concurrently.

use std::time::Duration;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{AvailabilityRequest, DeployRequest, DeployService, ErrorCode};
use dunlin_state::model::{Availability, FailureAction, RuntimeKind, ServiceSpec};
use rand::RngExt as _;
use tokio::task::JoinSet;

use super::calls::SERVER;
use super::ledger::{Outcome, PORT, SERVICES, TAG};
use super::{Lab, Torture};
use crate::lab::IMAGE;
use crate::lab::net::LabError;
use crate::lab::scenarios::{key, whoami};

/// Request timeout. Users do not wait long for a frozen host.
const PATIENCE: Duration = Duration::from_secs(2);
/// Maximum replicas of a service. It is small, so that rollouts end within the time to settle.
const MOST_REPLICAS: u32 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// Deploys a service with this tag in its specification and this many replicas.
    Deploy {
        service: usize,
        tag: u64,
        replicas: u32,
    },
    Scale {
        service: usize,
        replicas: u32,
    },
    Remove {
        service: usize,
    },
    Availability {
        host: String,
        availability: Availability,
    },
}

pub(super) fn name(service: usize) -> String {
    format!("t{service}")
}

impl Torture {
    /// Sends concurrent requests, each to a different host. Their outcomes are recorded when this returns.
    pub(super) async fn people(&mut self, lab: &Lab) {
        let engines = lab.hosts[0].has_engine();
        let mut asked = JoinSet::new();
        for at in 0..lab.hosts.len() {
            if self.rng.random_ratio(1, 2) {
                continue;
            }
            let change = self.change(lab.hosts.len());
            let client = lab.hosts[at].client().with_timeout(PATIENCE);
            asked.spawn(async move {
                let outcome = outcome(ask(&client, &change, engines).await);
                (at, change, outcome)
            });
        }
        while let Some(done) = asked.join_next().await {
            let Ok((at, change, outcome)) = done else {
                self.story.note("a task of the lab itself has failed");
                continue;
            };
            self.story.note(&format!("h{at}: {change:?}: {outcome:?}"));
            self.ledger.record(at, &change, &outcome);
            if let Change::Availability { host, .. } = change {
                self.touched.insert(host);
            }
        }
    }

    fn change(&mut self, hosts: usize) -> Change {
        let service = self.rng.random_range(0..SERVICES);
        let replicas = self.rng.random_range(0..=MOST_REPLICAS);
        // Only some hosts are ever drained, so that the others can run the replicas.
        let host = hosts - 1 - self.rng.random_range(0..(hosts - 1).clamp(1, 2));
        let kind = self.rng.random_range(0..100);
        match kind {
            0..40 => Change::Deploy {
                service,
                tag: self.ledger.next_tag(),
                replicas,
            },
            40..75 => Change::Scale { service, replicas },
            75..85 => Change::Remove { service },
            _rest => Change::Availability {
                host: format!("h{host}"),
                availability: match kind % 3 {
                    0 => Availability::Active,
                    1 => Availability::Cordoned,
                    _rest => Availability::Drained,
                },
            },
        }
    }

    pub(super) async fn remove_all(&mut self, lab: &Lab) -> Result<(), LabError> {
        for service in 0..SERVICES {
            let change = Change::Remove { service };
            let outcome = outcome(ask(&lab.hosts[0].client(), &change, false).await);
            self.story.note(&format!("h0: {change:?}: {outcome:?}"));
            self.ledger.record(0, &change, &outcome);
        }
        Ok(())
    }
}

async fn ask(client: &Client, change: &Change, engines: bool) -> Result<(), ClientError> {
    // The lab's own names are always valid.
    let key = |service: usize| key(&name(service));
    match change {
        Change::Deploy {
            service,
            tag,
            replicas,
        } => {
            let Ok(service_key) = key(*service) else {
                return Ok(());
            };
            let services = vec![DeployService {
                service: service_key,
                spec: spec(*service, *tag, engines),
                replicas: Some(*replicas),
                canary: None,
                stopped: false,
                runs_on: false,
            }];
            let request = DeployRequest {
                services,
                ..DeployRequest::default()
            };
            client.deploy(&request).await.map(drop)
        }
        Change::Scale { service, replicas } => match key(*service) {
            Ok(key) => client.scale(&key, *replicas).await.map(drop),
            Err(_) => Ok(()),
        },
        Change::Remove { service } => match key(*service) {
            Ok(key) => client.remove(&key).await.map(drop),
            Err(_) => Ok(()),
        },
        Change::Availability { host, availability } => {
            let availability = *availability;
            let request = AvailabilityRequest { availability };
            client.set_availability(host, request).await.map(drop)
        }
    }
}

/// Containers for a third of the services, where there are engines.
fn spec(service: usize, tag: u64, engines: bool) -> ServiceSpec {
    let mut spec = match engines && service % 3 == 2 {
        true => contained(),
        false => whoami(),
    };
    spec.ports[0].published = Some(PORT + service as u16);
    spec.environment.insert(TAG.to_owned(), tag.to_string());
    // A host with a full disk starts nothing, and an update that fails there would otherwise pause until a user acts.
    spec.update.failure_action = FailureAction::Continue;
    spec
}

/// A container that reports its identity. Its shell traps SIGTERM, because process 1 ignores signals without a handler.
fn contained() -> ServiceSpec {
    let answer = r#"{"service":"%s","slot":%s,"node":"%s","epoch":%s}"#;
    let script = format!(
        "trap 'exit 0' TERM; busybox mkdir -p /www && printf '{answer}' \"$DUNLIN_SERVICE\" \"$DUNLIN_SLOT\" \
         \"$DUNLIN_NODE\" \"$DUNLIN_EPOCH\" >/www/index.html; busybox {SERVER} -f -p 80 -h /www & wait"
    );
    ServiceSpec {
        image: IMAGE.to_owned(),
        command: vec!["bash".to_owned(), "-c".to_owned(), script],
        runtime: RuntimeKind::Docker,
        ..whoami()
    }
}

fn outcome(answer: Result<(), ClientError>) -> Outcome {
    match answer {
        Ok(()) => Outcome::Accepted,
        Err(ClientError::NotRunning { .. }) => Outcome::Refused("not running".to_owned()),
        Err(ClientError::Answered(body))
            if !matches!(body.code, ErrorCode::Timeout | ErrorCode::Internal) =>
        {
            Outcome::Refused(body.to_string())
        }
        Err(error) => Outcome::Unclear(error.to_string()),
    }
}
