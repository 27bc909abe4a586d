//! Resolves the service's name at every surviving daemon, and calls its published port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dunlin_api::client::Client;
use dunlin_state::model::{Protocol, ServiceKey};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{ANSWER, NotYet, Story, ready};
use crate::demo::DemoError;
use crate::demo::call::call_published;
use crate::demo::layout::Member;
use crate::demo::resolve::{Resolved, name_of, name_of_slot, resolve};
use crate::output::{Cell, Table, Tone};

/// Calls through each daemon after each step: enough for its proxy to reach every replica of the default demo, and done
/// in milliseconds.
const CALLS: u32 = 8;

/// The most addresses shown for a name; more would break the table's lines.
const SHOWN: usize = 3;

/// How clients reach the services through one daemon.
#[derive(Debug, Clone)]
struct EntryPoint {
    member: Member,
    dns: SocketAddr,
    published: SocketAddr,
}

#[derive(Debug, Default)]
struct Calls {
    answered: u32,
    slots: BTreeSet<String>,
}

impl Story<'_, '_> {
    /// Waits until each surviving daemon's DNS returns exactly the running replicas and its published port is open.
    /// Then calls that port and counts the failures.
    pub(super) async fn reach(
        &mut self,
        service: &ServiceKey,
        wanted: u32,
    ) -> Result<(), DemoError> {
        let name = name_of(service);
        self.reporter
            .begins(&format!("asking every daemon for {name}"));
        let mut found = Vec::new();
        for entry in self.entries() {
            let client = self.daemons.client(entry.member);
            let what = format!("{name} at {}", entry.member.name());
            let resolved = self
                .until(&what, ANSWER, async || {
                    stands_open(&entry, &client, service, wanted).await
                })
                .await?;
            self.reporter.summary.resolved += 1;
            found.push((entry, resolved));
        }
        let mut called = call_all(found.iter().map(|(entry, _)| entry)).await;
        let mut table = Table::new(["AT", "NAME GIVES", "SRV", "PUBLISHED AT", "CALLS", "SLOTS"]);
        for (entry, resolved) in found {
            let calls = called.remove(&entry.member).unwrap_or_default();
            self.reporter.summary.calls += CALLS;
            self.reporter.summary.failed_calls += CALLS - calls.answered;
            table.row(row(&entry, &resolved, &calls));
        }
        self.reporter
            .says(&format!("{name} at every daemon, and its published port:"))?;
        Ok(self.reporter.shows(&table)?)
    }

    /// Fails if any call has failed.
    pub(super) fn judge(&self) -> Result<(), DemoError> {
        let summary = &self.reporter.summary;
        match summary.failed_calls {
            0 => Ok(()),
            failed => Err(DemoError::FailedCalls {
                failed,
                calls: summary.calls,
            }),
        }
    }

    fn entries(&self) -> Vec<EntryPoint> {
        let ports = self.daemons.ports();
        let entry = |member: Member| EntryPoint {
            member,
            dns: ports.dns(member),
            published: SocketAddr::new(member.address(), ports.published()),
        };
        self.daemons.members().into_iter().map(entry).collect()
    }
}

/// This daemon's DNS answer for the service, once it is correct and the published port is open.
async fn stands_open(
    entry: &EntryPoint,
    client: &Client,
    service: &ServiceKey,
    wanted: u32,
) -> Result<Resolved, NotYet> {
    let member = entry.member.name();
    let ready = ready(client, service, wanted, None).await?;
    let mut expected = BTreeSet::new();
    for replica in ready.values() {
        for endpoint in &replica.endpoints {
            if endpoint.protocol == Protocol::Tcp {
                let target = name_of_slot(replica.slot, service);
                expected.insert((target, endpoint.target));
            }
        }
    }
    let found = resolve(entry.dns, &name_of(service))
        .await
        .map_err(|e| e.to_string())?;
    if !agrees(&found, &expected) {
        return Err(format!("the names at {member} are not up to date"));
    }
    TcpStream::connect(entry.published)
        .await
        .map_err(|e| format!("{member} does not publish on {}: {e}", entry.published))?;
    Ok(found)
}

/// Whether the DNS answer has exactly these targets, and one address for each.
fn agrees(found: &Resolved, expected: &BTreeSet<(String, u16)>) -> bool {
    let whole = found.addresses.len() == expected.len() && found.targets == *expected;
    whole && !found.given.is_empty()
}

/// Calls through all daemons concurrently, and through each daemon sequentially.
async fn call_all<'d>(entries: impl Iterator<Item = &'d EntryPoint>) -> BTreeMap<Member, Calls> {
    let mut running = JoinSet::new();
    for entry in entries {
        let (member, address) = (entry.member, entry.published);
        running.spawn(async move {
            let mut calls = Calls::default();
            for _ in 0..CALLS {
                if let Some(called) = call_published(address).await {
                    calls.answered += 1;
                    calls.slots.extend(called.answer.slot_name());
                }
            }
            (member, calls)
        });
    }
    let mut called = BTreeMap::new();
    while let Some(result) = running.join_next().await {
        // Calls of a task that panicked are missing here, and count as failed.
        called.extend(result.ok());
    }
    called
}

fn row(entry: &EntryPoint, resolved: &Resolved, calls: &Calls) -> [Cell; 6] {
    let mut addresses: Vec<String> = resolved.given.iter().map(ToString::to_string).collect();
    if addresses.len() > SHOWN {
        addresses.truncate(SHOWN);
        addresses.push("…".to_owned());
    }
    let slots: Vec<&str> = calls.slots.iter().map(String::as_str).collect();
    let tone = if calls.answered == CALLS {
        Tone::Good
    } else {
        Tone::Bad
    };
    [
        entry.member.name().into(),
        addresses.join(" ").into(),
        resolved.targets.len().to_string().into(),
        entry.published.to_string().into(),
        Cell::toned(format!("{} of {CALLS} answered", calls.answered), tone),
        slots.join(" ").into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(addresses: &[[u8; 4]], targets: &[(&str, u16)]) -> Resolved {
        Resolved {
            given: BTreeSet::from([[127, 64, 0, 20].into()]),
            addresses: addresses.iter().map(|a| (*a).into()).collect(),
            targets: targets.iter().map(|(n, p)| ((*n).into(), *p)).collect(),
        }
    }

    #[test]
    fn distinguishes_names_that_lag_behind() {
        let (a, b, dead) = ([127, 64, 128, 1], [127, 64, 128, 2], [127, 64, 128, 3]);
        let both = [("0.", 1), ("1.", 2)];
        let expected = resolved(&[], &both).targets;
        let cases = [
            (resolved(&[a, b], &both), true),
            (resolved(&[b], &both), false),
            (resolved(&[], &both), false),
            (resolved(&[a, b, dead], &both), false),
            (resolved(&[a, b], &both[..1]), false),
            (resolved(&[a, b], &[("0.", 1), ("1.", 3)]), false),
            (resolved(&[a, b], &[("0.", 1), ("1.", 2), ("2.", 3)]), false),
        ];
        for (found, right) in cases {
            assert_eq!(agrees(&found, &expected), right, "{found:?}");
        }
    }
}
