//! `dunlin compose run`

mod args;
mod attend;
mod begin;
mod dependencies;
mod unset;

use std::collections::BTreeMap;

use dunlin_api::Exit;

use crate::commands::deploy::FileOptions;
use crate::context::Context;
use crate::failure::Failure;

pub use args::RunArgs;

/// Runs the command to completion and exits with its exit code.
pub async fn run(
    args: &RunArgs,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let once = args.one_off(options)?;
    let start = args.streams()?;
    let aside = context.out.aside();
    let own = std::mem::replace(&mut context.out, aside);
    let begun = Box::pin(begin::run(args, once, options, context)).await;
    context.out = own;
    let job = match begun? {
        Ok(job) => job,
        Err(exit) => return Ok(exit),
    };
    if args.detach {
        context.out.line(job.to_string())?;
        return Ok(Exit::Ok);
    }
    Box::pin(attend::run(&job, start, context)).await
}

/// Reads `KEY=VALUE`, or `KEY` for its value among `known`. A key without any value is left out.
pub(super) fn variables(
    given: &[String],
    known: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let read = |text: &String| match text.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((text.clone(), known.get(text)?.clone())),
    };
    given.iter().filter_map(read).collect()
}
