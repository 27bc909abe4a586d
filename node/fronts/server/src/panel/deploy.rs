//! The editor of a project. The form carries the whole draft, so no node keeps one.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    ErrorBody, FileKind, ProjectEdit, ProjectKey, Right, StoredFile, VersionQuery, op,
};
use dunlin_compose::edit;
use dunlin_panel::{ChangedFile, Deploy, Fields, Plan, project_path};
use dunlin_state::model::is_host;
use serde_json::json;

use super::reader::{Answer, Posted, Reader, back, bad, html, number};

const EDITED: &str =
    "The files have changed since the last plan, so nothing was deployed. This is their plan.";
const OVERTAKEN: &str = "The project was deployed or rolled back since you opened it, so nothing was deployed. This plan shows what your files would take back.";

pub(super) async fn show(
    reader: Reader,
    Query(mut asked): Query<BTreeMap<String, String>>,
) -> Answer<Response> {
    // A link must not be able to fill the files in.
    asked.retain(|name, _| ["namespace", "project", "version", "open"].contains(&name.as_str()));
    let screen = open(&reader, Fields(asked)).await?;
    Ok(page(&reader, screen).await)
}

/// Adds the stored files that the form does not have.
async fn open(reader: &Reader, fields: Fields) -> Answer<Deploy> {
    reader.needs(Right::Write, "")?;
    let mut screen = Deploy {
        fields,
        ..Deploy::default()
    };
    let fields = &mut screen.fields;
    if let Some(name) = fields.given("project") {
        let project: ProjectKey = reader.target(&(fields.get("namespace").to_owned(), name))?;
        let history = reader.or_trouble(reader.api.ask::<op::ProjectVersions>(&project).await)?;
        screen.warning = fields
            .0
            .get("basis")
            .filter(|basis| **basis != history.basis)
            .map(|_| OVERTAKEN);
        let query = VersionQuery {
            version: fields
                .get("version")
                .parse()
                .ok()
                .filter(|_| screen.warning.is_none()),
        };
        screen.stored = reader.or_trouble(
            reader
                .api
                .query::<op::ProjectSource>(&project, &query)
                .await,
        )?;
        screen.project = Some(project);
    }
    for (at, file) in screen.stored.files.iter().enumerate() {
        let name = if at == 0 {
            "compose".to_owned()
        } else {
            format!("file:{}", file.name)
        };
        fields.0.entry(name).or_insert_with(|| as_typed(&file.text));
    }
    if !screen
        .stored
        .files
        .iter()
        .any(|file| file.kind == FileKind::Variables && file.name != StoredFile::SHELL)
    {
        fields
            .0
            .entry(format!("file:{}", ProjectEdit::VARIABLES))
            .or_default();
    }
    Ok(screen)
}

/// A text as it comes back from a browser in which it was not touched.
fn as_typed(text: &str) -> String {
    text.replace("\r\n", "\n")
        .replace('\r', "\n")
        .replace('\0', "\u{fffd}")
}

async fn page(reader: &Reader, mut screen: Deploy) -> Response {
    let (targets, from_git) = tokio::join!(
        reader.api.ask::<op::BackupTargets>(&()),
        reader.api.ask::<op::Repositories>(&())
    );
    screen.backup_targets = targets
        .into_iter()
        .flat_map(|list| list.targets)
        .filter(|target| !target.is_automatic)
        .map(|target| target.name)
        .collect();
    screen.is_from_git = from_git
        .unwrap_or_default()
        .repositories
        .iter()
        .any(|one| Some(&one.project) == screen.project.as_ref());
    [screen.services, screen.volumes] =
        ["services", "volumes"].map(|section| edit::keys(screen.fields.raw("compose"), section));
    html(screen.page(&reader.frame)).into_response()
}

