//! `dunlin docker check`

use dunlin_api::Exit;

use crate::context::Context;
use crate::failure::Failure;

pub(super) async fn run(stack: &str, context: &mut Context) -> Result<Exit, Failure> {
    let report = crate::commands::operation::patient(&context.client)
        .check_stack(stack)
        .await?;
    let (exit, verdict) = match report.obstacles.is_empty() {
        true => (Exit::Ok, "can move"),
        false => (Exit::Refused, "cannot move yet"),
    };
    if context.json {
        context.out.json(&report)?;
        return Ok(exit);
    }
    for (kind, lines) in [("note", &report.notes), ("obstacle", &report.obstacles)] {
        for line in lines {
            context.out.line(format!("{kind}: {line}"))?;
        }
    }
    context.out.line(format!("{stack} {verdict}"))?;
    Ok(exit)
}
