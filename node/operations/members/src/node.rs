//! Routes for this node: identity, health checks, tickets and leaving the cluster.

use std::path::{Path, PathBuf};

use dunlin_api::{
    ChangeResponse, Check, CheckStatus, Counts, DoctorReport, DocumentStatus, ErrorCode, NodeState,
    NodeStatus, VersionInfo, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::context::NodeInfo;
use dunlin_base::views;
use dunlin_base::{Answer, Call, Failure, host};
use dunlin_core::engine::Engine;
use dunlin_gossip::membership::MemberState;
use dunlin_ingress::http_proxy::HttpProxyView;
use dunlin_runtime::kernel::{OLDEST_LINUX, SystemCall};
use dunlin_runtime::{HIDDEN_ADVICE, RoutingRules, engines_of_users};
use dunlin_state::model::Problem;
use dunlin_state::model::human::Span;
use dunlin_trust::{Credential, Role, SKEW_SECONDS, Seconds, Verified};

use crate::{Members, roles, trust};

/// With fewer free bytes, the state of a large cluster or a few replica logs no longer fit.
const LOW_SPACE: u64 = 64 << 20;
/// With fewer free file descriptors, connections soon use up the rest.
const FEW_FILES: u64 = 512;
const DAY: Seconds = 24 * 3_600;
/// Warn this many seconds before a certificate expires. An operator is likely to look within a month.
const SOON: Seconds = 30 * DAY;

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn version(context: &Members, _call: Call<op::Version>) -> Answer<VersionInfo> {
    Ok(VersionInfo::of_this_host(&context.info.version))
}

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn openapi(
    _context: &Members,
    _call: Call<op::OpenapiDocument>,
) -> Answer<serde_json::Value> {
    serde_json::from_str(dunlin_api::OPENAPI_JSON)
        .map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
}

pub async fn status(context: &Members, _call: Call<op::Node>) -> Answer<NodeStatus> {
    let (node, document, counts) = context
        .engine
        .ask(|engine| (views::this_node(engine), document(engine), counts(engine)))
        .await?;
    let info = &context.info;
    Ok(NodeStatus {
        node,
        cluster: info.cluster.to_string(),
        api: format!("unix://{}", info.api.display()),
        profile: info.profile.clone(),
        data_dir: info.data_dir.display().to_string(),
        pid: std::process::id(),
        uptime_ms: u64::try_from(info.started.elapsed().as_millis()).unwrap_or(u64::MAX),
        rss: host::resident_bytes(),
        dns: info.dns.clone(),
        document,
        counts,
        removed: context.removed.is_cancelled(),
    })
}

fn document(engine: &Engine) -> DocumentStatus {
    let id = engine.document_id();
    DocumentStatus {
        id: format!(
            "{}-{}",
            id.epoch,
            data_encoding::HEXLOWER.encode(&id.root[..6])
        ),
        heads: data_encoding::HEXLOWER.encode(&engine.fingerprint()[..6]),
        changes: engine.change_count() as u64,
    }
}

fn counts(engine: &Engine) -> Counts {
    let states = views::states(engine);
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let me = engine.me().node;
    Counts {
        alive: count(states.values().filter(|s| **s == NodeState::Alive).count()),
        nodes: count(states.len()),
        services: count(engine.desired().services.len()),
        replicas: count(engine.observed().map(|r| r.report.replicas()).sum()),
        replicas_here: count(engine.register(me).map_or(0, |r| r.report.replicas())),
        // The program that judges the trial of an upgrade reads this.
        connections: count(engine.connection_count()),
    }
}

pub async fn leave(context: &Members, call: Call<op::Leave>) -> Answer<ChangeResponse> {
    let vault = context.vault.clone();
    let at_risk = move |engine: &Engine| trust::would_lose(engine, &vault, engine.me().node);
    // A removed node knows only the state from before its removal.
    if !call.query.force
        && !context.removed.is_cancelled()
        && let Some(refusal) = context.engine.ask(at_risk).await?
    {
        return Err(refusal);
    }
    crate::departure::begin(context, &call.caller).await?;
    Ok(ChangeResponse { changed: true })
}

pub async fn doctor(context: &Members, _call: Call<op::Doctor>) -> Answer<DoctorReport> {
    let (node, alone, mut checks) = context
        .engine
        .ask(|engine| {
            (
                views::this_node(engine),
                alone(engine),
                cluster_checks(engine),
            )
        })
        .await?;
    checks.splice(0..0, context.engine.ask(crate::incidents::checks).await?);
    checks.insert(0, joined(&context.info, alone));
    checks.extend(crate::paths::checks(context).await?);
    checks.push(kernel());
    checks.extend(host_checks(context, &node));
    checks.extend(context.engine.ask(crate::clustered::checks).await?);
    checks.extend(dunlin_images::doctor::checks(context).await);
    checks.extend(dunlin_data::backup::doctor::checks(context).await);
    checks.extend(dunlin_data::clutter::checks(context).await);
    checks.extend(
        context
            .runtimes
            .hidden_from_engine()
            .await
            .map(|directory| {
                let found = format!(
                    "the container engine does not see {}, so no container gets a volume",
                    directory.display()
                );
                check(
                    "test mount",
                    CheckStatus::Fail,
                    false,
                    "",
                    &found,
                    HIDDEN_ADVICE,
                )
            }),
    );
    checks.push(routing(&context.runtimes.routing_rules().await));
    let http_proxy = context.monitor.traffic.http_proxy.as_ref();
    checks.extend(http_proxy.and_then(HttpProxyView::check));
    checks.extend(http_proxy.and_then(HttpProxyView::check_certificates));
    checks.extend(context.engine.ask(crate::protection::checks).await?);
    checks.extend(
        dunlin_monitor::host_network::faults(&context.monitor)
            .await
            .as_deref()
            .map(packets),
    );
    Ok(DoctorReport {
        node: node.id,
        name: node.name,
        checks,
    })
}

/// Whether no other member is alive or suspect.
pub fn alone(engine: &Engine) -> bool {
    let heard = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
    match engine.is_leaf() {
        true => engine.uplink().is_none(),
        false => !engine.members().iter().any(|m| heard(m.state)),
    }
}

fn joined(info: &NodeInfo, alone: bool) -> Check {
    let asked: Vec<String> = info.asked.iter().map(ToString::to_string).collect();
    check(
        "cluster",
        CheckStatus::Warn,
        asked.is_empty() || !alone,
        if alone {
            "this node is the only one"
        } else {
            "other members answer"
        },
        &format!("no member answers at {}", asked.join(", ")),
        "start a member there, let UDP pass both ways, or join with a newer ticket",
    )
}

fn cluster_checks(engine: &Engine) -> Vec<Check> {
    let nodes = views::nodes(engine);
    let named = |wanted: NodeState| -> Vec<&str> {
        nodes
            .iter()
            .filter(|n| n.state == wanted)
            .map(|n| n.name.as_str())
            .collect()
    };
    let silent = [named(NodeState::Suspect), named(NodeState::Down)].concat();
    let mut names: Vec<&str> = nodes
        .iter()
        .filter(|n| n.state == NodeState::Alive)
        .map(|n| n.name.as_str())
        .collect();
    names.sort_unstable();
    let twins: Vec<&str> = names
        .windows(2)
        .filter(|w| w[0] == w[1])
        .map(|w| w[0])
        .collect();
    let invalid: Vec<String> = engine
        .invalid()
        .iter()
        .map(|r| format!("{}: {}", r.key, r.reason))
        .collect();
    vec![
        check(
            "nodes answer",
            CheckStatus::Warn,
            silent.is_empty(),
            &format!("{} alive", named(NodeState::Alive).len()),
            &format!("silent: {}", silent.join(", ")),
            "look at those hosts and their links",
        ),
        check(
            "node names differ",
            CheckStatus::Warn,
            twins.is_empty(),
            "all names differ",
            &format!("used twice: {}", twins.join(", ")),
            "restart one of them with another --name; until then name them by id",
        ),
        check(
            "desired state is valid",
            CheckStatus::Warn,
            invalid.is_empty(),
            "this node can read every record",
            &invalid.join("; "),
            "upgrade this node, or write these registers again",
        ),
        roles::admins(&nodes),
        roles::root_key(&nodes),
        clock(
            engine.credentials().iter().map(Credential::verified),
            wall_millis() / 1_000,
        ),
        certificates(
            engine.credentials().iter().map(Credential::verified),
            wall_millis() / 1_000,
        ),
    ]
}

/// Checks the clock: a certificate that starts in the future means that a clock is wrong.
fn clock<'a>(all: impl Iterator<Item = &'a Verified>, now: Seconds) -> Check {
    let begin = all.map(|c| c.not_before).max().unwrap_or(0);
    let behind = begin.saturating_sub(now);
    check(
        "clock",
        CheckStatus::Warn,
        behind <= SKEW_SECONDS,
        "not behind the cluster's certificates",
        &format!("{} behind the certificates of this node", in_words(behind)),
        "set the clock of this host, as with `timedatectl set-ntp true`; if it is right, the \
         clock of the host that admitted this one was ahead",
    )
}

