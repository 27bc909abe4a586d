//! Attaches the client of an attended run to its container, before the container starts.

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerInspectResponse, HostConfigLogConfig};
use bollard::query_parameters::AttachContainerOptions;
use futures::StreamExt as _;
use futures::future::{BoxFuture, try_join};
use tokio_util::sync::CancellationToken;

use super::Engine;
use super::start::refused;
use super::streams::{Carried, Program, Streams};
use crate::attend::{AttendError, Connection, ConsoleOrder};
use crate::{ExecStdio, StartError};

const LABEL: &str = "io.dunlin.attended";

/// Adds the client's input and terminal to the request that creates the container.
pub(super) fn apply(order: ConsoleOrder, body: &mut ContainerCreateBody) {
    body.tty = Some(order.terminal.is_some());
    body.open_stdin = Some(order.stdin);
    body.attach_stdin = Some(order.stdin);
    // Without this the program would never see the end of its input.
    body.stdin_once = Some(order.stdin);
    body.attach_stdout = Some(true);
    body.attach_stderr = Some(true);
    let labels = body.labels.get_or_insert_default();
    labels.insert(LABEL.to_owned(), "true".to_owned());
    let host = body.host_config.get_or_insert_default();
    host.console_size = order
        .terminal
        .map(|(rows, columns)| vec![rows.into(), columns.into()]);
    // The output may be a dump of a database, which belongs neither on this disk nor at a log target.
    host.log_config = Some(HostConfigLogConfig {
        typ: Some("none".to_owned()),
        config: None,
    });
}

pub(super) fn is_attended(found: &ContainerInspectResponse) -> bool {
    let config = found.config.as_ref();
    let labels = config.and_then(|config| config.labels.as_ref());
    labels.is_some_and(|labels| labels.contains_key(LABEL))
}

pub(super) struct Attached {
    container: String,
    streams: Streams,
}

pub(super) async fn open(
    engine: &Engine,
    container: &str,
    order: ConsoleOrder,
) -> Result<Attached, StartError> {
    let options = AttachContainerOptions {
        stream: true,
        stdin: order.stdin,
        stdout: true,
        stderr: true,
        ..AttachContainerOptions::default()
    };
    let attached = engine.client.attach_container(container, Some(options));
    let attached = attached.await.map_err(|error| refused("attach", &error))?;
    Ok(Attached {
        container: container.to_owned(),
        streams: Streams {
            engine: engine.clone(),
            program: Program::Main(container.to_owned()),
            terminal: order.terminal,
            output: attached.output,
            input: attached.input,
        },
    })
}

impl Connection for Attached {
    fn carry<'a>(
        self: Box<Self>,
        stdio: &'a mut ExecStdio,
        _ended: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<(), AttendError>> {
        let Self { container, streams } = *self;
        let client = streams.engine.patient();
        // An engine that restarts ends the output just as the program's exit does, and the program may go on and succeed.
        // Only this request shows the difference.
        let witness = async move {
            let broken = |why: String| AttendError::Broken(format!("the container engine {why}"));
            match std::pin::pin!(client.wait_container(&container, None))
                .next()
                .await
            {
                Some(Ok(_) | Err(Error::DockerContainerWaitError { .. })) => Ok(()),
                Some(Err(error)) => Err(broken(format!("has failed: {error}"))),
                None => Err(broken("has closed the connection".to_owned())),
            }
        };
        let carrying = async {
            match streams.carry(stdio).await {
                Carried::Ended => Ok(()),
                Carried::Cut => Err(AttendError::Cut),
                Carried::Broken(error) => Err(AttendError::Broken(error)),
            }
        };
        Box::pin(async { try_join(witness, carrying).await.map(drop) })
    }
}
