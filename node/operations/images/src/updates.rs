//! Looks up the facts from which [`choose`] decides about a service's update.

use dunlin_api::{ImageContent, ImageLook, ImageQuestion};
use dunlin_base::Context;
use dunlin_core::engine::Engine;
use dunlin_core::images::choice::{Choice, Manifest, NodeArchs, choose};
use dunlin_core::images::tags::{TagError, TagQuery};
use dunlin_state::desired::Service;
use dunlin_state::model::{ImageRef, ServiceKey, TagRange};

/// A tagged image and its present content.
#[derive(Debug)]
pub struct Newest {
    pub image: String,
    pub manifest: Manifest,
}

pub async fn resolve(context: &Context, query: &TagQuery) -> Result<Newest, TagError> {
    let mut image = query.image.clone();
    if let Some(content) = &query.pushed {
        let manifest = Manifest {
            digest: format!("{}{content}", ImageRef::LOCAL),
            ..Manifest::default()
        };
        return Ok(Newest { image, manifest });
    }
    if query.range.is_some()
        && let Some(tag) = versions(context, query).await?.pop()
    {
        image = format!("{}:{tag}", ImageRef::new(&image).name);
    }
    let manifest = context
        .runtimes
        .newest_image(&image, &query.namespace)
        .await?;
    Ok(Newest { image, manifest })
}

/// The newest tag in the query's range or, without one, the successors of its tag.
async fn versions(context: &Context, query: &TagQuery) -> Result<Vec<String>, TagError> {
    let current = ImageRef::new(&query.image).tag.unwrap_or("latest");
    if query.pushed.is_some() || (query.range.is_none() && !TagRange::is_version(current)) {
        return Ok(Vec::new());
    }
    let tags = context
        .runtimes
        .image_tags(&query.image, &query.namespace)
        .await?;
    let tags = tags.iter().map(String::as_str);
    let newer = match &query.range {
        Some(range) => Vec::from_iter(TagRange::new(range)?.newest(Some(current), tags)),
        None => TagRange::successors(current, tags),
    };
    Ok(newer
        .into_iter()
        .filter(|tag| *tag != current)
        .map(str::to_owned)
        .collect())
}

pub async fn decide(
    context: &Context,
    key: &ServiceKey,
    service: &Service,
    newest: &Newest,
) -> Result<Choice, String> {
    let runs = ImageRef::new(&service.spec.image).digest;
    let mut compared = Vec::from_iter(runs.into_iter().chain(service.rejected_images().next()));
    if compared.contains(&newest.manifest.digest.as_str()) || newest.manifest.archs.is_empty() {
        compared.clear();
    }
    compared.retain(|digest| !digest.starts_with(ImageRef::LOCAL));
    let mut known = Vec::new();
    for digest in compared {
        let image = ImageRef::pinned(&service.spec.image, digest);
        known.extend(context.runtimes.newest_image(&image, key.namespace()).await);
    }
    let key = key.clone();
    let nodes = context
        .engine
        .ask(move |engine| NodeArchs::of(engine, &key));
    let nodes = nodes.await.map_err(|error| error.to_string())?;
    Ok(choose(
        service,
        (&newest.image, &newest.manifest),
        &known,
        &nodes,
    ))
}

/// Answers a question about the updates of a service whose image comes from a registry.
pub(crate) async fn describe(
    context: &Context,
    namespace: &str,
    question: &ImageQuestion,
) -> Option<ImageContent> {
    if question.look == ImageLook::Node {
        return None;
    }
    let key = ServiceKey::new(namespace, question.updates_of.as_ref()?).ok()?;
    let find = |engine: &Engine, key: &ServiceKey| {
        let service = engine.desired().services.get(key)?;
        Some((service.clone(), TagQuery::of(engine, key, &service.spec)?))
    };
    let (service, query) = context.about(key.clone(), find).await.ok()?;
    if query.pushed.is_some() || ImageRef::new(&service.spec.image).local_id().is_some() {
        return None;
    }
    let mut answer = ImageContent {
        image: question.image.clone(),
        ..ImageContent::default()
    };
    let filled = async {
        let image = query.image.clone();
        let manifest = context.runtimes.newest_image(&image, namespace);
        let (manifest, versions) = tokio::join!(manifest, versions(context, &query));
        let newest = Newest {
            manifest: manifest?,
            image,
        };
        answer.digest = Some(newest.manifest.digest.clone());
        match decide(context, &key, &service, &newest).await? {
            Choice::Current => {
                answer.digest = ImageRef::new(&service.spec.image).digest.map(str::to_owned)
            }
            Choice::Skip(reason) => answer.skipped = Some(reason),
            Choice::Update(_) => {}
        }
        answer.versions = versions?;
        Ok::<_, TagError>(())
    };
    let reason = filled.await.err().map(|error| error.reason);
    Some(ImageContent { reason, ..answer })
}