fn in_words(seconds: Seconds) -> String {
    Span::precise(seconds.saturating_mul(1_000)).to_string()
}

/// Checks role certificates for expiry. A node renews its node certificate itself, but not a role that an admin
/// granted.
fn certificates<'a>(all: impl Iterator<Item = &'a Verified>, now: Seconds) -> Check {
    let ends: Vec<String> = all
        .filter(|c| c.role().is_some_and(|role| *role != Role::Node))
        .filter(|c| c.not_after <= now.saturating_add(SOON))
        .map(|c| match c.not_after.checked_sub(now) {
            Some(left) => format!(
                "that of this node as {} ends in {} days",
                c.power,
                left / DAY
            ),
            None => format!("that of this node as {} has ended", c.power),
        })
        .collect();
    check(
        "certificates",
        CheckStatus::Warn,
        ends.is_empty(),
        "none of this node ends soon",
        &ends.join("; "),
        "on an admin's host: `dunlin node update NODE --role ROLE`; an admin needs `dunlin root import FILE`",
    )
}

/// Checks the host's routing rules, on which containers in internal networks and clients of published ports depend.
fn routing(rules: &RoutingRules) -> Check {
    let lost = rules.lost.map(|ago| {
        let ago = in_words(ago.as_secs());
        format!("another program removed rules of Dunlin {ago} ago; they are back")
    });
    let faults: Vec<String> = rules.missing.iter().cloned().chain(lost).collect();
    check(
        "routing rules",
        CheckStatus::Warn,
        faults.is_empty(),
        "those that containers need are there",
        &faults.join("; "),
        "have that program leave them: for systemd-networkd, `ManageForeignRoutingPolicyRules=no` in /etc/systemd/networkd.conf",
    )
}

