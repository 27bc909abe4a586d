//! Keeps changes from a daemon that is too old for this client.
//!
//! Such a daemon ignores the fields that it does not know, so it might delete the active data instead of an older copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_model::previous_release::{UPGRADE_FIRST, is_too_old};

use super::{Client, ClientError, connection};
use crate::{ErrorBody, ErrorCode, Operation as _, Route, VersionInfo, op};

/// The operations besides `GET` that go to a daemon of any version.
const UNCHECKED: &[Route] = &[
    // They replace the daemon, or stop it for that.
    op::UploadProgram::ROUTE,
    op::StartUpgrade::ROUTE,
    op::CancelUpgrade::ROUTE,
    op::Pause::ROUTE,
    op::Halt::ROUTE,
    // They only read.
    op::Plan::ROUTE,
    op::PlanSecret::ROUTE,
    op::Images::ROUTE,
    op::ExportVolume::ROUTE,
    op::ExportData::ROUTE,
    op::CheckBackupTarget::ROUTE,
    // Docker's client negotiates its own version.
    op::DockerApi::ROUTE,
];

impl Client {
    /// Asks for the daemon's version before the first change, and refuses changes if the daemon is too old.
    #[must_use]
    pub fn with_version_check(mut self) -> Self {
        self.must_check_version = Arc::new(AtomicBool::new(true));
        self
    }

    pub(super) async fn check_version(&self, route: Route) -> Result<(), ClientError> {
        let is_change = route.method != "GET" && !UNCHECKED.contains(&route);
        if !is_change || !self.must_check_version.load(Ordering::Relaxed) {
            return Ok(());
        }
        let call = connection::call(self, "GET", op::Version::PATH, None);
        let answer = match self.within(self.timeout, call).await {
            // A role may have the right to the change but not to read. Otherwise the change gets its own refusal.
            Err(ClientError::Answered(body)) if body.code == ErrorCode::Forbidden => return Ok(()),
            answer => answer?,
        };
        let VersionInfo { version, .. } =
            serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))?;
        if is_too_old(&version) {
            let text = format!(
                "the daemon on {} runs Dunlin {version}, so nothing was changed: {UPGRADE_FIRST}",
                self.host
            );
            let body = ErrorBody::new(ErrorCode::Refused, text)
                .with_hint("`dunlin upgrade FILE` and commands that only read still work");
            return Err(ClientError::Answered(body));
        }
        self.must_check_version.store(false, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Answer, FakeDaemon};
    use crate::{ChangeResponse, SubmissionQuery, SubmissionStep, VolumeTarget};

    fn daemon(version: Answer) -> FakeDaemon {
        FakeDaemon::start(move |asked| match asked.line.as_str() {
            "GET /v1/version" => version.clone(),
            _ => Answer::json(&ChangeResponse { changed: true }),
        })
        .unwrap()
    }

    fn of_version(version: &str) -> FakeDaemon {
        daemon(Answer::json(&VersionInfo::of_this_host(version)))
    }

    fn asked(daemon: &FakeDaemon) -> Vec<String> {
        let lines = daemon.asked().into_iter().map(|asked| asked.line);
        lines
            .map(|line| line.split('?').next().unwrap().to_owned())
            .collect()
    }

    fn step(step: SubmissionStep) -> SubmissionQuery {
        SubmissionQuery {
            step,
            ..SubmissionQuery::default()
        }
    }

    #[tokio::test]
    async fn a_daemon_that_is_too_old_gets_no_change() {
        let daemon = of_version("0.4.0");
        let client = daemon.client().with_version_check();
        let volume = "shop/data".parse().unwrap();
        let refusals = [
            client.stop(&"web".parse().unwrap()).await.err(),
            client
                .submit(&step(SubmissionStep::Write), Vec::new())
                .await
                .err(),
            client
                .import_volume(&volume, &VolumeTarget::default())
                .await
                .err(),
        ];
        for refusal in refusals.map(Option::unwrap) {
            assert_eq!(refusal.code(), ErrorCode::Refused);
            assert!(refusal.to_string().contains(UPGRADE_FIRST), "{refusal}");
        }
        assert_eq!(asked(&daemon), ["GET /v1/version"; 3]);
    }

    #[tokio::test]
    async fn reads_and_upgrades_go_to_any_daemon() {
        let daemon = of_version("0.4.0");
        let client = daemon.client().with_version_check();
        // These answers do not parse; only the requests count.
        let _ = client.nodes().await;
        let _ = client.submit(&step(SubmissionStep::Plan), Vec::new()).await;
        client.cancel_upgrade().await.unwrap();
        assert_eq!(
            asked(&daemon),
            [
                "GET /v1/nodes",
                "POST /v1/submissions",
                "DELETE /v1/upgrade"
            ]
        );
    }

    #[tokio::test]
    async fn a_client_and_its_clones_ask_once() {
        let daemon = of_version("0.5.0");
        let client = daemon.client().with_version_check();
        let web = "web".parse().unwrap();
        client.clone().stop(&web).await.unwrap();
        client.stop(&web).await.unwrap();
        let stop = "POST /v1/services/default/web/stop";
        assert_eq!(asked(&daemon), ["GET /v1/version", stop, stop]);
    }

    #[tokio::test]
    async fn only_a_lacking_right_to_read_lets_a_change_pass_unchecked() {
        for (code, passes) in [(ErrorCode::Forbidden, true), (ErrorCode::Busy, false)] {
            let daemon = daemon(Answer::error(&ErrorBody::new(code, "no")));
            let client = daemon.client().with_version_check();
            assert_eq!(client.stop(&"web".parse().unwrap()).await.is_ok(), passes);
        }
    }
}
