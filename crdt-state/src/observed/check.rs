//! Limits on a peer's register.

use std::collections::BTreeMap;

use thiserror::Error;

use crate::model::{
    BackupMark, Claim, DiskFault, FloatingAddress, ForgottenBackup, Impact, Lineage,
    MAX_ALERT_NAME, MAX_ALERT_TEXT, MAX_CLOSED_PORTS, MAX_FAILED_STARTS, MAX_FAILURE_BYTES,
    MAX_HISTORY, MAX_KEPT, MAX_LAST_WORDS, MAX_LAST_WORDS_BYTES, MAX_NOTICES, MAX_PORT_ENTRIES,
    MAX_PORTS, MAX_PREEMPTED, MAX_PROBLEMS, MAX_SCALED, MAX_VOLUMES, NodeRegister, NodeReport,
    OwnAddress, PacketFacts, PortFilter, PrivateReport, ScaleDecision, ScaleStamp, Season,
    UncheckedTag, UnfinishedOperation, VolumeId, WaitingHost,
};

/// Maximum number of claims in one register: ten times as many as a host can sensibly run.
pub const MAX_CLAIMS: usize = 2_000;

/// Size limit in bytes for a register, as estimated by [`size`]: 2,000 typical claims with their ports.
pub const MAX_REGISTER_BYTES: usize = 1024 * 1024;

/// Maximum number of parts in one register, including removed parts and those of unknown kinds.
pub(super) const MAX_PARTS: usize = 2 * MAX_CLAIMS;

/// Number of removed parts that are remembered, so that nodes that missed a removal learn of it. Nodes that missed more
/// get the whole register.
pub(super) const MAX_REMOVED: usize = 64;

/// Bytes of a claim's expected use with large numbers.
const DAILY_USE: usize = 280;

/// Longest name, version, fact or label, in bytes.
const MAX_TEXT: usize = 256;

/// Longest digest of a service's rules, in bytes.
const MAX_DIGEST: usize = 16;

/// Longest message of a claim, in bytes: 300 characters of UTF-8.
const MAX_MESSAGE: usize = 1_200;

/// Limit for a node's labels, and for its runtimes.
const MAX_LIST: usize = 128;

/// Maximum number of port entries in one claim, declared and learned.
pub const MAX_ENDPOINTS: usize = MAX_PORT_ENTRIES;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadRegister {
    #[error("{what} has {len} entries, at most {max} are taken")]
    TooMany {
        what: &'static str,
        len: usize,
        max: usize,
    },
    #[error("{what} has {len} bytes, at most {max} are taken")]
    TooLong {
        what: &'static str,
        len: usize,
        max: usize,
    },
    #[error("slot {0} is claimed twice")]
    DuplicateClaim(String),
    #[error("volume {0} is listed twice, or out of order")]
    DuplicateVolume(String),
    #[error("the counter of a decision is {0}, which no cluster reaches")]
    BadStamp(u64),
    #[error("it cannot be encoded: {0}")]
    Unencodable(String),
}

