//! Form handlers. Each calls the API on behalf of the user who submitted the form.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Form;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use dunlin_api::{
    AdmitRequest, AdmittedHosts, AvailabilityRequest, ChangeResponse, DeployReport, ErrorBody,
    ErrorCode, ImageList, ImageLook, ImageQuestion, ImagesRequest, RolloutRequest, RolloutStep,
    ScaleRequest, ServiceChange, ServiceList, SilenceRequest, UpdateRequest, op, routes,
};
use dunlin_base::clock::wall_millis;
use dunlin_panel::{Fields, Found};
use dunlin_state::model::{Availability, ImageRef, ItemKey, ServiceKey};
use serde::Deserialize;
use serde_json::json;

use super::Panel;
use super::ask::{Api, lock};
use super::pages::{ServicePath, key};
use super::reader::{Answer, Reader, back};

const SILENCE: Duration = Duration::from_secs(2 * 3_600);

/// Maximum images in one API request.
const MAX_QUESTIONS: usize = 500;

/// The fields of all forms. Each form has some of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Pressed {
    token: String,
    #[serde(rename = "do")]
    act: String,
    replicas: Option<u32>,
    revision: String,
    basis: String,
    accept: String,
    keep_passwords: String,
    node: String,

    receiver: String,
}

type Done = Result<(), ErrorBody>;

pub(super) fn unknown(act: &str) -> ErrorBody {
    let shown: String = act.chars().take(40).collect();
    ErrorBody::new(
        ErrorCode::BadRequest,
        format!("there is no action '{shown}'"),
    )
}

fn malformed(what: &str) -> ErrorBody {
    ErrorBody::new(ErrorCode::BadRequest, format!("the form names no {what}"))
}

pub(super) async fn service(
    reader: Reader,
    path: ServicePath,
    Form(form): Form<Pressed>,
) -> Answer<Response> {
    reader.check(&form.token)?;
    let key = key(&reader, path)?;
    if matches!(form.act.as_str(), "rollback" | "back") {
        let fields = [
            ("do", form.act),
            ("revision", form.revision),
            ("basis", form.basis),
            ("accept", form.accept),
            ("keep_passwords", form.keep_passwords),
        ];
        let fields = Fields(fields.map(|(name, value)| (name.to_owned(), value)).into());
        return super::rollback::service(&reader, &key, &fields).await;
    }
    let done = change(&reader.api, &key, &form).await;
    done.map_err(|error| reader.trouble(error))?;
    Ok(back(&format!("/services/{}/{}", key.namespace(), key.name())).into_response())
}

async fn change(api: &Api, key: &ServiceKey, form: &Pressed) -> Done {
    let path = |template| routes::fill(template, key);
    let steer = async |step| {
        let request = RolloutRequest {
            to: String::new(),
            step,
            accept: String::new(),
            aborts: false,
        };
        let steered: Result<ChangeResponse, _> = api.post(&path(op::Rollout::PATH), &request).await;
        steered.map(drop)
    };
    match form.act.as_str() {
        "scale" => {
            let replicas = form
                .replicas
                .ok_or_else(|| malformed("number of replicas"))?;
            let request = ScaleRequest {
                replicas,
                share_data: false,
            };
            let scaled: ChangeResponse = api.post(&path(op::Scale::PATH), &request).await?;
            let _same = scaled.changed;
            Ok(())
        }
        "stop" => api
            .post::<_, ChangeResponse>(&path(op::Stop::PATH), &json!({}))
            .await
            .map(drop),
        "start" => api
            .post::<_, ChangeResponse>(&path(op::Start::PATH), &json!({}))
            .await
            .map(drop),
        "pause" => steer(RolloutStep::Pause).await,
        "resume" => steer(RolloutStep::Resume).await,
        "restart" => update(api, key, ServiceChange::Restart { pull: false }).await,
        "update" => update(api, key, ServiceChange::NewestImage).await,
        other => Err(unknown(other)),
    }
}

async fn update(api: &Api, key: &ServiceKey, change: ServiceChange) -> Done {
    let request = UpdateRequest {
        services: vec![key.clone()],
        change,
        share_data: false,
        accept: String::new(),
    };
    let updated: Result<DeployReport, _> = api.post(op::Update::PATH, &request).await;
    updated.map(drop)
}