fn packets(faults: &[Problem]) -> Check {
    let texts = Vec::from_iter(faults.iter().map(|fault| fault.text.as_str()));
    let fixes = Vec::from_iter(
        faults
            .iter()
            .filter_map(|fault| Some(fault.impact.as_ref()?.next.as_str())),
    );
    check(
        "test packets",
        CheckStatus::Fail,
        faults.is_empty(),
        "none from this host's containers was lost",
        &texts.join("; "),
        &fixes.join("; "),
    )
}

fn kernel() -> Check {
    let faults: Vec<String> = SystemCall::ALL
        .into_iter()
        .filter_map(|call| Some(format!("{}: {}", call.require().err()?, call.consequence())))
        .collect();
    check(
        "kernel",
        CheckStatus::Fail,
        faults.is_empty(),
        "has the system calls that Dunlin needs",
        &faults.join("; "),
        &format!("run Linux {OLDEST_LINUX} or newer, without a sandbox that removes these calls"),
    )
}

fn host_checks(context: &Members, node: &dunlin_api::Node) -> Vec<Check> {
    let info = &context.info;
    let limits = context.runtimes.offer().notes;
    vec![
        check(
            "disk",
            CheckStatus::Fail,
            node.disk_ok,
            "accepts writes",
            "it is full, fails or hangs: this node takes no new work",
            &format!(
                "free space on {}, or repair its disk",
                info.data_dir.display()
            ),
        ),
        disk_space(&info.data_dir),
        open_files(host::open_descriptors(), host::most_descriptors()),
        runtimes(&node.runtimes, &engines_of_users()),
        check(
            "runtime limits",
            CheckStatus::Warn,
            limits.is_empty(),
            "CPU and memory limits are enforced",
            &limits.join("; "),
            match host::lacks_memory_controller() {
                true => {
                    "put `cgroup_enable=memory` on the kernel's command line in place of any `cgroup_disable=memory` (on a Raspberry Pi in /boot/firmware/cmdline.txt), and reboot"
                }
                false => {
                    "run the daemon as root, or with `systemd-run --user -p KillMode=process dunlin up`"
                }
            },
        ),
        check(
            "start",
            CheckStatus::Warn,
            info.notes.is_empty(),
            "clean",
            &info.notes.join("; "),
            "see the log of the daemon's start",
        ),
    ]
}

/// Checks for a runtime. The daemon cannot use another user's container engine, but the check names it if there is no
/// other engine.
fn runtimes(offered: &[String], of_users: &[PathBuf]) -> Check {
    let is_missed = !of_users.is_empty() && !offered.iter().any(|name| name == "docker");
    let (otherwise, fix) = match is_missed {
        true => {
            let sockets: Vec<_> = of_users.iter().map(|s| s.display().to_string()).collect();
            (
                format!(
                    "no container engine but that of a user: {}",
                    sockets.join(", ")
                ),
                "run the daemon as that user (`dunlin up`, without root), or start Docker as a service of the host",
            )
        }
        false => (
            "none".to_owned(),
            "start Docker, or offer processes with --runtime process",
        ),
    };
    check(
        "runtimes",
        CheckStatus::Warn,
        !offered.is_empty() && !is_missed,
        &offered.join(", "),
        &otherwise,
        fix,
    )
}