/// Checks the bounds of a register from a peer.
///
/// # Errors
/// The first bound that it breaks.
pub fn check(register: &NodeRegister) -> Result<(), BadRegister> {
    let report = &register.report;
    list("the list of claims", report.claims.len(), MAX_CLAIMS)?;
    list(
        "the list of preemptions",
        report.preempted.len(),
        MAX_PREEMPTED,
    )?;
    check_volumes(report)?;
    list("the list of nominees", report.nominees.len(), MAX_CLAIMS)?;
    let closed = report.closed_ports.len();
    list("the list of closed ports", closed, MAX_CLOSED_PORTS)?;
    let failed = &report.failed_starts;
    list("the list of failed starts", failed.len(), MAX_FAILED_STARTS)?;
    for start in failed {
        text("a revision", &start.revision, MAX_TEXT)?;
        text("a reason", &start.reason, MAX_FAILURE_BYTES)?;
    }
    check_alerts(report)?;
    check_packets(report)?;
    check_host_tasks(report)?;
    list("the list of labels", report.labels.len(), MAX_LIST)?;
    list("the list of runtimes", report.runtimes.len(), MAX_LIST)?;
    let facts = &report.facts;
    let texts = [
        ("the name", report.name.as_str()),
        ("the version", &report.dunlin_version),
        ("the operating system", &facts.os),
        ("the distribution", &facts.distribution),
        ("the architecture", &facts.arch),
        ("the kernel", &facts.kernel),
        ("the engine", facts.engine.as_deref().unwrap_or_default()),
    ];
    for (what, value) in texts {
        text(what, value, MAX_TEXT)?;
    }
    for (key, value) in &report.labels {
        text("the key of a label", key, MAX_TEXT)?;
        text("the value of a label", value, MAX_TEXT)?;
    }
    for runtime in &report.runtimes {
        text("the name of a runtime", runtime, MAX_TEXT)?;
    }
    for claim in &report.claims {
        check_claim(claim)?;
    }
    let mut slots: Vec<_> = report.claims.iter().map(|c| &c.slot).collect();
    slots.sort_unstable();
    if let Some(twice) = slots.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(BadRegister::DuplicateClaim(twice[0].to_string()));
    }
    list("the list of loads", report.loads.len(), MAX_SCALED)?;
    list("the list of scales", report.scales.len(), MAX_SCALED)?;
    for scale in report.scales.values() {
        check_scale(scale)?;
    }
    let bytes = size(register);
    if bytes > MAX_REGISTER_BYTES {
        return Err(BadRegister::TooLong {
            what: "the register",
            len: bytes,
            max: MAX_REGISTER_BYTES,
        });
    }
    Ok(())
}

fn check_volumes(report: &NodeReport) -> Result<(), BadRegister> {
    list("the list of volumes", report.volumes.len(), MAX_VOLUMES)?;
    let mut volumes = report.volumes.windows(2);
    if let Some(pair) = volumes.find(|pair| pair[0].volume >= pair[1].volume) {
        return Err(BadRegister::DuplicateVolume(pair[1].volume.to_string()));
    }
    list("the list of copies", report.copies.len(), MAX_VOLUMES)?;
    let forgotten = &report.forgotten_backups;
    list(
        "the list of forgotten backups",
        forgotten.len(),
        ForgottenBackup::MAX,
    )?;
    list("the list of pauses", report.pauses.len(), MAX_VOLUMES)?;
    list("the list of sizes", report.sizes.len(), MAX_VOLUMES)?;
    list("the list of removed data", report.kept.len(), MAX_KEPT)
}

fn check_alerts(report: &NodeReport) -> Result<(), BadRegister> {
    list("the list of problems", report.problems.len(), MAX_PROBLEMS)?;
    list("the list of notices", report.notices.len(), MAX_NOTICES)?;
    let problems = report.problems.iter().map(|p| (&p.alert, &p.text));
    let notices = report.notices.iter().map(|n| (&n.alert, &n.text));
    for (name, said) in problems.chain(notices) {
        text("the name of an alert", name, MAX_ALERT_NAME)?;
        text("the text of an alert", said, MAX_ALERT_TEXT)?;
    }
    for impact in report.problems.iter().flat_map(|p| &p.impact) {
        list(
            "the services of a problem",
            impact.services.len(),
            Impact::MAX_SERVICES,
        )?;
        list("the last lines", impact.last_lines.len(), Impact::MAX_LINES)?;
        let mut texts = impact.last_lines.iter().chain([&impact.next]);
        texts.try_for_each(|said| text("the text of an alert", said, MAX_ALERT_TEXT))?;
    }
    let mut namespaces = report.problems.iter().filter_map(|p| p.namespace.as_ref());
    namespaces.try_for_each(|namespace| text("a namespace", namespace, MAX_TEXT))
}

