//! Passes the questions of other nodes to their subjects.

use bytes::Bytes;
use dunlin_base::events::line;
use dunlin_base::nodes::own_role;
use dunlin_base::questions::Question;
use dunlin_members::access::logins::LoginRequest;
use dunlin_members::access::peers::own_last_uses;
use dunlin_monitor::operations::{logs, stats};
use dunlin_state::model::{NodeId, ServiceKey};
use serde::Serialize;
use serde_json::from_value;

use crate::Subjects;
use crate::panel::SignIn;

pub(super) async fn answer_peer(subjects: &Subjects, from: NodeId, request: &[u8]) -> Bytes {
    answer(subjects, from, request)
        .await
        .unwrap_or_else(|error| {
            let reason = format!("this node does not understand the request: {error}");
            line(&Err::<(), _>(reason))
        })
}

async fn answer(subjects: &Subjects, from: NodeId, request: &[u8]) -> serde_json::Result<Bytes> {
    let Subjects {
        monitor, members, ..
    } = subjects;
    let (runtimes, engine, people) = (&monitor.runtimes, &monitor.engine, &*monitor.authority);
    let (question, query) = Question::decode(request)?;
    Ok(match question {
        Question::Log | Question::KeptLogs | Question::Events => {
            within_pool(subjects, from, question, query).await?
        }
        Question::Usage => done(stats::read_here(runtimes, engine, from_value(query)?).await),

        Question::Past => line(&stats::look_back(monitor, from_value(query)?).await),
        Question::InUse => done(monitor.history.in_use()),
        Question::Role => line(
            &engine
                .ask(own_role)
                .await
                .map_err(|error| error.to_string()),
        ),
        Question::OpenId => done(
            from_value::<SignIn>(query)?
                .perform(members)
                .await
                .map_err(|failure| failure.0),
        ),
        Question::Login => done(
            from_value::<LoginRequest>(query)?
                .perform(members)
                .await
                .map_err(|failure| failure.0),
        ),
        Question::FloatingAddress => {
            done(dunlin_members::addresses::check(members, from_value(query)?).await)
        }
        Question::PollRepository => {
            dunlin_services::git::poll_here(&subjects.services, from_value(query)?);
            done(())
        }
        Question::PluginCalls => done(monitor.plugins.calls_of(&from_value(query)?)),
        Question::RepositoryState => done(
            dunlin_services::git::state_here(&subjects.services, from_value(query)?)
                .await
                .ok()
                .flatten(),
        ),
        Question::Rules => {
            let lacking = monitor.unenforced(from_value(query)?).await;
            line(&lacking.map_err(|failure| failure.0.message))
        }
        Question::LastUse => done(own_last_uses(members)),
        Question::Commands => {
            done(dunlin_members::access::peers::own_commands(members, from_value(query)?).await)
        }
        Question::ApiAddress => line(
            &people
                .directory
                .api_address
                .get()
                .ok_or("it has no --api-listen"),
        ),
    })
}

fn done(answer: impl Serialize) -> Bytes {
    line(&Ok::<_, String>(answer))
}

/// Logs go only to nodes that may run their services. So do events, which quote commands and logs.
async fn within_pool(
    subjects: &Subjects,
    from: NodeId,
    question: Question,
    query: serde_json::Value,
) -> serde_json::Result<Bytes> {
    let monitor = &subjects.monitor;
    let trust = monitor.authority.directory.view().trust;
    let may_know = |service: &ServiceKey| trust.may_know(from, service.namespace());
    let refusal = || {
        line(&Err::<(), _>(
            "the node that you ask is outside the namespace's pools; ask an admin's node",
        ))
    };
    Ok(match question {
        Question::Log => match from_value::<logs::PeerQuery>(query)? {
            query if may_know(&query.slot.service) => {
                line(&logs::read_here(&monitor.runtimes, query).await)
            }
            _ => refusal(),
        },
        Question::KeptLogs => match from_value::<logs::KeptQuery>(query)? {
            query if may_know(&query.service) => {
                line(&logs::read_kept(&monitor.runtimes, query).await)
            }
            _ => refusal(),
        },
        _ => {
            let mut past = monitor.events.read(from_value(query)?).await;
            past.records
                .retain(|event| event.service.as_ref().is_none_or(may_know));
            done(past)
        }
    })
}
