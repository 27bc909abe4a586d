//! `dunlin diff`

use clap::Args;
use dunlin_api::{Difference, Exit, RevisionEntry, differences};
use dunlin_state::model::ServiceSpec;

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The service
    pub service: String,
    /// The older revision, or a unique prefix of it; by default the one before the newer revision
    pub from: Option<String>,
    /// The newer revision; by default the current one
    pub to: Option<String>,
    /// List the stored revisions
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub list: bool,
}

pub async fn run(args: &DiffArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = context.service(&args.service).await?;
    let list = context.client.revisions(&key).await?.revisions;
    if args.list {
        return print_list(&list, context);
    }
    let newer = match &args.to {
        Some(text) => find(&list, text)?,
        None => list
            .iter()
            .find(|e| e.current)
            .or(list.first())
            .ok_or_else(nothing)?,
    };
    let older = match &args.from {
        Some(text) => find(&list, text)?,
        None => {
            let mut after = list.iter().skip_while(|e| !std::ptr::eq(*e, newer));
            after.nth(1).ok_or_else(nothing)?
        }
    };
    let changes = changes(&older.spec, &newer.spec)?;
    if context.json {
        let rows = changes.iter().map(|change| {
            serde_json::json!({ "field": change.field, "before": change.before, "after": change.after })
        });
        context.out.json(&rows.collect::<Vec<_>>())?;
        return Ok(Exit::Ok);
    }
    let names = (show::short(&older.revision), show::short(&newer.revision));
    context.out.line(format!("{} -> {}", names.0, names.1))?;
    print_changes(changes, context)?;
    Ok(Exit::Ok)
}

pub(super) fn print(
    older: &ServiceSpec,
    newer: &ServiceSpec,
    context: &mut Context,
) -> Result<(), Failure> {
    print_changes(changes(older, newer)?, context)
}

fn print_changes(changes: Vec<Difference>, context: &mut Context) -> Result<(), Failure> {
    for Difference {
        field,
        before,
        after,
    } in changes
    {
        for (sign, value) in [('-', before), ('+', after)] {
            if let Some(value) = value {
                context.out.line(format!("{sign} {field}: {value}"))?;
            }
        }
    }
    Ok(())
}

fn changes(older: &ServiceSpec, newer: &ServiceSpec) -> Result<Vec<Difference>, Failure> {
    let changes = differences(older, newer);
    changes.map_err(|e| Failure::usage(format!("a specification cannot be shown: {e}")))
}

fn print_list(list: &[RevisionEntry], context: &mut Context) -> Result<Exit, Failure> {
    if context.json {
        context.out.json(&list)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["REVISION", "AGE", "AUTHOR", "RUNS", "STATE"]).prose(&["RUNS"]);
    for entry in list {
        let state = match entry.current {
            true => Cell::toned("current", Tone::Good),
            false => Cell::toned("replaced", Tone::Dim),
        };
        table.row([
            Cell::from(show::short(&entry.revision)),
            Cell::from(context.out.age(entry.at)),
            Cell::from(&entry.author),
            Cell::from(show::workload(&entry.spec.image, &entry.spec.command)),
            state,
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

fn nothing() -> Failure {
    Failure::Refused {
        message: "there is no earlier specification to compare with".to_owned(),
        hint: Some("`dunlin diff SERVICE --list` shows those that are kept".to_owned()),
    }
}

/// Finds the only revision that starts with this text.
pub(super) fn find<'a>(
    list: &'a [RevisionEntry],
    text: &str,
) -> Result<&'a RevisionEntry, Failure> {
    let mut hits = list.iter().filter(|e| e.revision.starts_with(text));
    let first = hits.next();
    match (
        first,
        hits.find(|e| first.is_some_and(|f| f.revision != e.revision)),
    ) {
        (Some(entry), None) => Ok(entry),
        (Some(_), Some(_)) => Err(Failure::Refused {
            message: format!("several revisions begin with '{text}'"),
            hint: Some("give more of its characters".to_owned()),
        }),
        (None, _) => Err(Failure::Refused {
            message: format!("no revision that is kept begins with '{text}'"),
            hint: Some("`dunlin diff SERVICE --list` shows those that are kept".to_owned()),
        }),
    }
}