fn check_operations(operations: &[UnfinishedOperation]) -> Result<(), BadRegister> {
    list(
        "the list of operations",
        operations.len(),
        UnfinishedOperation::MAX,
    )?;
    for one in operations {
        list(
            "the volumes of an operation",
            one.restores.len(),
            UnfinishedOperation::MAX,
        )?;
    }
    let mut texts = operations
        .iter()
        .flat_map(|one| [&one.title, &one.by_hand].into_iter().chain(&one.namespace));
    texts.try_for_each(|said| text("the text of an operation", said, MAX_ALERT_TEXT))
}

fn operations_size(operations: &[UnfinishedOperation]) -> usize {
    let texts = operations.iter().map(|one| 3 + one.restores.len());
    MAX_ALERT_TEXT * texts.sum::<usize>()
}

fn check_host_tasks(report: &NodeReport) -> Result<(), BadRegister> {
    check_tags(&report.unchecked_tags)?;
    check_disks(&report.disk_faults)?;
    check_operations(&report.operations)?;
    list(
        "the list of waiting hosts",
        report.waiting.len(),
        WaitingHost::MAX,
    )?;
    list(
        "the list of floating addresses",
        report.floating.len(),
        FloatingAddress::MAX,
    )?;
    if let Some(private) = &report.private {
        list(
            "the list of direct paths",
            private.paths.len(),
            PrivateReport::MAX_PATHS,
        )?;
        let obstacle = private.obstacle.as_deref().unwrap_or_default();
        text("a reason", obstacle, PrivateReport::MAX_OBSTACLE)?;
    }
    list("the list of rules", report.rules.len(), MAX_CLAIMS)?;
    for digest in report.rules.values() {
        text("the digest of rules", digest, MAX_DIGEST)?;
    }
    for host in &report.waiting {
        text("the name of a host", &host.name, 63)?;
        text("the key of a ticket", &host.invite, 52)?;
    }
    let mut upgrade = report.upgrade.iter();
    upgrade.try_for_each(|upgrade| text("a reason", &upgrade.reason, MAX_ALERT_TEXT))
}

fn check_disks(faults: &[DiskFault]) -> Result<(), BadRegister> {
    list("the list of disk faults", faults.len(), DiskFault::MAX)?;
    let volumes = faults.iter().map(|fault| fault.volumes.len()).sum();
    list("the volumes on faulty disks", volumes, 2 * MAX_VOLUMES)?;
    let mut faults = faults.iter();
    faults.try_for_each(|fault| text("the path of a disk", &fault.path, DiskFault::MAX_PATH))
}

fn disks_size(faults: &[DiskFault]) -> usize {
    let texts = faults.iter().map(|fault| 2 + fault.volumes.len());
    MAX_TEXT * texts.sum::<usize>()
}

fn check_packets(report: &NodeReport) -> Result<(), BadRegister> {
    let Some(facts) = &report.facts.packets else {
        return Ok(());
    };
    let most = facts.pools.len().max(facts.taken.len());
    list("a list of subnets", most, PacketFacts::MAX_SUBNETS)?;
    list("the list of filters", facts.filters.len(), PortFilter::MAX)?;
    for filter in &facts.filters {
        let ranges = filter.targets.len().max(filter.published.len());
        let most = ranges.max(filter.admitted.as_ref().map_or(0, Vec::len));
        list("a list of a filter", most, PortFilter::MAX)?;
        text("a rule", &filter.rule, PortFilter::MAX_RULE)?;
    }
    text(
        "a reason",
        facts.obstacle.as_deref().unwrap_or_default(),
        MAX_TEXT,
    )
}

