//! Takes over volumes of container engines in place. The volume's directory becomes a link to the engine's, so nothing
//! is copied, and Swarm could go on with the same data.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use dunlin_api::{ErrorBody, ExecFrame};
use dunlin_base::nodes::place;
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest, VolumeAct};
use dunlin_base::{Answer, Caller, Context};
use dunlin_core::data::adoption::{self, Adoption, Answers, EngineVolumes};
use dunlin_core::risks::Assessment;
use dunlin_state::desired::Command;
use dunlin_state::model::{Cause, VolumeId};
use dunlin_storage::archive::scratch;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use crate::Data;
use crate::operations::volumes::{act_there, heard};
use crate::switch::{self, Incoming};
use crate::volume::{blocking, failed};

/// Nodes that are asked at a time.
const AT_ONCE: usize = 32;
/// An engine that hangs must not stop deploys.
const PATIENCE: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_secs(2);
/// A restart of the engine ends the protection of volumes, which returns after this time.
const RENEW: Duration = Duration::from_secs(15);
/// As many of the longest names as fit into the opening of a stream.
const MAX_NAMES: usize = 900;

/// Asks the engines of all nodes about these names.
pub async fn find(context: &Context, names: BTreeSet<String>) -> Answer<Answers> {
    if names.is_empty() {
        return Ok(Answers::new());
    }
    let nodes = context.engine.ask(|engine| {
        Vec::from_iter(
            adoption::nodes(engine)
                .into_iter()
                .map(|node| (place(engine, node, ""), engine.health(node).holds_claims())),
        )
    });
    let names = &Vec::from_iter(names);
    let questions = nodes.await?.into_iter().map(|(to, is_up)| {
        async move {
            let answer = match is_up {
                true => tokio::time::timeout(PATIENCE, ask(context, &to, names))
                    .await
                    .ok()
                    .flatten(),
                false => None,
            };
            (to.node, answer)
        }
        .boxed()
    });
    Ok(stream::iter(Vec::from_iter(questions))
        .buffer_unordered(AT_ONCE)
        .boxed()
        .collect()
        .await)
}

async fn ask(context: &Context, to: &Destination, names: &[String]) -> Option<EngineVolumes> {
    let mut all = EngineVolumes::default();
    for names in names.chunks(MAX_NAMES) {
        let stream = context
            .streams
            .open(to, StreamRequest::EngineVolumes(names.to_vec()))
            .await
            .ok()?;
        let found: EngineVolumes =
            serde_json::from_slice(&Frames::new(stream).output(to, PATIENCE).await.ok()?).ok()?;
        all.is_in_swarm = found.is_in_swarm;
        all.volumes.extend(
            found
                .volumes
                .into_iter()
                .filter(|(name, _)| names.contains(name)),
        );
    }
    Some(all)
}

pub async fn describe(server: &Data, mut stream: Stream, names: &[String]) {
    let answer = match server
        .runtimes
        .foreign_volumes(&names[..names.len().min(MAX_NAMES)])
        .await
    {
        Ok(found) => {
            let text = serde_json::to_vec(&found).unwrap_or_default();
            text.chunks(dunlin_api::MAX_FRAME)
                .map(|piece| ExecFrame::Output(piece.to_vec().into()))
                .chain([ExecFrame::Exit(0)])
                .collect()
        }
        Err(why) => vec![ExecFrame::Failed(failed(&why))],
    };
    for frame in answer {
        // The other node may have given up.
        let _gone = frames::write(&mut stream, &frame).await;
    }
    let _gone = stream.shutdown().await;
}

