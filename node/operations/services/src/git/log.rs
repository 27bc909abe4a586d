//! The log of a deploy. The fetching node keeps it in memory while it grows, and stores its end with the result.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{ErrorCode, ExecFrame, GitLog, GitPhase, op};
use dunlin_base::streams::frames::{self, Frames};
use dunlin_base::streams::{Destination, Stream, StreamRequest};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_state::model::ProjectKey;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::records::{self, MAX_LOG};
use crate::Services;

const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<GitLog>>);

impl Log {
    fn lock(&self) -> MutexGuard<'_, GitLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self, run: u64) {
        *self.lock() = GitLog {
            run,
            ..GitLog::default()
        };
    }

    pub(super) fn line(&self, text: impl AsRef<str>) {
        let (mut log, text) = (self.lock(), text.as_ref().trim_end());
        log.text.extend([text, "\n"]);
        log.next += text.len() as u64 + 1;
        if log.text.len() > 2 * MAX_LOG {
            let cut = log.text.floor_char_boundary(log.text.len() - MAX_LOG);
            log.text.drain(..cut);
        }
    }

    pub(super) fn from(&self, offset: u64) -> GitLog {
        let log = self.lock();
        let new = usize::try_from(log.next.saturating_sub(offset)).unwrap_or(usize::MAX);
        GitLog {
            text: log.text[log
                .text
                .floor_char_boundary(log.text.len().saturating_sub(new))..]
                .to_owned(),
            ..*log
        }
    }
}

pub async fn serve_log(context: &Services, mut stream: Stream, project: &ProjectKey, from: u64) {
    let text =
        serde_json::to_vec(&context.git.log(project).map(|log| log.from(from))).unwrap_or_default();
    let sent = async {
        for piece in text.chunks(32 << 10) {
            frames::write(&mut stream, &ExecFrame::Output(piece.to_vec().into())).await?;
        }
        frames::write(&mut stream, &ExecFrame::Exit(0)).await?;
        stream.shutdown().await
    };
    let _gone = timeout(PATIENCE, sent).await;
}

async fn live(
    context: &Services,
    caller: &Caller,
    project: &ProjectKey,
    from: u64,
) -> Option<GitLog> {
    let asked = project.clone();
    let to = context
        .engine
        .ask(move |engine| {
            Some(Destination::of(
                engine.register(dunlin_core::git::fetcher(engine, &asked)?)?,
            ))
        })
        .await
        .ok()??;
    let stream = timeout(
        PATIENCE,
        context
            .streams
            .open_for(caller, &to, StreamRequest::GitLog(project.clone(), from)),
    )
    .await
    .ok()?
    .ok()?;
    serde_json::from_slice(&Frames::new(stream).output(&to, PATIENCE).await.ok()?).ok()?
}

pub async fn log(context: &Services, call: Call<op::RepositoryLog>) -> Answer<GitLog> {
    let (project, runs) = (
        &call.target,
        records::read(context, &call.target).await?.1.runs,
    );
    let run = call
        .query
        .run
        .or(runs.first().map(|last| last.number))
        .unwrap_or_default();
    let running = runs
        .first()
        .is_some_and(|last| last.number == run && last.phase == GitPhase::Running);
    if let Some(log) = Box::pin(live(context, &call.caller, project, call.query.from))
        .await
        .filter(|log| log.run == run && run > 0)
    {
        return Ok(GitLog { running, ..log });
    }
    let text = records::logs(context, project)
        .await?
        .remove(&run)
        .or(running.then(String::new));
    let text = text.ok_or_else(|| {
        Failure::new(
            ErrorCode::NoSuchItem,
            format!("{project} has no such log: only the newest are kept"),
        )
    })?;
    Ok(GitLog {
        run,
        text,
        next: 0,
        running,
    })
}
