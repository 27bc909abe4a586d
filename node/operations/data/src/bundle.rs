//! Delivery without a network: a file with a site's share of the state, the keys of its secrets, and its images.
//!
//! The file's parts are a manifest, an archive for each image, and last the admin's signed record with the hashes of the
//! others. A leaf reads all of it and checks the record before it uses any part.

mod file;

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::BASE64;
use dunlin_api::{BundleOrder, ErrorCode, ExecFrame, op};
use dunlin_base::streams::frames;
use dunlin_base::{Answer, Failure};
use dunlin_base::{ByteStream, Caller, Upload};
use dunlin_core::engine::{Engine, Packing};
use dunlin_core::secrets::{self, Order};
use dunlin_runtime::{ImagePiles, LentImage};
use dunlin_state::desired::{Command, Setting, Signed, TrustCommand, import_parts};
use dunlin_state::model::{ImageRef, ItemKey, NodeId, Per, ServiceKey, Slot, SlotId};
use dunlin_storage::archive::scratch;
use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::io::DuplexStream;
use tokio_util::io::ReaderStream;

use crate::Data;
use crate::backup::{Scratch, patiently};

/// Bytes are in base 64.
#[derive(Serialize, Deserialize)]
struct Manifest {
    state: BTreeMap<String, String>,
    removals: BTreeMap<String, String>,
    /// The keys of secrets, each sealed to one leaf.
    keys: Vec<(NodeId, ItemKey, String)>,
    images: Vec<Image>,
}

#[derive(Serialize, Deserialize)]
struct Image {
    name: String,
    content: String,
    is_private: bool,
    slot: SlotId,
}

fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::Refused, why.to_string())
}

fn rejected(why: impl std::fmt::Display) -> Failure {
    refused(format!(
        "the bundle is refused, and nothing was changed: {why}"
    ))
}

fn encoded(registers: Signed) -> BTreeMap<String, String> {
    registers
        .into_iter()
        .map(|(key, bytes)| (key, BASE64.encode(&bytes)))
        .collect()
}

fn decoded(text: &str) -> Answer<Bytes> {
    BASE64
        .decode(text.as_bytes())
        .map(Bytes::from)
        .map_err(|_bad| rejected(file::DAMAGED))
}

/// Runs the work while its frames are read, and ends them with its result.
pub(crate) fn respond<F>(work: impl FnOnce(DuplexStream) -> F) -> ByteStream
where
    F: Future<Output = (Answer<()>, DuplexStream)> + Send + 'static,
{
    let (to, from) = tokio::io::duplex(1 << 18);
    let work = work(to).then(async |(result, mut to)| {
        let _gone = frames::write(
            &mut to,
            &result.map_or_else(
                |failure| ExecFrame::Failed(failure.0),
                |()| ExecFrame::Exit(0),
            ),
        )
        .await;
    });
    stream::select(
        ReaderStream::with_capacity(from, 1 << 16),
        stream::once(work).filter_map(|()| std::future::ready(None)),
    )
    .boxed()
}

pub async fn create(context: &Data, call: Upload<op::CreateBundle>) -> Answer<ByteStream> {
    let (context, mut order) = (context.clone(), call.query);
    order.site.make_ascii_lowercase();
    let site = order.site.clone();
    let packing = context
        .engine
        .ask(move |engine| engine.pack(&site).filter(|_| !engine.is_leaf()))
        .await?;
    let packing = packing.ok_or_else(|| refused(format!("this is no hub, or no leaf is at site '{:.80}'; `dunlin nodes --by site` lists the sites", order.site)))?;
    Ok(respond(async move |mut to| {
        (
            write(&context, &call.caller, order, packing, &mut to).await,
            to,
        )
    }))
}

async fn write(
    context: &Data,
    caller: &Caller,
    order: BundleOrder,
    packing: Packing,
    to: &mut DuplexStream,
) -> Answer<()> {
    let (site, mut delivery) = (order.site, packing.delivery);
    let mut manifest = Manifest {
        state: encoded(packing.state),
        removals: encoded(packing.removals),
        keys: Vec::new(),
        images: Vec::new(),
    };
    let items = context
        .engine
        .ask(|engine| std::sync::Arc::clone(&engine.desired().items))
        .await?;
    for (leaf, secret) in packing.secrets {
        let sealed = items.secrets.get(&secret).and_then(|item| {
            context.vault.perform(Order::Seal {
                to: leaf,
                secret: secret.clone(),
                content: item.content,
            })
        });
        let Some(secrets::Answer::Sealed { sealed, .. }) = sealed else {
            return Err(refused(format!(
                "this node cannot open the secret {secret} now"
            )));
        };
        manifest.keys.push((leaf, secret, BASE64.encode(&sealed)));
    }
    for (name, service) in packing.images.into_iter().filter(|_| !order.without_images) {
        manifest
            .images
            .push(patiently(to, fetch(context, &site, name, service)).await?);
    }
    file::begin(to).await?;
    delivery.parts.push(file::write_json(to, &manifest).await?);
    for Image { name, slot, .. } in &manifest.images {
        let lent = patiently(
            to,
            context.runtimes.lend_image(
                name,
                slot.service.namespace(),
                (&ImagePiles::default(), 0),
            ),
        )
        .await;
        let lent = lent.map_err(|_busy| {
            refused(format!(
                "the container engine does not export {name} now; try again"
            ))
        })?;
        delivery
            .parts
            .push(file::write_part(to, lent.pieces).await?);
    }
    let setting = Setting::Delivery(site.clone(), Box::new(delivery.clone()));
    context
        .engine
        .propose(caller, vec![Command::Trust(TrustCommand::Set(setting))])
        .await?;
    let record = context.engine.ask(move |engine| {
        engine
            .delivery_record(&site)
            .filter(|_| engine.desired().trust.settings.delivery(&site) == Some(&delivery))
    });
    let (key, record) = record
        .await?
        .ok_or_else(|| refused("another bundle was made for this site at the same time"))?;
    file::write_json(to, &(key, BASE64.encode(&record)))
        .await
        .map(drop)
}

