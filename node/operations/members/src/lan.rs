//! Joining on a LAN without carrying a ticket.
//!
//! An empty host makes a ticket of its own and shows the public key to the clusters that it finds. An admin admits the
//! host by making that ticket valid, and the host then joins as with any other. No secret crosses the network before.

mod reception;
mod search;

use std::collections::BTreeMap;

use dunlin_api::{AdmitRequest, AdmittedHosts, ErrorBody, ErrorCode, LanStatus, WaitingHost, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::hosts::lan::Stage;
use dunlin_state::desired::{Command, Setting, TrustCommand, TrustRecords};
use dunlin_state::model::NodeId;
use dunlin_trust::Role;
pub(crate) use search::{CONSENT_FILE, SearchState, set_consent};
use serde::{Deserialize, Serialize};

use crate::{Members, join};

/// Seconds that the owner of an admitted host has to consent.
const ADMISSION_SECONDS: u64 = 3_600;
const MAX_WINDOW_MS: u64 = 24 * 3_600_000;
const MAX_LISTED: usize = 256;

/// The message of an empty host.
#[derive(Serialize, Deserialize)]
struct Introduction {
    name: String,
    invite: [u8; 32],
    /// The ticket's signature over both nodes, so that no other device can speak for the entry.
    proof: Vec<u8>,
    consent: String,
    undecided: bool,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    name: String,
    /// With `chain`, it proves the cluster's id.
    root: [u8; 32],
    chain: Vec<u8>,
    stage: Stage,
    admits: bool,
}

/// Stands for the cluster in the proof, since the host does not know it yet. So the proof opens no gate.
const NO_CLUSTER: dunlin_trust::ClusterId = dunlin_trust::ClusterId([0; 16]);

pub(crate) async fn run(context: &Members) {
    if context.host.lan {
        tokio::join!(reception::run(context), search::run(context));
    }
}

/// Why this node does not count as alone and empty. Its records decide, since its peers may all be away.
pub(crate) async fn use_of(context: &Members) -> Answer<Option<ErrorBody>> {
    let (trust, now) = (context.access().trust, wall_millis());
    let (what, hint) = if context.host.invite.is_some() || !trust.hosts.is_empty() {
        (
            "belongs to a cluster with other hosts",
            "`dunlin leave` takes it out of that; start its daemon again, and join then",
        )
    } else if trust.open_invites(now / 1_000).next().is_some() || trust.settings.admit_until() > now
    {
        (
            "is admitting hosts to its own cluster",
            "end that with `dunlin ticket rm` and `dunlin admit --all --for 0`",
        )
    } else if !trust.grants.records.is_empty() || trust.settings.addresses().next().is_some() {
        (
            "has users, tokens or floating addresses, which a join would delete",
            "`dunlin join TICKET` joins nevertheless",
        )
    } else {
        return Ok(context.engine.ask(join::obstacle).await?);
    };
    Ok(Some(
        ErrorBody::new(ErrorCode::Refused, format!("this node {what}")).with_hint(hint),
    ))
}

fn is_admitted(trust: &TrustRecords, host: &WaitingHost) -> bool {
    let invite = host
        .invite
        .parse()
        .ok()
        .and_then(|id| trust.invites.get(&id));
    invite.is_some_and(|invite| invite.not_after >= wall_millis() / 1_000)
}

fn is_revoked(trust: &TrustRecords, host: &WaitingHost) -> bool {
    host.invite
        .parse()
        .is_ok_and(|id| trust.grants.has_ended(&id))
}

/// Whether this node can give an admitted host its role. Otherwise the host has to ask another one.
fn can_admit(trust: &TrustRecords, host: &WaitingHost, me: NodeId) -> bool {
    let invite = host
        .invite
        .parse()
        .ok()
        .and_then(|id| trust.invites.get(&id));
    let is_plain = !trust.settings.is_tight()
        && invite.is_some_and(|invite| invite.role == Role::Node.to_string());
    is_admitted(trust, host) && (is_plain || *trust.role_of(me) == Role::Admin)
}

fn admission(host: &WaitingHost, role: &Role, seconds: u64) -> Command {
    Command::Trust(TrustCommand::Invite {
        invite: host.invite.clone(),
        role: role.to_string(),
        not_after: wall_millis() / 1_000 + seconds,
        uses: 1,
        labels: BTreeMap::new(),
    })
}

/// Whether `--all` means this host. A container appears on the LAN with the address of its node.
fn is_among_all(engine: &Engine, host: &WaitingHost) -> bool {
    let mut members = engine
        .live_peers()
        .filter_map(|member| member.report.address);
    host.would_join()
        && !members.any(|member| member.ip() == host.address)
        && !is_revoked(&engine.desired().trust, host)
}

pub(crate) fn waiting(engine: &Engine) -> Vec<WaitingHost> {
    let uses = &engine.desired().trust.uses;
    let all = engine
        .live_peers()
        .flat_map(|register| &register.report.waiting);
    let mut hosts: Vec<_> = all
        .filter(|host| host.invite.parse().is_ok_and(|id| !uses.contains_key(&id)))
        .collect();
    hosts.sort_by_key(|host| (&host.name, &host.invite, !host.consents, !host.undecided));
    hosts.dedup_by_key(|host| &host.invite);
    hosts.into_iter().take(MAX_LISTED).cloned().collect()
}

pub async fn status(context: &Members, _call: Call<op::Lan>) -> Answer<LanStatus> {
    let (waiting, trust) = (context.engine.ask(waiting).await?, context.access().trust);
    let searches = context.host.lan && use_of(context).await?.is_none();
    Ok(LanStatus {
        admitted: waiting
            .iter()
            .filter(|host| is_admitted(&trust, host))
            .map(WaitingHost::code)
            .collect(),
        waiting,
        admit_until: Some(trust.settings.admit_until()).filter(|until| *until > wall_millis()),
        search: searches.then(|| search::describe(context)),
    })
}

pub async fn admit(context: &Members, call: Call<op::Admit>) -> Answer<AdmittedHosts> {
    let request = call.body;
    let window = match request.for_ms {
        Some(span) if span > MAX_WINDOW_MS => {
            return Err(Failure::new(
                ErrorCode::Invalid,
                "--for can be at most 24h; for longer, give the hosts a ticket",
            ));
        }
        Some(0) => Some(0),
        span => span.map(|span| wall_millis() + span),
    };
    let (hosts, admins) = context
        .engine
        .ask(move |engine| {
            let mut hosts = waiting(engine);
            let named = request
                .hosts
                .iter()
                .map(|word| find(&hosts, word, &engine.desired().trust))
                .collect::<Answer<Vec<_>>>()?;
            let all = request.all && window != Some(0);
            hosts
                .retain(|host| named.contains(&host.invite) || (all && is_among_all(engine, host)));
            let admins = request
                .admins_up_to
                .map(|most| admins(&engine.desired().trust, &request, &hosts, most));
            Ok::<_, Failure>((hosts, admins.transpose()?))
        })
        .await??;
    let window = window.map(|until| Command::Trust(TrustCommand::Set(Setting::AdmitUntil(until))));
    let commands = hosts
        .iter()
        .map(
            |host| match admins.iter().flatten().any(|code| *code == host.code()) {
                true => admission(host, &Role::Admin, ADMISSION_SECONDS),
                false => admission(host, &Role::Node, ADMISSION_SECONDS),
            },
        )
        .chain(window);
    context
        .engine
        .propose(&call.caller, commands.collect())
        .await?;
    Ok(AdmittedHosts { hosts, admins })
}

/// The codes of the hosts that become admins. The role is in a host's own ticket, so no other host can get it.
fn admins(
    trust: &TrustRecords,
    request: &AdmitRequest,
    hosts: &[WaitingHost],
    most: u32,
) -> Answer<Vec<String>> {
    let coded = |word: &String| {
        hosts
            .iter()
            .map(WaitingHost::code)
            .find(|code| code.eq_ignore_ascii_case(word))
    };
    let codes: Option<Vec<String>> = request.hosts.iter().map(coded).collect();
    let Some(mut codes) = codes.filter(|_| !request.all) else {
        let body = ErrorBody::new(
            ErrorCode::Refused,
            "only a host that is named by its code can become an admin, since any device can claim a name",
        );
        return Err(Failure(body.with_hint(
            "use the code that `dunlin nodes` shows on the host itself",
        )));
    };
    codes.dedup();
    codes.truncate((most as usize).saturating_sub(trust.admins().count()));
    Ok(codes)
}

/// The ticket of the host with this code or name. A host that takes another's code as its name gains nothing.
fn find(hosts: &[WaitingHost], word: &str, trust: &TrustRecords) -> Answer<String> {
    let word = word.to_ascii_lowercase();
    let mut found: Vec<_> = hosts
        .iter()
        .filter(|host| host.code() == word || host.invite == word)
        .collect();
    if found.is_empty() {
        found.extend(hosts.iter().filter(|host| host.name == word));
    }
    let (code, message, hint) = match found[..] {
        [host] if is_revoked(trust, host) => (
            ErrorCode::Refused,
            format!("the admission of {} was revoked", host.name),
            "`dunlin leave` on that host gives it a new code at its next start",
        ),
        [host] => return Ok(host.invite.clone()),
        [] => (
            ErrorCode::NoSuchNode,
            format!("no waiting host has the name or code '{word:.63}'"),
            "`dunlin nodes` lists members and waiting hosts",
        ),
        _ => (
            ErrorCode::Ambiguous,
            format!("{} waiting hosts are called '{word}'", found.len()),
            "use the code that `dunlin nodes` shows on the host",
        ),
    };
    Err(Failure(ErrorBody::new(code, message).with_hint(hint)))
}