fn check_claim(claim: &Claim) -> Result<(), BadRegister> {
    list(
        "the list of addresses",
        claim.addresses.len(),
        OwnAddress::MAX_PER_CLAIM,
    )?;
    for address in &claim.addresses {
        text("the name of a network", &address.segment.name, MAX_TEXT)?;
    }
    list(
        "the list of host ports",
        claim.host_ports.len(),
        MAX_ENDPOINTS,
    )?;
    list(
        "the list of endpoints",
        claim.endpoints.len(),
        MAX_ENDPOINTS,
    )?;
    let ports = claim.endpoints.iter().map(|end| usize::from(end.more) + 1);
    let most = MAX_PORTS + MAX_ENDPOINTS;
    list("the list of ports", ports.sum(), most)?;
    text("a revision", &claim.revision, MAX_TEXT)?;
    if let Some(failed) = &claim.failed_update {
        text("a revision", &failed.revision, MAX_TEXT)?;
        text(
            "a message",
            failed.went_back.as_deref().unwrap_or_default(),
            MAX_MESSAGE,
        )?;
    }
    let message = claim.message.as_deref().unwrap_or_default();
    text("a message", message, MAX_MESSAGE)?;
    list("the history of a claim", claim.history.len(), MAX_HISTORY)?;
    if let Some(exit) = &claim.last_exit {
        list("the last words", exit.last_words.len(), MAX_LAST_WORDS)?;
        let bytes = exit.last_words.iter().map(String::len).sum();
        if bytes > MAX_LAST_WORDS_BYTES {
            return Err(BadRegister::TooLong {
                what: "the last words",
                len: bytes,
                max: MAX_LAST_WORDS_BYTES,
            });
        }
    }
    text(
        "a container id",
        claim.container.as_deref().unwrap_or_default(),
        MAX_TEXT,
    )?;
    let workload = claim.workload.as_deref().unwrap_or_default();
    text("a workload id", workload, MAX_TEXT)
}

fn check_tags(tags: &[UncheckedTag]) -> Result<(), BadRegister> {
    list("the list of unchecked tags", tags.len(), UncheckedTag::MAX)?;
    let mut tags = tags.iter();
    tags.try_for_each(|tag| text("a reason", &tag.reason, MAX_ALERT_TEXT))
}

fn check_scale(scale: &ScaleDecision) -> Result<(), BadRegister> {
    text("a revision", &scale.revision, MAX_TEXT)?;
    let reason = &scale.reason;
    text("the reason of a scale", reason, ScaleDecision::MAX_REASON)?;
    if scale.stamp.counter > ScaleStamp::MAX_COUNTER {
        return Err(BadRegister::BadStamp(scale.stamp.counter));
    }
    let steps = scale.season.as_ref().map_or(0, |season| season.cycle.len());
    list("the steps of a season", steps, Season::MAX_STEPS)
}

fn list(what: &'static str, len: usize, max: usize) -> Result<(), BadRegister> {
    if len > max {
        return Err(BadRegister::TooMany { what, len, max });
    }
    Ok(())
}

fn text(what: &'static str, value: &str, max: usize) -> Result<(), BadRegister> {
    if value.len() > max {
        let len = value.len();
        return Err(BadRegister::TooLong { what, len, max });
    }
    Ok(())
}

/// A report without its claims.
pub(super) fn host_of(report: &NodeReport) -> NodeReport {
    NodeReport {
        name: report.name.clone(),
        dunlin_version: report.dunlin_version.clone(),
        feature_level: report.feature_level,
        address: report.address,
        facts: report.facts.clone(),
        labels: report.labels.clone(),
        capacity: report.capacity,
        runtimes: report.runtimes.clone(),
        disk_ok: report.disk_ok,
        disk_faults: report.disk_faults.clone(),
        claims: Vec::new(),
        preempted: report.preempted.clone(),
        volumes: report.volumes.clone(),
        loads: BTreeMap::new(),
        scales: BTreeMap::new(),
        closed_ports: report.closed_ports.clone(),
        failed_starts: report.failed_starts.clone(),
        problems: report.problems.clone(),
        notices: report.notices.clone(),
        copies: report.copies.clone(),
        forgotten_backups: report.forgotten_backups.clone(),
        pauses: report.pauses.clone(),
        sizes: report.sizes.clone(),
        room: report.room,
        acknowledgement: report.acknowledgement,
        unchecked_tags: report.unchecked_tags.clone(),
        operations: report.operations.clone(),
        kept: report.kept.clone(),
        nominees: report.nominees.clone(),
        waiting: report.waiting.clone(),
        floating: report.floating.clone(),
        private: report.private.clone(),
        rules: report.rules.clone(),
        upgrade: report.upgrade.clone(),
        stopping: report.stopping,
        leaves: report.leaves.clone(),
        left: report.left,
        has_backup_key: report.has_backup_key,
        started_at: report.started_at,
    }
}

