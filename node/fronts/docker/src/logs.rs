//! Logs of services and tasks, from the daemon's own operation.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{Empty, LogQuery, LogRecord, LogStream};
use dunlin_base::{Answer, Call};
use dunlin_state::model::{NodeId, Slot};
use dunlin_swarm::{Cluster, Listed, invalid, time};
use futures::StreamExt;

use crate::exchange::{Exchange, Reply, produce, streamed};

/// How often a silent log checks that its service still exists.
const RECHECK: Duration = Duration::from_secs(2);
/// The stream on which Docker's clients expect the server's own errors.
const SYSTEM: u8 = 3;

struct Format {
    /// Standard output and standard error.
    streams: [bool; 2],
    timestamps: bool,
    details: bool,
    /// A terminal has no frames.
    is_raw: bool,
}

pub(crate) async fn follow(exchange: &mut Exchange, kind: &str, name: &str) -> Answer<Reply> {
    let cluster = exchange.look().await?;
    let (listed, slot) = match kind {
        "services" => (cluster.service(name)?, None),
        _ => cluster
            .task(&Vec::from_iter(cluster.services()), name)
            .map(|task| (task.listed.clone(), Some(task.slot.slot.to_string())))?,
    };
    let format = Format {
        streams: ["stdout", "stderr"].map(|name| exchange.flag(name)),
        timestamps: exchange.flag("timestamps"),
        details: exchange.flag("details"),
        is_raw: listed
            .service
            .spec
            .container
            .as_ref()
            .is_some_and(|options| options.tty),
    };
    if format.streams == [false; 2] {
        return Err(invalid("Bad parameters: you must choose at least one stream").into());
    }
    let (tail, since) = (exchange.text("tail").parse().ok(), exchange.time("since")?);
    // Lines of a removed service of the same name are older. Clocks of nodes differ a little.
    let record = listed.service.spec.policy.docker.as_ref();
    let born = record.map_or(0, |record| record.created.saturating_sub(1_000));
    let previous = tail.is_none() && listed.service.rollout.previous.is_some();
    let since = since.max(previous.then_some(born)).filter(|at| *at > 0);
    let query = LogQuery {
        container: None,
        slot,
        tail,
        since,
        previous,
        follow: exchange.flag("follow"),
        grep: None,
    };
    let (front, caller) = (exchange.front.clone(), exchange.access.caller.clone());
    let mut pieces = dunlin_monitor::operations::logs::stream(
        &front.monitor,
        Call::new(caller.clone(), listed.key, query, Empty {})?,
    )
    .await?;
    let lines = produce(async move |sink| {
        let mut missing = Vec::new();
        while let Some(Ok(piece)) = tokio::time::timeout(RECHECK, pieces.next())
            .await
            .unwrap_or(Some(Ok(bytes::Bytes::new())))
        {
            let cluster = front.look(&caller).await?;
            let Ok(listed) = cluster.service(&listed.id) else {
                break;
            };
            sink.send(format.lines(&cluster, &listed, &piece, &mut missing))
                .await;
        }
        if !missing.is_empty() {
            let text = format!(
                "incomplete log stream: cannot reach {}\n",
                missing.join(", ")
            );
            sink.send(format.frame(SYSTEM, &text)).await;
        }
        Ok(())
    });
    streamed("application/vnd.docker.raw-stream", lines)
}

impl Format {
    fn frame(&self, stream: u8, text: &str) -> Vec<u8> {
        match self.is_raw {
            true => text.into(),
            false => [
                &[stream, 0, 0, 0],
                &(text.len() as u32).to_be_bytes(),
                text.as_bytes(),
            ]
            .concat(),
        }
    }

    fn lines(
        &self,
        cluster: &Cluster,
        listed: &Listed,
        records: &[u8],
        missing: &mut Vec<String>,
    ) -> Vec<u8> {
        // The client looks each task up, so a line names the newest one of its slot.
        let mut tasks: BTreeMap<(Slot, Option<NodeId>), String> = BTreeMap::new();
        for task in cluster.tasks(std::slice::from_ref(listed)) {
            for node in [task.node, None] {
                tasks
                    .entry((task.slot.slot, node))
                    .or_insert_with(|| task.id());
            }
        }
        let mut frames = Vec::new();
        for record in serde_json::Deserializer::from_slice(records)
            .into_iter()
            .map_while(Result::ok)
        {
            match record {
                LogRecord::Line {
                    slot,
                    node,
                    stream,
                    at,
                    text,
                    ..
                } => {
                    let is_error = stream == LogStream::Stderr;
                    let task = tasks.get(&(slot, Some(node))).or(tasks.get(&(slot, None)));
                    let Some(task) = task.filter(|_| self.streams[usize::from(is_error)]) else {
                        continue;
                    };
                    let mut line = if self.timestamps {
                        time(at) + " "
                    } else {
                        String::new()
                    };
                    if self.details {
                        line += &format!(
                            "com.docker.swarm.node.id={node},com.docker.swarm.service.id={},com.docker.swarm.task.id={task} ",
                            listed.id
                        );
                    }
                    frames.extend(self.frame(1 + u8::from(is_error), &(line + &text + "\n")));
                }
                LogRecord::Unreachable { node_name, .. } if !missing.contains(&node_name) => {
                    missing.push(node_name)
                }
                LogRecord::Unreachable { .. } | LogRecord::Skipped { .. } => {}
            }
        }
        frames
    }
}
