//! `dunlin volume history`

use dunlin_api::{Exit, HistoryCopy};
use dunlin_state::model::{CopyKind, VolumeId};

use super::VolumeName;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

pub(super) async fn run(args: &VolumeName, context: &mut Context) -> Result<Exit, Failure> {
    let volume = context.volume(&args.volume).await?;
    let history = context.client.volume_history(&volume).await?;
    if context.json {
        context.out.json(&history)?;
    } else {
        let mut table = Table::new(["ID", "KIND", "PLACE", "AGE", "LINE", "BEGUN BY", "NOTE"])
            .prose(&["NOTE"])
            .optional(&["NOTE"]);
        for copy in &history.copies {
            table.row(row(copy, context));
        }
        context.out.table(&table)?;
        for fault in &history.faults {
            context
                .out
                .note(format!("the list is incomplete: {fault}"))?;
        }
    }
    Ok(if history.faults.is_empty() {
        Exit::Ok
    } else {
        Exit::Failed
    })
}

fn row(copy: &HistoryCopy, context: &Context) -> [Cell; 7] {
    let origin = match &copy.ancestor {
        Some(line) => format!("{} of {line}", copy.cause),
        None => copy.cause.clone(),
    };
    let away = (!copy.reachable).then_some("its node does not answer");
    let notes: Vec<_> = away.into_iter().chain(copy.note.as_deref()).collect();
    [
        Cell::from(&copy.id),
        match copy.kind {
            CopyKind::Active => Cell::toned(copy.kind.name(), Tone::Good),
            kind => Cell::from(kind.name()),
        },
        Cell::from(&copy.place),
        Cell::from(context.out.age(copy.at)),
        Cell::from(copy.line.as_deref().unwrap_or("-")),
        Cell::from(origin),
        Cell::from(notes.join("; ")),
    ]
}

/// The volume for a command with `--at ID`. It fails on a daemon without histories, which would ignore the id.
pub(in crate::commands) async fn volume(
    text: &str,
    context: &Context,
) -> Result<VolumeId, Failure> {
    let volume = context.volume(text).await?;
    context.client.volume_history(&volume).await?;
    Ok(volume)
}