/// Small changes may still fit when large ones no longer do.
fn disk_space(data_dir: &Path) -> Check {
    let free = host::free_bytes(data_dir);
    let free_mib = free.map_or(0, |bytes| bytes >> 20);
    check(
        "disk space",
        CheckStatus::Warn,
        free.is_none_or(|bytes| bytes >= LOW_SPACE),
        &format!("{free_mib} MiB free"),
        &format!("only {free_mib} MiB free for the state and the logs of replicas"),
        &format!("free space on {}", data_dir.display()),
    )
}

/// Each proxied connection uses two file descriptors.
fn open_files(open: usize, most: u64) -> Check {
    let left = most.saturating_sub(open as u64);
    check(
        "open files",
        CheckStatus::Warn,
        left >= FEW_FILES,
        &format!("{open} of {most}"),
        &format!("{open} of {most}: few connections to services are possible"),
        "raise the limit of the daemon: `LimitNOFILE=65536` in its unit, or `ulimit -n 65536` before `dunlin up`",
    )
}

pub(crate) fn check(
    name: &str,
    otherwise: CheckStatus,
    fine: bool,
    when_fine: &str,
    when_not: &str,
    fix: &str,
) -> Check {
    let (status, detail) = if fine {
        (CheckStatus::Ok, when_fine)
    } else {
        (otherwise, when_not)
    };
    Check {
        name: name.to_owned(),
        status,
        detail: detail.to_owned(),
        fix: (!fine).then(|| fix.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_trust::{Founding, SecretKey, issue_role};

    use super::*;

    #[test]
    fn rules_that_another_program_removes_are_named() {
        assert_eq!(routing(&RoutingRules::default()).status, CheckStatus::Ok);
        let rules = RoutingRules {
            missing: vec!["the internal network shop/back is open".to_owned()],
            lost: Some(std::time::Duration::from_secs(600)),
        };
        let check = routing(&rules);
        assert_eq!(check.status, CheckStatus::Warn);
        assert!(check.detail.contains("shop/back") && check.detail.contains("10 min ago"));
    }

    #[test]
    fn reports_by_how_much_a_clock_is_behind() {
        let key = SecretKey::from_seed([1; 32]).public();
        let founding = Founding::new([3; 32], [4; 32], key, 2_000_000_000);
        let admin = founding.admin.verify(&founding.root.public()).unwrap();
        let look = |now| clock([&admin].into_iter(), now);
        assert_eq!(look(2_000_000_000 - SKEW_SECONDS).status, CheckStatus::Ok);
        let late = look(2_000_000_000 - 3 * 3_600);
        assert!(late.detail.starts_with("3 h behind"), "{}", late.detail);
    }

    #[test]
    fn reports_an_engine_that_only_its_user_can_use() {
        let offered = ["process", "docker"].map(str::to_owned);
        let of_user = [PathBuf::from("/run/user/1000/docker.sock")];
        assert_eq!(runtimes(&offered, &of_user).status, CheckStatus::Ok);
        assert_eq!(runtimes(&offered[..1], &[]).status, CheckStatus::Ok);
        let missed = runtimes(&offered[..1], &of_user);
        assert_eq!(missed.status, CheckStatus::Warn);
        assert!(missed.detail.ends_with("/run/user/1000/docker.sock"));
    }

    #[test]
    fn reports_a_low_limit_of_open_files() {
        assert_eq!(open_files(40, 65_536).status, CheckStatus::Ok);
        assert_eq!(open_files(40, 64).status, CheckStatus::Warn);
    }

    #[test]
    fn people_are_warned_a_month_before_a_granted_certificate_ends() {
        let (admin, operator) = [1, 2].map(|n| SecretKey::from_seed([n; 32])).into();
        let founding = Founding::new([3; 32], [4; 32], admin.public(), 0);
        let root = founding.root.public();
        let admin = Credential::new(admin, founding.admin, &root).unwrap();
        let role = "operator:shop".parse().unwrap();
        let chain = issue_role(
            dunlin_trust::ClusterId::of(&root),
            &admin,
            operator.public(),
            role,
            0,
        );
        let granted = chain.verify(&root).unwrap();
        let node = founding.node.verify(&root).unwrap();
        let year = granted.not_after;
        let look = |now| certificates([&granted, &node].into_iter(), now);
        assert_eq!(look(year - SOON - 1).status, CheckStatus::Ok);
        let soon = look(year - 10 * DAY);
        assert_eq!(soon.status, CheckStatus::Warn);
        assert!(
            soon.detail.contains("operator:shop ends in 10 days"),
            "{}",
            soon.detail
        );
        assert!(
            soon.fix
                .is_some_and(|fix| fix.contains("dunlin node update"))
        );
        assert!(look(year + 1).detail.contains("has ended"));
    }
}
