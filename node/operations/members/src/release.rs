//! Passes over the work that waits for nodes which a person knows to be off.

use dunlin_api::{ChangeResponse, ErrorCode, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure, nodes};

use crate::Members;

pub async fn release(context: &Members, call: Call<op::ReleaseNodes>) -> Answer<ChangeResponse> {
    let names = call.body.nodes;
    let command = context.engine.ask(move |engine| {
        let named = names.iter().map(|name| nodes::resolve(engine, name));
        let named = named.collect::<Answer<Vec<_>>>()?;
        let released = engine.release(&named, wall_millis());
        released.map_err(|why| Failure::new(ErrorCode::Refused, why.to_string()))
    });
    let changed = match command.await?? {
        Some(command) => context.engine.propose(&call.caller, vec![command]).await?,
        None => false,
    };
    Ok(ChangeResponse { changed })
}
