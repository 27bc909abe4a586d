//! Image and registry routes, used by deploys.

use dunlin_api::{
    ErrorCode, ImageContent, ImageList, ImageLook, ImageQuestion, LayersFound, LoginVerdict,
    NodeState, StoredImage, StoredImageList, StoredImages, op,
};
use dunlin_base::nodes::members;
use dunlin_base::streams::relay::converse;
use dunlin_base::streams::{Destination, StoredAct, StreamRequest};
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure, Upload};
use dunlin_core::engine::Engine;
use dunlin_core::images::tags::pushed;
use dunlin_runtime::{FoundImage, LoginVerdict as Verdict, LookAtImage, RuntimesHandle};
use dunlin_state::model::ImageRef;
use futures::{FutureExt as _, StreamExt as _, stream};

use crate::image::{Elsewhere, elsewhere};
use crate::stored::ask as ask_for_stored;
use crate::{Images, newer, updates};

/// Maximum images per request: enough for the largest deploy.
const MAX_IMAGES: usize = 500;

/// Concurrent registry queries, so that one unresponsive registry delays few of the others.
const AT_ONCE: usize = 16;

/// Resolves tags to digests. The caller has write access to the namespace, so it could already use the namespace's
/// registry credentials through a deploy.
pub async fn contents(context: &Images, call: Call<op::Images>) -> Answer<ImageList> {
    let (namespace, request) = (call.target, call.body);
    if request.images.len() > MAX_IMAGES {
        let text = format!(
            "a request names up to {MAX_IMAGES} images, not {}",
            request.images.len()
        );
        return Err(Failure::new(ErrorCode::BadRequest, text));
    }
    if call.caller.confined().is_some() {
        check_pulls(context, &namespace, &request.images).await?;
    }
    let images = look_up_all(context, &namespace, request.images).await?;
    Ok(ImageList { images })
}

/// The engine's tags are the same for all namespaces, so a caller without access to hosts must not pull over a build.
async fn check_pulls(context: &Images, namespace: &str, questions: &[ImageQuestion]) -> Answer<()> {
    let runtimes = &context.runtimes;
    for pull in questions.iter().filter(|one| one.look == ImageLook::Pull) {
        let image = &pull.image;
        if !runtimes.has_image(image).await {
            continue;
        }
        let here = runtimes.look_up_image((image, None), namespace, LookAtImage::HereFirst);
        if !matches!(here.await, FoundImage::Registry(_)) {
            let text = format!(
                "{image} was built or loaded on {}, and your role may not replace it; deploy with `--pull always`",
                context.name
            );
            return Err(Failure::new(ErrorCode::Forbidden, text));
        }
    }
    Ok(())
}

/// Resolves tags with the registry credentials of a namespace.
pub async fn look_up_all(
    context: &Images,
    namespace: &str,
    questions: Vec<ImageQuestion>,
) -> Result<Vec<ImageContent>, Failure> {
    let (own, asked) = (namespace.to_owned(), questions.clone());
    let known = context.engine.ask(move |engine| {
        let pushed = asked.iter().map(|asked| pushed(engine, &own, &asked.image));
        let pushed = pushed.collect::<Vec<_>>();
        (
            are_alike(engine),
            engine.observed().nth(1).is_some(),
            pushed,
        )
    });
    let (are_alike, has_peers, pushed) = known.await?;
    let runtimes = &context.runtimes;
    let questions = stream::iter(questions.into_iter().zip(pushed));
    let answers = questions.map(async |(question, pushed)| {
        if let Some(answer) = updates::describe(context, namespace, &question)
            .boxed()
            .await
        {
            return answer;
        }
        let mut answer = resolve(context, namespace, &question, pushed).boxed().await;
        let known = question.known;
        // If the service already has this digest, its architectures are known too.
        if let Some(digest) = answer.digest.as_ref().filter(|_| !are_alike)
            && known.as_ref() != Some(digest)
        {
            let named = ImageRef::pinned(&answer.image, digest);
            answer.archs = runtimes.image_archs(&named, namespace).await;
        }
        if let Some(digest) = answer
            .digest
            .as_ref()
            .filter(|_| has_peers && known.is_none())
        {
            let named = ImageRef::pinned(&answer.image, digest);
            answer.volumes = runtimes.image_volumes(&named, namespace).boxed().await;
        }
        answer
    });
    Ok(answers.buffered(AT_ONCE).collect().await)
}