/// Brings an image into this node's engine.
async fn fetch(context: &Data, site: &str, name: String, service: ServiceKey) -> Answer<Image> {
    let lacks = |why: &str| {
        refused(format!(
            "the image of {service} cannot go into the bundle: {why}. --without-images leaves all images out"
        ))
    };
    let site = site.to_owned();
    let is_alike = move |engine: &Engine| {
        let mut hosts = engine
            .desired()
            .fleet
            .at(Per::Site, &site)
            .filter_map(|host| engine.roster().get(&host.id));
        hosts.all(|entry| entry.host.facts.arch == engine.config().facts.arch)
    };
    let parts = ImageRef::new(&name);
    if parts.digest.is_none() {
        return Err(lacks(
            "its deploy has found no digest for its tag; deploy it again",
        ));
    }
    if parts.local_id().is_none() && !context.engine.ask(is_alike).await? {
        return Err(lacks(
            "this node would pull it for another processor than the site's; use an admin's node of the same kind",
        ));
    }
    let slot = SlotId {
        service: service.clone(),
        slot: Slot::Replica(0),
    };
    context
        .runtimes
        .keep_image(&name, &slot)
        .await
        .map_err(|why| lacks(&why))?;
    let described = context
        .runtimes
        .describe_image(&name, service.namespace())
        .await
        .map_err(|_none| lacks("it belongs to another namespace"))?;
    Ok(Image {
        name,
        content: described.content,
        is_private: described.private,
        slot,
    })
}

pub async fn apply(context: &Data, call: Upload<op::ApplyBundle>) -> Answer<ByteStream> {
    if !context.engine.is_leaf().await {
        return Err(rejected(
            "this is a hub, and a bundle is for the leaves of its site",
        ));
    }
    let context = context.clone();
    Ok(respond(async move |mut to| {
        (patiently(&mut to, take(&context, call.body)).await, to)
    }))
}

/// Once the file has arrived, the node goes on without the client.
async fn take(context: &Data, body: ByteStream) -> Answer<()> {
    let folder = Scratch(scratch(context.volumes.root()).map_err(rejected)?);
    let parts = file::spool(file::uploaded(body), &folder.0)
        .await
        .map_err(rejected)?;
    let shared = context.clone();
    let work = async move {
        let _kept = folder;
        unpack(&shared, parts).await
    };
    context.tasks.finish(Box::pin(work)).await
}

/// Images come first and the record last, so a restart of the daemon starts no update, and the same file completes it.
async fn unpack(context: &Data, mut parts: Vec<file::Part>) -> Answer<()> {
    let (key, record): (String, String) = file::read_json(parts.pop().as_ref())
        .await
        .map_err(rejected)?;
    let (record, hashes) = (
        decoded(&record)?,
        Vec::from_iter(parts.iter().map(|part| part.hash.clone())),
    );
    let signed = Signed::from([(key.clone(), record.clone())]);
    context
        .engine
        .ask(move |engine| engine.check_bundle(&key, &record, &hashes))
        .await?
        .map_err(rejected)?;

    let manifest: Manifest = file::read_json(parts.first()).await.map_err(rejected)?;
    let registers = |all: BTreeMap<String, String>| {
        all.into_iter()
            .map(|(key, text)| Ok((key, decoded(&text)?)))
            .collect::<Answer<Signed>>()
    };
    let (state, removals) = (registers(manifest.state)?, registers(manifest.removals)?);
    let state = context
        .engine
        .ask(move |engine| engine.unpack(state, removals))
        .await?
        .map_err(rejected)?;
    load(context, &manifest.images, &parts[1..]).await?;
    let unfinished = |why| {
        refused(format!(
            "the bundle was not applied in full: {why}; apply it again"
        ))
    };
    for part in import_parts(state) {
        context.engine.import(part).await?.map_err(unfinished)?;
    }
    for (_, secret, sealed) in manifest
        .keys
        .into_iter()
        .filter(|(leaf, ..)| *leaf == context.node)
    {
        context.engine.unlock(secret, decoded(&sealed)?).await?;
    }
    context
        .engine
        .import(signed)
        .await?
        .map(drop)
        .map_err(unfinished)
}

async fn load(context: &Data, images: &[Image], archives: &[file::Part]) -> Answer<()> {
    for (image, part) in images.iter().zip(archives) {
        let pieces = ReaderStream::with_capacity(
            tokio::fs::File::open(&part.path).await.map_err(refused)?,
            1 << 16,
        )
        .boxed();
        let loaded = context
            .runtimes
            .receive_image(
                (&image.name, &image.content),
                &image.slot,
                LentImage {
                    private: image.is_private,
                    pieces,
                },
            )
            .await;
        loaded.map_err(|why| {
            refused(format!(
                "the image of {} was not loaded, and no service was changed: {why}",
                image.slot.service
            ))
        })?;
    }
    Ok(())
}