fn question(service: &ServiceKey, tag: &str, known: Option<String>) -> ImageQuestion {
    ImageQuestion {
        image: tag.to_owned(),
        look: ImageLook::for_updates(known.as_deref()),
        known,
        updates_of: Some(service.name().to_owned()),
    }
}

async fn ask(
    api: &Api,
    namespace: &str,
    images: Vec<ImageQuestion>,
) -> Result<ImageList, ErrorBody> {
    let path = routes::fill(op::Images::PATH, namespace);
    api.post(&path, &ImagesRequest { images }).await
}

/// Resolves the tags of all services at their registries.
pub(super) async fn updates(
    State(panel): State<Panel>,
    reader: Reader,
    Form(form): Form<Pressed>,
) -> Answer<Response> {
    reader.check(&form.token)?;
    let found = look(&reader.api)
        .await
        .map_err(|error| reader.trouble(error))?;
    *lock(&panel.kept.found) = Some(found);
    Ok(back("/updates").into_response())
}

async fn look(api: &Api) -> Result<Found, ErrorBody> {
    let list: ServiceList = api.get(op::Services::PATH).await?;
    let mut namespaces: BTreeMap<&str, BTreeMap<&str, ImageQuestion>> = BTreeMap::new();
    // Skip services without a known digest, which cannot be compared, and images without a tag, which cannot change.
    let tagged = list
        .services
        .iter()
        .filter(|service| service.digest.is_some() && ImageRef::new(&service.image).tag.is_some());
    for service in tagged {
        let questions = namespaces.entry(service.service.namespace()).or_default();
        questions.insert(
            &service.image,
            question(&service.service, &service.image, service.digest.clone()),
        );
    }
    let mut found = Found {
        at: wall_millis(),
        ..Found::default()
    };
    for (namespace, questions) in namespaces {
        let questions: Vec<ImageQuestion> = questions.into_values().take(MAX_QUESTIONS).collect();
        // A user without write access to a namespace may not use its registry credentials.
        let Ok(list) = ask(api, namespace, questions).await else {
            continue;
        };
        let each = list.images.into_iter();
        found
            .images
            .extend(each.map(|image| ((namespace.to_owned(), image.image.clone()), image)));
    }
    Ok(found)
}

pub(super) async fn node(reader: Reader, Form(form): Form<Pressed>) -> Answer<Response> {
    reader.check(&form.token)?;
    let availability = match form.act.as_str() {
        "admit" => {
            let request = AdmitRequest {
                hosts: vec![form.node],
                ..AdmitRequest::default()
            };
            let admitted: Result<AdmittedHosts, _> =
                reader.api.post(op::Admit::PATH, &request).await;
            admitted.map_err(|error| reader.trouble(error))?;
            return Ok(back("/nodes").into_response());
        }
        "remove" => {
            reader.or_trouble(reader.api.ask::<op::RemoveNode>(&form.node).await)?;
            return Ok(back("/nodes").into_response());
        }
        "drain" => Availability::Drained,
        "activate" => Availability::Active,
        other => return Err(reader.trouble(unknown(other))),
    };
    let path = routes::fill(op::Availability::PATH, &form.node);
    let set: Result<ChangeResponse, _> = reader
        .api
        .post(&path, &AvailabilityRequest { availability })
        .await;
    set.map_err(|error| reader.trouble(error))?;
    Ok(back("/nodes").into_response())
}

pub(super) async fn receiver(reader: Reader, Form(form): Form<Pressed>) -> Answer<Response> {
    reader.check(&form.token)?;
    let done = notify(&reader.api, &form).await;
    done.map_err(|error| reader.trouble(error))?;
    Ok(back("/events").into_response())
}

async fn notify(api: &Api, form: &Pressed) -> Done {
    let secret: ItemKey = form
        .receiver
        .parse()
        .map_err(|_malformed| malformed("receiver"))?;
    let silence = |time: Duration| SilenceRequest {
        for_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
    };
    let path = |template| routes::fill(template, &routes::receiver(&secret));
    let done: Result<ChangeResponse, _> = match form.act.as_str() {
        "test" => api.post(&path(op::TestAlert::PATH), &json!({})).await,
        "silence" => {
            api.post(&path(op::SilenceAlert::PATH), &silence(SILENCE))
                .await
        }
        "unsilence" => {
            api.post(&path(op::SilenceAlert::PATH), &silence(Duration::ZERO))
                .await
        }
        other => return Err(unknown(other)),
    };
    done.map(drop)
}