fn size_of_addresses(report: &NodeReport) -> usize {
    const ADDRESS: usize = 80;
    const SUBNET: usize = 24;
    let own = report.claims.iter().flat_map(|claim| &claim.addresses);
    let own = own.map(|address| ADDRESS + address.segment.name.len());
    let facts = report.facts.packets.iter();
    let filters = facts.clone().flat_map(|facts| &facts.filters);
    let filters = filters.map(|filter| {
        let clients = filter.admitted.as_ref().map_or(0, Vec::len);
        let entries = filter.targets.len() + filter.published.len() + 2 * clients;
        ADDRESS + filter.rule.len() + SUBNET * entries
    });
    own.chain(facts.map(|facts| MAX_TEXT + SUBNET * (facts.pools.len() + facts.taken.len())))
        .chain(filters)
        .chain(
            report
                .private
                .iter()
                .map(|private| ADDRESS * (2 + private.paths.len()) + PrivateReport::MAX_OBSTACLE),
        )
        .sum()
}

fn size_of_rules(report: &NodeReport) -> usize {
    const PUNCTUATION: usize = 8;
    let services = report.rules.keys();
    let entries = services.map(|key| key.namespace().len() + key.name().len());
    entries.map(|name| name + MAX_DIGEST + PUNCTUATION).sum()
}

fn size_of_alerts(report: &NodeReport) -> usize {
    // Field names, numbers, and a receiver name of full length.
    const ALERT: usize = 260;
    let problems = report.problems.iter().map(|p| (&p.alert, &p.text));
    let notices = report.notices.iter().map(|n| (&n.alert, &n.text));
    let alerts = problems.chain(notices);
    let alerts = alerts.map(|(name, said)| ALERT + name.len() + said.len());
    let impacts = report
        .problems
        .iter()
        .flat_map(|p| &p.impact)
        .map(|impact| {
            let services = impact
                .services
                .iter()
                .map(|key| key.namespace().len() + key.name().len());
            let texts = impact
                .last_lines
                .iter()
                .chain([&impact.next])
                .map(String::len);
            services.chain(texts).map(|bytes| bytes + 4).sum()
        });
    alerts.chain(impacts).sum()
}

fn size_of_volumes(report: &NodeReport) -> usize {
    // Field names, three numbers, and part of the volume's id.
    const VOLUME: usize = 80;
    // A node id and a timestamp, with field names.
    const GIVEN: usize = 64;
    let name = |volume: &VolumeId| {
        let service = volume.replica().map_or(0, |(service, _)| service.len());
        volume.namespace().len() + volume.name().len() + service
    };
    let line =
        |lineage: Option<&Lineage>| lineage.map_or(0, |known| 72 + 26 * known.ancestors.len());
    let copies = report.copies.iter();
    let copies = copies.map(|copy| {
        let position = copy.position.map_or(0, |_| GIVEN);
        VOLUME + GIVEN + name(&copy.volume) + line(copy.lineage.as_ref()) + position
    });
    let kept = report
        .kept
        .iter()
        .map(|kept| VOLUME + name(&kept.volume) + line(Some(&kept.lineage)));
    let mark = |backup: &BackupMark| {
        let verified = backup.verified.as_ref().map_or(0, |last| {
            VOLUME + last.backup.len() + last.fault.as_ref().map_or(0, String::len)
        });
        let checkpoint = backup.checkpoint.as_ref();
        let checkpoint = checkpoint.map_or(0, |checkpoint| VOLUME + GIVEN + checkpoint.id.len());
        VOLUME + backup.target.len() + verified + checkpoint + backup.node.map_or(0, |_| GIVEN)
    };
    let forgotten = report.forgotten_backups.iter();
    let forgotten = forgotten.map(|one| VOLUME + GIVEN + name(&one.volume) + mark(&one.mark));
    let volumes = report.volumes.iter().map(|held| {
        let given = held.given.map_or(0, |_| GIVEN);
        let backup = held.backup.as_ref().map_or(0, mark);
        let impediment = held.impediment.map_or(0, |_| VOLUME);
        VOLUME + name(&held.volume) + given + backup + line(held.lineage.as_ref()) + impediment
    });
    let measured = report.pauses.keys().chain(report.sizes.keys());
    let measured = measured.map(|volume| 32 + name(volume));
    copies
        .chain(kept)
        .chain(volumes)
        .chain(forgotten)
        .chain(measured)
        .sum::<usize>()
        + report.nominees.len() * 4 * GIVEN
}