pub(super) async fn deploy(Posted(reader, fields): Posted) -> Answer<Response> {
    let mut screen = open(&reader, fields).await?;
    let choice = screen.fields.take("choice");
    match choice.split_once('=') {
        Some((ProjectEdit::ADD_FILE, name)) => {
            screen.fields.0.entry(format!("file:{name}")).or_default();
            return Ok(page(&reader, screen).await);
        }
        Some(("project_name", name)) => screen.fields.set("name", name),
        Some(("namespace", name)) => screen.fields.set("space", name),
        Some(("secrets", verb)) => screen.fields.set("secrets", verb),
        Some(("accept", risks)) => screen.fields.set(format!("accept:{risks}"), "on"),
        Some(("yes", _)) => screen.fields.set("yes", "on"),
        _ => {}
    }
    match send(&reader, &mut screen).await {
        Ok(Plan { project: done, .. }) if done.plan.is_none() => {
            return Ok(back(&project_path(&ProjectKey {
                namespace: done.namespace,
                name: done.project,
            }))
            .into_response());
        }
        answer => screen.answer = Some(answer),
    }
    Ok(page(&reader, screen).await)
}

async fn send(reader: &Reader, screen: &mut Deploy) -> Result<Plan, ErrorBody> {
    add_file(screen)?;
    name_host(&mut screen.fields)?;
    schedule_backups(&mut screen.fields)?;
    let (mut edit, fields) = (edit_of(screen), &screen.fields);
    if !fields.has("compose") {
        return Err(bad("the Compose file is empty: paste one"));
    }
    let id = blake3::hash(json!(edit).to_string().as_bytes()).to_string();
    if fields.get("do") == "deploy" && fields.get("planned") != id {
        screen.warning.get_or_insert(EDITED);
    }
    edit.dry_run = fields.get("do") != "deploy" || screen.warning.is_some();
    (edit.yes, edit.remove_orphans) = (
        fields.has("yes"),
        edit.dry_run || !fields.has("keep_orphans"),
    );
    edit.accept = Vec::from_iter(
        fields
            .0
            .keys()
            .filter_map(|name| name.strip_prefix("accept:")),
    )
    .join(",");
    let project = reader.api.submit::<op::EditProject>(&(), &edit).await?;
    let files = match screen.project.as_ref().filter(|_| edit.dry_run) {
        None => Vec::new(),
        Some(_) if screen.stored.version == screen.stored.history.current => {
            changes(screen, &edit, &screen.stored.files)
        }
        Some(key) => {
            let running = reader.api.ask::<op::ProjectSource>(key).await?;
            changes(screen, &edit, &running.files)
        }
    };
    Ok(Plan { project, files, id })
}

fn texts(screen: &Deploy) -> impl Iterator<Item = (&str, &str)> {
    [(screen.main_file(), screen.fields.raw("compose"))]
        .into_iter()
        .chain(screen.fields.below("file:"))
}

fn edit_of(screen: &Deploy) -> ProjectEdit {
    let (fields, project) = (&screen.fields, screen.project.as_ref());
    // The field of a secret is empty, like its stored text, until the user replaces it.
    let changed = texts(screen).filter(|(name, text)| match screen.stored_file(name) {
        Some(stored) => as_typed(&stored.text) != *text,
        None => {
            !text.is_empty()
                || *name != ProjectEdit::VARIABLES
                || fields.raw("compose").contains(name)
        }
    });
    let secrets = fields
        .below("secret:")
        .filter(|(_, value)| !value.is_empty());
    let set = |(name, text): (&str, &str)| (name.to_owned(), Some(text.to_owned()));
    let unset = |(name, _): (&str, &str)| (name.to_owned(), None);
    ProjectEdit {
        project: project.map(|key| key.name.clone()).or(fields.given("name")),
        namespace: project
            .map(|key| key.namespace.clone())
            .or(fields.given("space")),
        basis: screen.stored.history.basis.clone(),
        version: Some(screen.stored.version),
        files: changed
            .map(set)
            .chain(fields.below("remove:").map(unset))
            .collect(),
        secret_variables: secrets
            .map(set)
            .chain(fields.below("forget:").map(unset))
            .collect(),
        secrets: serde_json::from_value(json!(fields.get("secrets"))).ok(),
        ..ProjectEdit::default()
    }
}

