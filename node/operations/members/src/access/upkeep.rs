//! Records certificates as grants, and keeps the last uses across restarts. It sleeps while nothing happens.

use std::collections::BTreeMap;
use std::time::Duration;

use data_encoding::HEXLOWER;
use dunlin_base::Caller;
use dunlin_files::durable::write_durably;
use dunlin_state::desired::{Command, MAX_COMMANDS, TrustCommand};
use tokio_util::sync::CancellationToken;

use super::logins::{self, LoginRequest};
use crate::Members;

const FILE: &str = "last-use.json";
const PAUSE: Duration = Duration::from_secs(1);
/// A crash loses at most this much of a last use. An open panel would otherwise write every second.
const PRECISION_MS: u64 = 600_000;

type Saved = BTreeMap<String, u64>;

pub async fn run(context: &Members, stop: CancellationToken) {
    let directory = &context.authority.directory;
    let bytes = tokio::fs::read(context.info.data_dir.join(FILE)).await;
    let mut saved: Saved = serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default();
    for (id, at) in &saved {
        if let Ok(id) = id.parse() {
            directory.activity().last_use.entry(id).or_insert(*at);
        }
    }
    let due = || async {
        directory.changed.notified().await;
        tokio::time::sleep(PAUSE).await;
        record_certificates(context).await;
    };
    while stop.run_until_cancelled(due()).await.is_some() {
        save(context, &mut saved, PRECISION_MS).await;
    }
    save(context, &mut saved, 0).await;
}

async fn save(context: &Members, saved: &mut Saved, precision: u64) {
    let view = context.access();
    let uses: Saved = {
        let uses = &mut context.authority.directory.activity().last_use;
        uses.retain(|id, _| view.trust.grants.records.contains_key(id));
        uses.iter().map(|(id, at)| (id.to_string(), *at)).collect()
    };
    if uses.iter().all(|(id, at)| {
        saved
            .get(id)
            .is_some_and(|known| known.abs_diff(*at) <= precision)
    }) {
        return;
    }
    let (path, text) = (
        context.info.data_dir.join(FILE),
        serde_json::json!(uses).to_string(),
    );
    *saved = uses;
    if let Ok(Err(error)) =
        tokio::task::spawn_blocking(move || write_durably(&path, text.as_bytes())).await
    {
        tracing::warn!(%error, "cannot save the last uses of logins and tokens");
    }
}

/// Gives each known certificate of a person a grant, by which it is listed and outlives its issuer.
pub(crate) async fn record_certificates(context: &Members) {
    let view = context.access();
    let (grants, mut commands) = (&view.trust.grants, Vec::new());
    for (key, grant) in &grants.certified {
        if !grants.knows(key) && !view.trust.members().contains(key) {
            commands.push(Command::Trust(TrustCommand::Grant {
                id: key.to_string(),
                grant: Box::new(grant.clone()),
            }));
        }
    }
    if !commands.is_empty() && logins::is_admin_node(context).await {
        commands.truncate(MAX_COMMANDS);
        if let Err(error) = context
            .engine
            .propose(&Caller::login(context.name.clone()), commands)
            .await
        {
            tracing::warn!(%error, "cannot record the certificates of users");
        }
    }
    let shown = std::mem::take(&mut context.authority.directory.activity().unrecorded);
    for chain in shown.into_values() {
        let request = LoginRequest::Certificate(HEXLOWER.encode(&chain.encode()));
        if let Err(failure) = request.submit(context).await {
            tracing::debug!("a certificate is not recorded: {}", failure.0.message);
        }
    }
}
