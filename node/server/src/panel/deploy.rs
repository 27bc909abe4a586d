//! Opens deployed Compose files or accepts new ones, and plans and deploys them.

use std::path::Path;

use axum::Form;
use axum::extract::{Query as Parsed, State};
use axum::http::Uri;
use axum::response::IntoResponse;
use dunlin_api::{DeployedProject, ErrorBody, ErrorCode, ItemList, ProjectQuery, op, routes};
use dunlin_core::engine::Engine;
use dunlin_deploy::Kept;
use dunlin_panel::{Application, Deploy, Opened, Unopened, Writes};
use dunlin_services::projects::{self, NOWHERE};
use dunlin_state::model::ProjectFiles;
use serde::Deserialize;

use super::Panel;
use super::reader::{Answer, Reader, html};

/// The name of a file that was entered in the editor.
const FILE: &str = "compose.yaml";

/// Selects an application and one of its Compose files.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Asked {
    namespace: String,
    project: String,
    file: usize,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Typed {
    token: String,
    #[serde(rename = "do")]
    act: String,
    compose: String,
    /// Answers to the questions that the file left open, as a query string.
    answers: String,
    /// One more answer: `parameter=value`.
    choice: String,
    namespace: String,
    project: String,
    file: usize,
    /// Identifies the content that the files had when they were opened.
    basis: String,
}

pub(super) async fn show(
    State(panel): State<Panel>,
    reader: Reader,
    Parsed(asked): Parsed<Asked>,
) -> Answer<impl IntoResponse> {
    let mut screen = Deploy::default();
    if asked.project.is_empty() {
        screen.applications = applications(&reader).await;
    } else {
        let application = Application::new(asked.namespace, asked.project);
        let found = open(&panel, &reader, &application).await;
        let found = found.map_err(|error| reader.trouble(error))?;
        screen.compose = found.text(asked.file);
        screen.opened = Some(found.shown(application, asked.file));
    }
    Ok(html(screen.page(&reader.frame)))
}

/// The applications that the user may change.
async fn applications(reader: &Reader) -> Vec<Application> {
    let secrets = reader.api.get::<ItemList>(op::Secrets::PATH).await;
    let secrets = secrets.map(|list| list.items).unwrap_or_default();
    let names = secrets.iter().map(|secret| &secret.name);
    let names = names.filter(|name| reader.frame.person.may_write_in(name.namespace()));
    let found = names.filter_map(|name| {
        let project = ProjectFiles::project(name)?;
        Some(Application::new(name.namespace(), project))
    });
    found.collect()
}

/// The files that the cluster stores for an application.
#[derive(Default)]
struct Found {
    files: Kept,
    content: String,
    at: u64,
    lack: Option<Unopened>,
}

impl Found {
    fn text(&self, file: usize) -> String {
        let path = self.files.compose.get(file);
        let text = path.and_then(|path| self.files.text(path));
        text.unwrap_or_default().to_owned()
    }

    fn shown(&self, application: Application, chosen: usize) -> Opened {
        let name = |path: &Path| {
            path.file_name()
                .map(|name| name.to_string_lossy().into_owned())
        };
        let names = self.files.compose.iter().filter_map(|path| name(path));
        Opened {
            application,
            files: names.collect(),
            chosen,
            others: self.files.others(),
            basis: self.content.clone(),
            at: self.at,
            lack: self.lack,
        }
    }
}

async fn open(
    panel: &Panel,
    reader: &Reader,
    application: &Application,
) -> Result<Found, ErrorBody> {
    let Application { namespace, project } = application;
    let caller = reader.api.caller();
    caller.may_write(namespace).map_err(|refusal| refusal.0)?;
    let key = ProjectFiles::key(namespace, project);
    let key = key.ok_or_else(|| {
        let text = format!("'{namespace}/{project}' names no application");
        ErrorBody::new(ErrorCode::BadRequest, text)
    })?;
    let context = &panel.context;
    let asked = key.clone();
    let look = move |engine: &Engine| {
        let item = engine.desired().items.secrets.get(&asked)?;
        Some((item.content, item.updated))
    };
    let known = context.engine.ask(look).await;
    let known = known.map_err(|error| dunlin_base::Failure::from(error).0)?;
    let Some((content, at)) = known else {
        let lack = Some(Unopened::Unknown);
        return Ok(Found {
            lack,
            ..Found::default()
        });
    };
    let files = context.vault.value(&key);
    let files = files.and_then(|bytes| Kept::unpack(&bytes));
    Ok(Found {
        lack: match &files {
            None => Some(Unopened::Sealed),
            Some(files) if files.compose.is_empty() => Some(Unopened::TooLarge),
            Some(_) => None,
        },
        files: files.unwrap_or_default(),
        content: content.to_string(),
        at,
    })
}