/// Finds what these commands take over, and adds the risks of that.
pub async fn plan(
    context: &Context,
    caller: &Caller,
    commands: Vec<Command>,
    found: &mut Assessment,
) -> Answer<Vec<Adoption>> {
    let wanted = context
        .engine
        .ask(move |engine| adoption::wanted(engine, &commands))
        .await?;
    let answers = find(
        context,
        wanted.iter().flat_map(adoption::Wanted::names).collect(),
    )
    .await?;
    let is_confined = caller.confined().is_some();
    let chosen = context.engine.ask(move |engine| {
        Vec::from_iter(
            wanted
                .into_iter()
                .map(|one| (adoption::choose(engine, &one, &answers, is_confined), one)),
        )
    });
    let mut all = Vec::new();
    for (choice, wanted) in chosen.await? {
        let choice = choice.map_err(|why| failed(&why))?;
        found.add(choice.risks, &wanted.spec, &caller.consent);
        found.notes.extend(choice.note);
        // Services that share a volume share its first copy.
        if all
            .iter()
            .all(|known: &Adoption| known.volume != wanted.volume)
        {
            all.extend(choice.adoptions);
        }
    }
    Ok(all)
}

pub async fn perform(context: &Data, caller: &Caller, order: &Adoption) -> Answer<()> {
    let (volume, node) = (order.volume.clone(), order.node);
    let to = context
        .engine
        .ask(move |engine| place(engine, node, ""))
        .await?;
    act_there(
        context,
        caller,
        &to,
        StreamRequest::Volume {
            volume: volume.clone(),
            act: VolumeAct::Adopt,
        },
    )
    .await?;
    // A replica that is placed earlier could create the volume empty on another node.
    heard(context, move |engine| {
        adoption::is_adopted(engine, &volume, node)
    })
    .await
}

/// Protects this node's adopted volumes from a prune of the engine, until they are removed here.
pub(crate) async fn protect(server: &Data) {
    let (records, mut last) = (server.volumes.adoption_record(""), None);
    loop {
        let has_adopted = tokio::fs::try_exists(&records).await.unwrap_or(true);
        tokio::time::sleep(if has_adopted { LOOK } else { 5 * LOOK }).await;
        if !has_adopted {
            continue;
        }
        let Ok(adopted) = server.engine.ask(adoption::adopted).await else {
            continue;
        };
        let in_engine = adopted
            .iter()
            .filter(|volume| server.volumes.in_engine(volume).is_some());
        let names = BTreeSet::from_iter(in_engine.map(|volume| volume.name().to_owned()));
        if last
            .as_ref()
            .is_some_and(|(known, at): &(_, Instant)| *known == names && at.elapsed() < RENEW)
        {
            continue;
        }
        match tokio::time::timeout(RENEW, server.runtimes.keep_foreign(&names)).await {
            Ok(Ok(())) => last = Some((names, Instant::now())),
            failed => tracing::debug!(?failed, "Docker's volumes are not protected from a prune"),
        }
    }
}

pub(crate) async fn link(server: &Data, volume: &VolumeId) -> Result<(), ErrorBody> {
    if server.volumes.in_engine(volume).is_some() {
        return Ok(());
    }
    let folder = server
        .runtimes
        .foreign_folder(volume.name())
        .await
        .map_err(|why| failed(&why))?;
    let (volumes, id) = (server.volumes.clone(), volume.clone());
    let data = blocking("Docker's volume was not taken over", move || {
        let record = volumes.adoption_record(id.name());
        let owner = fs::read_to_string(&record)
            .ok()
            .and_then(|text| text.parse::<VolumeId>().ok());
        if let Some(owner) = owner.filter(|owner| volumes.in_engine(owner).is_some()) {
            return Err(std::io::Error::other(format!(
                "it holds the data of {owner}"
            )));
        }
        record.parent().map(fs::create_dir_all).transpose()?;
        dunlin_base::identity::write_durably(&record, id.to_string().as_bytes())
            .map_err(std::io::Error::other)?;
        let link = scratch(volumes.root())?;
        fs::remove_dir(&link)?;
        std::os::unix::fs::symlink(folder, &link).map(|()| link)
    });
    let new = Incoming {
        volume: volume.clone(),
        data: data.await?,
        parent: None,
    };
    switch::activate(server, vec![new], Cause::Adopt, switch::Replaced::default())
        .await
        .map(drop)
}
