//! Image and registry routes, used by deploys.

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::{Extension, Json};
use dunlin_api::{
    ErrorCode, ImageContent, ImageList, ImageLook, ImageQuestion, ImagesRequest, LayersFound,
    LayersRequest, LoginCheck, LoginVerdict, NodeState, PruneImages, StoredImage, StoredImageList,
    StoredImages,
};
use dunlin_core::engine::Engine;
use dunlin_state::model::{ImageRef, RegistryLogin};
use futures::StreamExt as _;
use futures::stream;

use super::body::Body;
use super::events::nodes;
use super::exec::{Input, converse};
use super::failure::{Answer, Failure};
use super::{Caller, Context};
use crate::streams::{
    Destination, Opening, StoredAct, StreamRequest, ask_for_stored, may_be_elsewhere,
};
use dunlin_runtime::{FoundImage, LoginVerdict as Verdict, LookAtImage, RuntimesHandle};

type NamespacePath = Result<Path<String>, PathRejection>;

/// Maximum images per request: enough for the largest deploy.
const MAX_IMAGES: usize = 500;

/// Concurrent registry queries, so that one unresponsive registry delays few of the others.
const AT_ONCE: usize = 16;

/// Resolves tags to digests. The caller has write access to the namespace, so it could already use the namespace's
/// registry credentials through a deploy.
pub(super) async fn contents(
    State(context): State<Context>,
    path: NamespacePath,
    Body(request): Body<ImagesRequest>,
) -> Answer<ImageList> {
    let Path(namespace) = path?;
    if request.images.len() > MAX_IMAGES {
        let text = format!(
            "a request names up to {MAX_IMAGES} images, not {}",
            request.images.len()
        );
        return Err(Failure::new(ErrorCode::BadRequest, text));
    }
    let images = look_up_all(&context, &namespace, request.images).await?;
    Ok(Json(ImageList { images }))
}

/// Resolves tags with the registry credentials of a namespace.
pub(super) async fn look_up_all(
    context: &Context,
    namespace: &str,
    questions: Vec<ImageQuestion>,
) -> Result<Vec<ImageContent>, Failure> {
    let (own, asked) = (namespace.to_owned(), questions.clone());
    let known = context.engine.ask(move |engine| {
        let pushed = asked.iter().map(|asked| pushed(engine, &own, &asked.image));
        let pushed = pushed.collect::<Vec<_>>();
        (all_find_by_content(engine), are_alike(engine), pushed)
    });
    let (by_content, are_alike, pushed) = known.await?;
    let runtimes = &context.logs.runtimes;
    let questions = stream::iter(questions.into_iter().zip(pushed));
    let answers = questions.map(async |(question, pushed)| {
        let found = match pushed.filter(|_| by_content) {
            Some(content) if question.look != ImageLook::RegistryFirst => here(content),
            pushed => {
                let found = look_up(runtimes, namespace, &question).await;
                let is_found = matches!(found, FoundImage::Registry(_) | FoundImage::Here { .. });
                let pushed = pushed.filter(|_| !is_found);
                pushed.map_or(found, here)
            }
        };
        let absent = matches!(found, FoundImage::Absent(_))
            && !may_be_elsewhere(&context.streams, &context.engine, &question.image).await;
        let known = question.known;
        let mut answer = answer(question.image, found, by_content);
        answer.absent = absent;
        // If the service already has this digest, its architectures are known too.
        if let Some(digest) = answer.digest.as_ref().filter(|_| !are_alike)
            && known.as_ref() != Some(digest)
        {
            let named = ImageRef::pinned(&answer.image, digest);
            answer.archs = runtimes.image_archs(&named, namespace).await;
        }
        answer
    });
    Ok(answers.buffered(AT_ONCE).collect().await)
}

/// The digest of a tag that was pushed to the cluster, for this namespace or for all.
pub(crate) fn pushed(engine: &Engine, namespace: &str, image: &str) -> Option<String> {
    let items = &engine.desired().items.configs;
    let spaces = [namespace, RegistryLogin::EVERYWHERE].into_iter();
    let mut keys = spaces.filter_map(|space| ImageRef::pushed_key(space, image).ok());
    keys.find_map(|key| items.get(&key)?.labels.get(ImageRef::PUSHED).cloned())
}

fn here(content: String) -> FoundImage {
    FoundImage::Here {
        id: String::new(),
        content,
    }
}

/// Whether all nodes that run containers have the same architecture.
fn are_alike(engine: &Engine) -> bool {
    let facts = engine.observed().map(|register| &register.report.facts);
    let mut archs = facts.filter(|facts| facts.engine.is_some());
    let first = archs.next().map(|facts| &facts.arch);
    archs.all(|facts| Some(&facts.arch) == first)
}