/// Compares the draft with the files that run.
fn changes(screen: &Deploy, edit: &ProjectEdit, running: &[StoredFile]) -> Vec<ChangedFile> {
    let files = texts(screen).filter_map(|(name, text)| {
        let before = running.iter().find(|file| file.name == name);
        let old = as_typed(before.map_or("", |file| &file.text));
        let new = if edit.files.get(name) == Some(&None) {
            ""
        } else {
            text
        };
        let is_secret = before.is_some_and(|file| file.kind == FileKind::Secret);
        (old != new).then(|| ChangedFile {
            name: name.to_owned(),
            texts: (!is_secret).then(|| (old, new.to_owned())),
        })
    });
    files
        .chain(edit.secret_variables.keys().map(|name| ChangedFile {
            name: name.clone(),
            texts: None,
        }))
        .collect()
}

fn add_file(screen: &mut Deploy) -> Result<(), ErrorBody> {
    let name = screen
        .fields
        .get("new_name")
        .trim_start_matches("./")
        .to_owned();
    if name.is_empty() {
        return if screen.fields.has("new_text") {
            Err(bad("the new file needs a path"))
        } else {
            Ok(())
        };
    }
    if name.len() > 1_024 || name.ends_with(['/', '.']) || name.contains(char::is_control) {
        return Err(bad(format!("'{name:.80}' is not the path of a file")));
    }
    if texts(screen).any(|(known, text)| known == name && !text.is_empty()) {
        return Err(bad(format!("the project has a file {name} already")));
    }
    let fields = &mut screen.fields;
    let (text, _name) = (fields.take("new_text"), fields.take("new_name"));
    fields.set(format!("file:{name}"), text);
    Ok(())
}

/// Writes a key into the Compose file, where the plan shows it like any other change.
fn write(fields: &mut Fields, path: &[&str], value: &str) -> Result<(), ErrorBody> {
    let by_hand = || {
        bad(format!(
            "the Compose file has an error or an alias at this place; set `{}: {value}` in it yourself",
            path.join(".")
        ))
    };
    let text = edit::set(fields.raw("compose"), path, value).ok_or_else(by_hand)?;
    fields.set("compose", text);
    Ok(())
}

fn name_host(fields: &mut Fields) -> Result<(), ErrorBody> {
    let Some(host) = fields.given("host").map(|host| host.to_lowercase()) else {
        return Ok(());
    };
    if !is_host(&host) {
        return Err(bad(format!(
            "'{host:.80}' is not a host name such as blog.example.org"
        )));
    }
    let value = match number(fields, "host_port", "the port", u16::MAX.into())? {
        Some(port) => format!("{{host: {}, port: {port}}}", json!(host)),
        None => json!(host).to_string(),
    };
    let service = fields.get("host_service").to_owned();
    write(fields, &["services", &service, "x-dunlin", "http"], &value)?;
    fields.0.retain(|name, _| !name.starts_with("host"));
    Ok(())
}

fn schedule_backups(fields: &mut Fields) -> Result<(), ErrorBody> {
    /// Each costs three passes over the file.
    const MOST_VOLUMES: usize = 50;
    let Some(chosen) = fields.given("backup_volume") else {
        return Ok(());
    };
    let keep = number(
        fields,
        "backup_keep",
        "the number of backups to keep",
        1_000,
    )?
    .unwrap_or(14);
    let [schedule, target] =
        ["backup_schedule", "backup_target"].map(|name| json!(fields.get(name)).to_string());
    let mut volumes = edit::keys(fields.raw("compose"), "volumes");
    volumes.retain(|volume| chosen == "*" || chosen == *volume);
    if !(1..=MOST_VOLUMES).contains(&volumes.len()) {
        return Err(bad(
            "choose one of the Compose file's volumes for the backups",
        ));
    }
    for volume in &volumes {
        // One by one, so that the backup's other settings stay.
        for (key, value) in [
            (&["keep", "last"][..], &keep.to_string()),
            (&["to"], &target),
            (&["schedule"], &schedule),
        ] {
            write(
                fields,
                &[&["volumes", volume, "x-dunlin", "backup"][..], key].concat(),
                value,
            )?;
        }
    }
    fields.0.retain(|name, _| !name.starts_with("backup_"));
    Ok(())
}