pub(super) async fn deploy(
    State(panel): State<Panel>,
    reader: Reader,
    Form(typed): Form<Typed>,
) -> Answer<impl IntoResponse> {
    reader.check(&typed.token)?;
    let is_done = typed.act == "deploy" && typed.choice.is_empty();
    // Browsers submit text with CRLF line endings.
    let compose = typed.compose.replace("\r\n", "\n");
    let mut answers = typed.answers;
    if let Some((parameter, value)) = typed.choice.split_once('=') {
        let choice = format!("&{parameter}={}", routes::escape(value));
        answers.push_str(&choice);
    }
    let mut application =
        (!typed.project.is_empty()).then(|| Application::new(typed.namespace, typed.project));
    let mut found = match &application {
        Some(application) => open(&panel, &reader, application).await,
        None => Ok(Found::default()),
    }
    .map_err(|error| reader.trouble(error))?;
    let answer = match found.content == typed.basis {
        true => {
            let files = (
                found.files.clone(),
                written(&found.files, typed.file, &compose),
            );
            send(&panel, &reader, files, &answers, !is_done).await
        }
        false => Err(ErrorBody::new(
            ErrorCode::Conflict,
            "these files were deployed again since you opened them; nothing was changed",
        )
        .with_hint("copy your change, and open the application again")),
    };
    let is_done = is_done && answer.is_ok();
    if let (true, Ok(done)) = (is_done, &answer) {
        // The next edit starts from the files that were just deployed.
        let now = Application::new(done.namespace.clone(), done.project.clone());
        found = open(&panel, &reader, &now).await.unwrap_or(found);
        // This node has just sealed the files and will be able to decrypt them shortly.
        found.lack = None;
        application = Some(now);
    }
    let screen = Deploy {
        is_done,
        compose,
        answers,
        answer: Some(answer),
        opened: application.map(|application| found.shown(application, typed.file)),
        applications: Vec::new(),
    };
    Ok(html(screen.page(&reader.frame)))
}

/// Returns the files with one of them replaced by the user's text.
fn written(files: &Kept, file: usize, text: &str) -> Kept {
    match files.compose.get(file) {
        Some(path) => {
            let mut files = files.clone();
            files.write(&path.clone(), text);
            files
        }
        None => Kept::of_text(&Path::new(NOWHERE).join(FILE), text),
    }
}

async fn send(
    panel: &Panel,
    reader: &Reader,
    files: (Kept, Kept),
    answers: &str,
    dry_run: bool,
) -> Result<DeployedProject, ErrorBody> {
    let bad = |text: String| ErrorBody::new(ErrorCode::BadRequest, text);
    if reader.frame.person.writes == Writes::Nowhere {
        let text = "only operators may deploy";
        return Err(ErrorBody::new(ErrorCode::Forbidden, text));
    }
    let query = format!("/?{}", answers.trim_start_matches('&')).parse::<Uri>();
    let query = query.map_err(|error| bad(error.to_string()))?;
    let asked = Parsed::<ProjectQuery>::try_from_uri(&query);
    let Parsed(asked) = asked.map_err(|error| bad(error.body_text()))?;
    let asked = ProjectQuery { dry_run, ..asked };
    let (context, caller) = (panel.context.clone(), reader.api.caller().clone());
    let deployed = projects::deploy(context, caller, files, &asked).await;
    deployed.map_err(|failure| failure.0)
}