/// Estimates the encoded size in bytes, on the high side, without encoding: numbers and field
/// names of a register and of a claim take a fixed amount.
pub fn size(register: &NodeRegister) -> usize {
    const REGISTER: usize = 600;
    const CLAIM: usize = 320;
    const PORT: usize = 60;
    const STEP: usize = 60;
    // Two slots, each with a service of at most two host-name labels.
    const PREEMPTED: usize = 420;
    // A service of at most two host-name labels, and three words.
    const CLOSED_PORT: usize = 220;
    let report = &register.report;
    let failed = report.failed_starts.iter();
    let failed = failed.map(|f| CLOSED_PORT + f.revision.len() + f.reason.len());
    let labels = report
        .labels
        .iter()
        .map(|(key, value)| key.len() + value.len() + 8);
    let runtimes = report.runtimes.iter().map(|name| name.len() + 4);
    let claims = report.claims.iter().map(|claim| {
        let service = &claim.slot.service;
        CLAIM
            + service.namespace().len()
            + service.name().len()
            + claim.revision.len()
            + claim.failed_update.as_ref().map_or(0, |f| {
                f.revision.len() + f.went_back.as_ref().map_or(0, |why| why.len() + STEP) + STEP
            })
            + claim.message.as_ref().map_or(0, String::len)
            + claim.workload.as_ref().map_or(0, String::len)
            + claim.container.as_ref().map_or(0, |id| id.len() + STEP)
            + STEP * claim.history.len()
            + claim.updated_at_restart.map_or(0, |_| STEP)
            + claim.fetched_at.map_or(0, |_| STEP)
            + claim
                .last_exit
                .iter()
                .flat_map(|e| &e.last_words)
                .map(|w| w.len() + 8)
                .sum::<usize>()
            + PORT * (claim.host_ports.len() + claim.endpoints.len())
    });
    const LOAD: usize = 200;
    const SCALE: usize = 260;
    const STEP_OF_SEASON: usize = 5;
    let scales = report.scales.values().map(|scale| {
        let steps = scale.season.as_ref().map_or(0, |season| season.cycle.len());
        SCALE + scale.revision.len() + scale.reason.len() + STEP_OF_SEASON * steps
    });
    REGISTER
        + LOAD * report.loads.len()
        + scales.sum::<usize>()
        + report.name.len()
        + report.dunlin_version.len()
        + labels.sum::<usize>()
        + PREEMPTED * report.preempted.len()
        + CLOSED_PORT * report.closed_ports.len()
        + failed.sum::<usize>()
        + size_of_alerts(report)
        + size_of_volumes(report)
        + size_of_addresses(report)
        + size_of_rules(report)
        + DAILY_USE
            * report
                .claims
                .iter()
                .flat_map(|claim| &claim.expected)
                .count()
        + MAX_TEXT
            * (report.waiting.len() + report.floating.len() + 2 * report.upgrade.iter().len())
        + (CLOSED_PORT + MAX_ALERT_TEXT) * report.unchecked_tags.len()
        + operations_size(&report.operations)
        + disks_size(&report.disk_faults)
        + runtimes.sum::<usize>()
        + claims.sum::<usize>()
}
