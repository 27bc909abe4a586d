//! Reads and writes the configs and secrets of a repository. The operations have checked the right to its namespace.

use std::collections::BTreeMap;
use std::io::{BufReader, Read as _};

use dunlin_api::ErrorCode;
use dunlin_base::{Answer, Caller, Failure};
use dunlin_core::git;
use dunlin_state::desired::Command;
use dunlin_state::model::{
    ContentId, GitRecord, GitSource, GitState, ItemKey, ItemKind, MAX_ITEM_BYTES, ProjectKey,
};
use flate2::Compression;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use serde::{Deserialize, Serialize};

use super::{refused, unknown};
use crate::Services;
use crate::items::{config, opened, sealed};

pub(super) const MAX_VARIABLES: usize = 16 << 10;

/// The bytes that are kept of one log, at its end.
pub(super) const MAX_LOG: usize = 128 << 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Secrets {
    pub(super) token: String,
    pub(super) key: String,
    pub(super) variables: BTreeMap<String, String>,
    /// In base64, by path.
    pub(super) files: BTreeMap<String, String>,
    pub(super) preview_variables: BTreeMap<String, String>,
}

/// By the number of the run.
type Logs = BTreeMap<u64, String>;

pub(super) async fn read(
    context: &Services,
    project: &ProjectKey,
) -> Answer<(GitSource, GitState)> {
    let asked = project.clone();
    let found = context.engine.ask(move |engine| {
        Some((
            git::source(engine.desired(), &asked)?,
            git::state(engine.desired(), &asked),
        ))
    });
    found.await?.ok_or_else(|| unknown(project))
}

pub(super) async fn secrets(context: &Services, project: &ProjectKey) -> Answer<Secrets> {
    let value = opened(context, &GitRecord::Source.key(project))
        .await?
        .and_then(|secret| secret.value);
    if value.is_none()
        && !context
            .authority
            .directory
            .view()
            .trust
            .role_of(context.node)
            .may_write_in(GitRecord::Source.key(project).namespace())
    {
        return Err(context.engine.not_allowed("config".to_owned()).await.into());
    }
    let text = format!(
        "{} cannot decrypt the credentials of the repository; if no node can, remove it and add it again",
        context.name
    );
    value
        .and_then(|value| serde_json::from_slice(&value).ok())
        .ok_or_else(|| refused(text))
}

pub(super) async fn logs(context: &Services, project: &ProjectKey) -> Answer<Logs> {
    let packed = opened(context, &GitRecord::State.key(project))
        .await?
        .and_then(|secret| secret.value)
        .unwrap_or_default();
    Ok(
        serde_json::from_reader(BufReader::new(ZlibDecoder::new(&packed[..]).take(4 << 20)))
            .unwrap_or_default(),
    )
}

/// Drops older logs, and then the beginning of the newest, until they fit into a secret.
fn pack(mut logs: Logs) -> Answer<Vec<u8>> {
    loop {
        let mut packed = Vec::new();
        ZlibEncoder::new(&json(&logs)?[..], Compression::default())
            .read_to_end(&mut packed)
            .map_err(refused)?;
        if packed.len() <= MAX_ITEM_BYTES {
            return Ok(packed);
        }
        if let Some((run, text)) = logs.pop_first().filter(|_| logs.is_empty()) {
            logs.insert(run, end_of(&text, text.len() / 2));
        }
    }
}

fn end_of(text: &str, bytes: usize) -> String {
    match text.len().saturating_sub(bytes) {
        0 => text.to_owned(),
        cut => format!("…{}", &text[text.floor_char_boundary(cut)..]),
    }
}

fn json(value: &impl Serialize) -> Answer<Vec<u8>> {
    serde_json::to_vec(value).map_err(refused)
}

async fn secret(context: &Services, item: ItemKey, value: Vec<u8>) -> Answer<Command> {
    let new = sealed(context, &item, &value).await?;
    Ok(Command::PutItem {
        kind: ItemKind::Secret,
        item,
        new,
    })
}

async fn write(context: &Services, author: String, commands: Vec<Command>) -> Answer<()> {
    context
        .engine
        .propose(&Caller::git_records(author), commands)
        .await?;
    Ok(())
}

pub(super) async fn write_source(
    context: &Services,
    caller: &Caller,
    source: &GitSource,
    secrets: Option<&Secrets>,
) -> Answer<()> {
    let key = GitRecord::Source.key(&source.project);
    let mut commands = vec![config(key.clone(), json(source)?)];
    if let Some(secrets) = secrets {
        if json(secrets)?.len() > MAX_ITEM_BYTES {
            return Err(refused(
                "the variables, sealed files and credentials of a repository have at most 24 KiB together",
            ));
        }
        commands.push(secret(context, key, json(secrets)?).await?);
    }
    write(context, caller.author(), commands).await
}

/// Replaces the state `before`, unless another node has. Returns the id of the new content.
pub(super) async fn write_state(
    context: &Services,
    project: &ProjectKey,
    [before, state]: [&GitState; 2],
    log: Option<(u64, &str)>,
) -> Answer<ContentId> {
    let (key, value) = (GitRecord::State.key(project), json(state)?);
    let content = ContentId::of(&value);
    let mut commands = vec![config(key.clone(), value)];
    if let Some((run, text)) = log {
        let mut logs = logs(context, project).await?;
        logs.insert(run, end_of(text, MAX_LOG));
        logs.retain(|number, _| state.runs.iter().any(|run| run.number == *number));
        let packed = tokio::task::spawn_blocking(|| pack(logs))
            .await
            .map_err(refused)??;
        commands.push(secret(context, key, packed).await?);
    }
    super::majority::confirm(context, project).await?;
    if read(context, project).await?.1 != *before {
        return Err(Failure::new(
            ErrorCode::Conflict,
            "another node has fetched the repository",
        ));
    }
    write(context, format!("git on {}", context.name), commands).await?;
    Ok(content)
}

pub(super) async fn write_webhook(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
    value: &str,
) -> Answer<()> {
    let command = secret(context, GitRecord::Webhook.key(project), value.into()).await?;
    write(context, caller.author(), vec![command]).await
}

pub(super) async fn remove(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
) -> Answer<()> {
    let items = context
        .engine
        .ask(|engine| engine.desired().items.clone())
        .await?;
    let all = [GitRecord::Source, GitRecord::State, GitRecord::Webhook]
        .into_iter()
        .flat_map(|record| ItemKind::ALL.map(|kind| (kind, record.key(project))));
    let present = all.filter(|(kind, item)| items.of(*kind).contains_key(item));
    let commands = present
        .map(|(kind, item)| Command::RemoveItem { kind, item })
        .collect();
    write(context, caller.author(), commands).await
}
