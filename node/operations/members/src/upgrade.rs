//! Upgrades of all daemons. An admin's node signs the digests of the files, and the nodes fetch them from each other.
//!
//! A node runs the new program on trial and installs it only afterwards. So whenever the power fails, the installed
//! program is one that has run on this host.

mod files;
mod frames;
mod installation;
pub mod probation;
mod record;
mod task;

use std::collections::BTreeSet;
use std::path::PathBuf;

use dunlin_api::{
    ChangeResponse, ErrorCode, NodeUpgrade, Upgrade, UpgradePhase, UpgradeStatus, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::previous_release::is_too_old;
pub use files::{serve, upload};
pub use installation::install;
pub use record::{Record, candidate};
pub(crate) use task::run;

use crate::Members;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// With the path of the program that this daemon was started as.
    Accept(PathBuf),
    Decline,
    /// This daemon is the new program, and the previous one watches it.
    OnTrial,
}

pub async fn start(context: &Members, call: Call<op::StartUpgrade>) -> Answer<UpgradeStatus> {
    let mut upgrade = call.body;
    let refuse = |text: String| Err(Failure::new(ErrorCode::Invalid, text));
    if !(1..=Upgrade::MAX_FILES).contains(&upgrade.files.len())
        || upgrade.monitor_ms > Upgrade::MAX_MONITOR_MS
    {
        return refuse(format!(
            "an upgrade has 1 to {} files, and --monitor is at most 1h",
            Upgrade::MAX_FILES
        ));
    }
    let mut kinds = BTreeSet::new();
    for file in &upgrade.files {
        if file.arch.len() > 32 || !kinds.insert((&file.arch, file.package)) {
            return refuse(format!(
                "give at most one program and one package for {:.32}",
                file.arch
            ));
        }
        if !files::has(context, file) {
            return refuse(format!(
                "this node does not have the file {:.64}: upload it first",
                file.digest
            ));
        }
    }
    upgrade.id = wall_millis();
    context.change(&call.caller, command(Some(upgrade))).await?;
    Ok(context.engine.ask(progress).await?)
}

pub async fn cancel(context: &Members, call: Call<op::CancelUpgrade>) -> Answer<ChangeResponse> {
    if context.access().trust.settings.upgrade().is_none() {
        return Ok(ChangeResponse { changed: false });
    }
    context.change(&call.caller, command(None)).await
}

fn command(upgrade: Option<Upgrade>) -> Command {
    Command::Trust(TrustCommand::Set(Setting::Upgrade(upgrade)))
}

pub async fn status(context: &Members, _call: Call<op::UpgradeProgress>) -> Answer<UpgradeStatus> {
    Ok(context.engine.ask(progress).await?)
}

fn progress(engine: &Engine) -> UpgradeStatus {
    let Some(upgrade) = engine.desired().trust.settings.upgrade() else {
        return UpgradeStatus::default();
    };
    let members = engine
        .observed()
        .filter(|register| engine.health(register.node) != NodeHealth::Left);
    let nodes = members.map(|register| {
        let (phase, reason) = match &register.report.upgrade {
            Some(report) if report.id == upgrade.id => (report.phase, report.reason.clone()),
            Some(_) => (UpgradePhase::Fetching, String::new()),
            None => (UpgradePhase::Unknown, String::new()),
        };
        NodeUpgrade {
            id: register.node.to_string(),
            name: register.report.name.clone(),
            // A node that is kept out is only suspect at first.
            away: engine.health(register.node) == NodeHealth::Gone
                || is_too_old(&register.report.dunlin_version),
            version: register.report.dunlin_version.clone(),
            phase,
            reason,
        }
    });
    let away = engine.remembered().map(|(node, entry)| NodeUpgrade {
        id: node.to_string(),
        name: entry.host.name.clone(),
        away: true,
        version: entry.host.dunlin_version.clone(),
        phase: UpgradePhase::Unknown,
        reason: String::new(),
    });
    let mut nodes: Vec<_> = nodes.chain(away).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    UpgradeStatus {
        upgrade: Some(upgrade.clone()),
        nodes,
    }
}