/// `pushed` is the content that was pushed to the cluster under the tag, which is never an old copy.
async fn resolve(
    context: &Images,
    namespace: &str,
    question: &ImageQuestion,
    pushed: Option<String>,
) -> ImageContent {
    let image = &question.image;
    let is_near = matches!(question.look, ImageLook::Node | ImageLook::NodeFirst);
    if let Some(content) = pushed.clone().filter(|_| is_near) {
        return answer(image.clone(), FoundImage::Here(content));
    }
    let mut found = look_up(&context.runtimes, namespace, question).await;
    let silent = matches!(found, FoundImage::Silent(_));
    let is_found = matches!(found, FoundImage::Registry(_) | FoundImage::Here(_));
    let ask_others = async || elsewhere(&context.streams, &context.engine, image).await;
    let parts = ImageRef::new(image);
    let deployed = parts
        .local_id()
        .filter(|_| parts.digest == question.known.as_deref());
    if let Some(content) = pushed.filter(|_| !is_found) {
        found = FoundImage::Here(content);
    } else if let Some(content) = deployed.filter(|_| !is_found)
        && ask_others().await == Elsewhere::Yes
    {
        // The nodes that run a deployed build have it, so the client need not send it to this one.
        found = FoundImage::Here(content.to_owned());
    }
    let absent = matches!(found, FoundImage::Absent(_)) && ask_others().await == Elsewhere::No;
    let mut answer = answer(image.clone(), found);
    answer.absent = absent;
    answer.silent = silent;
    if question.look == ImageLook::Node {
        newer::note_build(context, question).await;
        newer::weigh(context, namespace, question, &mut answer).await;
    }
    answer
}

/// Whether all nodes that run containers have the same architecture.
fn are_alike(engine: &Engine) -> bool {
    let facts = engine.observed().map(|register| &register.report.facts);
    let mut archs = facts.filter(|facts| facts.engine.is_some());
    let first = archs.next().map(|facts| &facts.arch);
    archs.all(|facts| Some(&facts.arch) == first)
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
        ImageLook::Pull => LookAtImage::Pull,
    };
    let image = (question.image.as_str(), question.known.as_deref());
    runtimes.look_up_image(image, namespace, look).await
}

fn answer(image: String, found: FoundImage) -> ImageContent {
    let answer = ImageContent {
        image,
        ..ImageContent::default()
    };
    match found {
        FoundImage::Registry(digest) => ImageContent {
            digest: Some(digest),
            ..answer
        },
        FoundImage::Here(content) => ImageContent {
            digest: Some(format!("{}{content}", ImageRef::LOCAL)),
            local: true,
            ..answer
        },
        FoundImage::Absent(reason) | FoundImage::Silent(reason) | FoundImage::Unknown(reason) => {
            ImageContent {
                reason: Some(reason),
                ..answer
            }
        }
    }
}

/// Loads an image into this node's container engine. The request body is the image archive.
pub async fn load(context: &Images, call: Upload<op::LoadImage>) -> Answer<ByteStream> {
    let (caller, namespace, request) = (call.caller, call.target, call.body);
    let here = Destination {
        node: context.streams.node,
        name: "this node".to_owned(),
        address: None,
    };
    let load = StreamRequest::LoadImage { namespace };
    converse(context, &caller, request, here, load).await
}

/// The images on the disks of all nodes.
pub async fn stored(context: &Images, call: Call<op::StoredImages>) -> Answer<StoredImageList> {
    let caller = call.caller;
    ask_all(context, &caller, StoredAct::List).await
}

/// Removes unused images on all nodes.
pub async fn prune(context: &Images, call: Call<op::PruneImages>) -> Answer<StoredImageList> {
    let (caller, request) = (call.caller, call.body);
    let keep = request.keep_ms;
    ask_all(context, &caller, StoredAct::Prune { keep }).await
}

async fn ask_all(context: &Images, caller: &Caller, act: StoredAct) -> Answer<StoredImageList> {
    let nodes = context.engine.ask(members).await?;
    let answers = stream::iter(nodes).map(async |(node, state)| {
        let answer = match state {
            NodeState::Alive => ask_for_stored(&context.streams, caller, &node, act).await,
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
    Ok(StoredImageList { nodes })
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
pub async fn layers(context: &Images, call: Call<op::ImageLayers>) -> Answer<LayersFound> {
    let (namespace, request) = (call.target, call.body);
    let runtimes = &context.runtimes;
    let there = runtimes.count_image_layers(&request.layers, &namespace);
    Ok(LayersFound { there: there.await })
}

pub async fn check_login(context: &Images, call: Call<op::CheckLogin>) -> Answer<LoginVerdict> {
    let request = call.body;
    // The namespace in the path is only used to authorize the request.

    let runtimes = &context.runtimes;
    let verdict = runtimes.check_login(&request.registry, &request.login);
    let (opens, reason) = match verdict.await {
        Verdict::Opens => (Some(true), None),
        Verdict::Refused(reason) => (Some(false), Some(reason)),
        Verdict::Unknown(reason) => (None, Some(reason)),
    };
    Ok(LoginVerdict { opens, reason })
}