/// Whether all nodes find images by content digest. Older releases use their container engine's image ids.
fn all_find_by_content(engine: &Engine) -> bool {
    let mut facts = engine.observed().map(|register| &register.report.facts);
    facts.all(|facts| {
        let known = facts.devices.get(ImageRef::FACT);
        known.is_none_or(|known| *known >= ImageRef::GENERATION)
    })
}

async fn look_up(
    runtimes: &RuntimesHandle,
    namespace: &str,
    question: &ImageQuestion,
) -> FoundImage {
    let look = match question.look {
        ImageLook::Node => LookAtImage::Here,
        ImageLook::NodeFirst => LookAtImage::HereFirst,
        ImageLook::RegistryFirst => LookAtImage::RegistryFirst,
    };
    let image = (question.image.as_str(), question.known.as_deref());
    runtimes.look_up_image(image, namespace, look).await
}

fn answer(image: String, found: FoundImage, by_content: bool) -> ImageContent {
    let answer = ImageContent {
        image,
        ..ImageContent::default()
    };
    match found {
        FoundImage::Registry(digest) => ImageContent {
            digest: Some(digest),
            ..answer
        },
        FoundImage::Here { id, content } => {
            let name = if by_content { content } else { id };
            ImageContent {
                digest: Some(format!("{}{name}", ImageRef::LOCAL)),
                local: true,
                ..answer
            }
        }
        FoundImage::Absent(reason) | FoundImage::Unknown(reason) => ImageContent {
            reason: Some(reason),
            ..answer
        },
    }
}

/// Loads an image into this node's container engine. The request body is the image archive.
pub(super) async fn load(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    path: NamespacePath,
    request: Request,
) -> Result<Response, Failure> {
    let Path(namespace) = path?;
    let here = Destination {
        node: context.streams.node,
        name: "this node".to_owned(),
        address: None,
    };
    let opening = Opening {
        purpose: StreamRequest::LoadImage { namespace },
        author: caller.author(),
        chain: None,
    };
    converse(&context, Input::new(request.into_body()), here, opening).await
}

/// The images on the disks of all nodes.
pub(super) async fn stored(State(context): State<Context>) -> Answer<StoredImageList> {
    ask_all(&context, StoredAct::List).await
}

/// Removes unused images on all nodes.
pub(super) async fn prune(
    State(context): State<Context>,
    Body(request): Body<PruneImages>,
) -> Answer<StoredImageList> {
    let keep = request.keep_ms;
    ask_all(&context, StoredAct::Prune { keep }).await
}

async fn ask_all(context: &Context, act: StoredAct) -> Answer<StoredImageList> {
    let nodes = context.engine.ask(nodes).await?;
    let answers = stream::iter(nodes).map(async |(node, state)| {
        let answer = match state {
            NodeState::Alive => ask_for_stored(&context.streams, &node, act).await,
            _ => Err("it does not answer".to_owned()),
        };
        let (images, problem) = match answer {
            Ok(images) => (images.into_iter().map(shown).collect(), None),
            Err(problem) => (Vec::new(), Some(problem)),
        };
        StoredImages {
            node: node.name,
            images,
            problem,
        }
    });
    let mut nodes: Vec<StoredImages> = answers.buffer_unordered(AT_ONCE).collect().await;
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(Json(StoredImageList { nodes }))
}

fn shown(image: dunlin_runtime::StoredImage) -> StoredImage {
    StoredImage {
        id: image.id,
        names: image.names,
        size: image.size,
        brought: image.brought,
        needed: image.needed,
        unneeded: image.unneeded,
    }
}

/// Says which layers of an image need not be sent.
pub(super) async fn layers(
    State(context): State<Context>,
    path: NamespacePath,
    Body(request): Body<LayersRequest>,
) -> Answer<LayersFound> {
    let Path(namespace) = path?;
    let runtimes = &context.logs.runtimes;
    let there = runtimes.count_image_layers(&request.layers, &namespace);
    Ok(Json(LayersFound { there: there.await }))
}

pub(super) async fn check_login(
    State(context): State<Context>,
    path: NamespacePath,
    Body(request): Body<LoginCheck>,
) -> Answer<LoginVerdict> {
    // The namespace in the path is only used to authorize the request.
    let Path(_namespace) = path?;
    let runtimes = &context.logs.runtimes;
    let verdict = runtimes.check_login(&request.registry, &request.login);
    let (opens, reason) = match verdict.await {
        Verdict::Opens => (Some(true), None),
        Verdict::Refused(reason) => (Some(false), Some(reason)),
        Verdict::Unknown(reason) => (None, Some(reason)),
    };
    Ok(Json(LoginVerdict { opens, reason }))
}
