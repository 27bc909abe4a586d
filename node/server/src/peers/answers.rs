//! Passes the questions of other nodes to their subjects.

use bytes::Bytes;
use dunlin_base::events::line;
use dunlin_base::nodes::own_role;
use dunlin_base::questions::Question;
use dunlin_monitor::Monitor;
use dunlin_monitor::operations::{logs, stats};
use serde::Serialize;
use serde_json::from_value;

use crate::panel::{Redeem, SignIn};

pub(super) async fn answer_peer(monitor: &Monitor, request: &[u8]) -> Bytes {
    answer(monitor, request).await.unwrap_or_else(|error| {
        let reason = format!("this node does not understand the request: {error}");
        line(&Err::<(), _>(reason))
    })
}

async fn answer(monitor: &Monitor, request: &[u8]) -> serde_json::Result<Bytes> {
    let (runtimes, engine, people) = (&monitor.runtimes, &monitor.engine, &*monitor.authority);
    let (question, query) = Question::decode(request)?;
    Ok(match question {
        Question::Log => line(&logs::read_here(runtimes, from_value(query)?).await),
        Question::KeptLogs => line(&logs::read_kept(runtimes, from_value(query)?).await),
        Question::Usage => done(stats::read_here(runtimes, engine, from_value(query)?).await),
        Question::Events => done(monitor.events.read(from_value(query)?).await),
        Question::Past => line(&stats::look_back(monitor, from_value(query)?).await),
        Question::InUse => done(monitor.history.in_use()),
        Question::Role => line(
            &engine
                .ask(own_role)
                .await
                .map_err(|error| error.to_string()),
        ),
        Question::SignIn => line(&from_value::<SignIn>(query)?.answer(engine, people).await),
        Question::Redeem => line(&from_value::<Redeem>(query)?.answer(people)),
    })
}

fn done(answer: impl Serialize) -> Bytes {
    line(&Ok::<_, String>(answer))
}
