//! Follows the engine: container exits, and the engine's own outages and recoveries.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bollard::models::{ContainerConfig, ContainerState, EventMessage};
use bollard::query_parameters::EventsOptions;
use dunlin_state::model::RunId;
use futures::StreamExt as _;
use rustix::process::Signal;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::super::{Ending, signal};
use super::execute::INSPECT_LIMIT;
use super::listening::process_handle;
use super::start::status;
use super::{Engine, Inner, connect, oom, podman};

/// Interval between searches for an engine while no socket exists.
const SEEK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval while the engine's socket exists: the engine is starting.
const SEEK_INTERVAL_NEAR: Duration = Duration::from_millis(500);
/// Interval between pings to an engine that sends no events.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// An engine that answers no ping within this time is treated as gone. The timeout is long because a host that starts
/// dozens of containers at once is slow, and a missing engine affects placement.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The ping timeout for an engine that has failed to report an exit. It may be hung, and its containers are needed.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the engine to report the exit of a container after its program is gone. The engine usually
/// takes about 0.1 s, and its report is preferred because it has the exit code.
const PATIENCE: Duration = Duration::from_secs(3);
/// The longer wait for an engine that answers pings. On a slow host that was short of memory, Docker took 8 s.
const LONG_PATIENCE: Duration = Duration::from_secs(20);
/// Exit code of a program that was ended by SIGKILL.
const KILLED: i32 = 137;
/// Number of pings between two full comparisons of the containers, in case an event was lost.
const PINGS_PER_REVIEW: u32 = 12;
/// Number of pings until the next comparison when an event has probably been lost. The first ping is sent at once, the
/// second five seconds later.
const PINGS_UNTIL_SURE: u32 = 2;
/// Delay between a container's removal and the cleanup that follows, because other containers of its project are
/// usually removed too.
const REMOVALS_PAUSE: Duration = Duration::from_millis(100);
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// Seconds of past events that a new event stream requests, so that there is no gap between the stream and the list
/// taken after it opens.
const OVERLAP_S: u64 = 2;

/// Signals that ask a program to exit, whatever its image's stop signal is: SIGINT, SIGQUIT, SIGKILL, SIGTERM. Other
/// signals may only ask it to reload its configuration.
const ENDING_SIGNALS: [i32; 4] = [2, 3, 9, 15];

impl Inner {
    /// Follows the engine's events; never returns.
    pub(super) async fn follow(self: Arc<Self>) {
        loop {
            let engine = match self.client() {
                Some(engine) => engine,
                None => self.seek().await,
            };
            let reason = self.follow_one(&engine).await;
            // An engine that shuts down stops its containers in the same way as a person does.
            self.waiters.forget_outside_stops();
            if ping(&engine, DOUBT_TIMEOUT).await {
                warn!(reason, "lost the engine's event stream; opening another");
            } else {
                warn!(reason, "the container engine has stopped answering");
                self.engine.send_replace(None);
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    /// Completes when the engine should have reported an exit that has just happened. That is sooner if the engine does
    /// not answer pings.
    pub(super) async fn silence(&self) {
        let began = Instant::now();
        while began.elapsed() < LONG_PATIENCE {
            let asked = Instant::now();
            let answers = match self.client() {
                Some(engine) => ping(&engine, PATIENCE).await,
                None => tokio::time::timeout(PATIENCE, self.any_engine())
                    .await
                    .is_ok(),
            };
            sleep_until(asked + PATIENCE).await;
            if !answers {
                return;
            }
        }
    }

    /// Whether a container's main process is running. The engine may still report it as running for a while after it
    /// has exited.
    pub(super) async fn goes_on(&self, container: &str) -> bool {
        let Some(engine) = self.client() else {
            return false;
        };
        let found = tokio::time::timeout(INSPECT_LIMIT, engine.inspect(container)).await;
        let state = found
            .ok()
            .and_then(Result::ok)
            .and_then(|found| found.state);
        state.is_some_and(|state| {
            let pid = state.pid.filter(|_| !engine.remote);
            state.running == Some(true) && pid.is_none_or(process_handle::runs)
        })
    }

    async fn seek(&self) -> Engine {
        let began = Instant::now();
        loop {
            let may_change = began.elapsed() > connect::LOYALTY;
            if let Some(engine) = self.places.connect(connect::LATER, may_change).await {
                info!(version = engine.version, "a container engine answers");
                self.engine.send_replace(Some(engine.clone()));
                return engine;
            }
            let pause = if self.places.may_come() {
                SEEK_INTERVAL_NEAR
            } else {
                SEEK_INTERVAL
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Follows one event stream until it is lost; returns the reason.
    async fn follow_one(&self, engine: &Engine) -> String {
        let mut events = pin!(engine.client.events(Some(self.subscription())));
        if let Err(error) = self.compare(engine).await {
            return error.to_string();
        }
        self.networks.list(engine).await;
        let mut pings = tokio::time::interval(PING_INTERVAL);
        // The stream opens on the first read, and its start time comes from this host's clock, which may differ from
        // the engine's. That matters right after an engine starts, when many containers exit.
        let mut until_review = PINGS_UNTIL_SURE;
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(Ok(event)) => self.event(engine, event).await,
                    Some(Err(error)) => return error.to_string(),
                    None => return "it was closed".to_owned(),
                },
                () = self.networks.wanted() => self.networks.list(engine).await,
                () = self.removals.notified() => {
                    until_review = 1;
                    pings.reset_after(REMOVALS_PAUSE);
                }
                () = self.doubts.notified() => {
                    if !ping(engine, DOUBT_TIMEOUT).await {
                        return "it has not reported the end of a container, and does not answer".to_owned();
                    }
                }
                _ = pings.tick() => {
                    if !ping(engine, PING_TIMEOUT).await {
                        return "no answer to a ping".to_owned();
                    }
                    until_review -= 1;
                    if until_review == 0 || self.lacks_rules().await {
                        until_review = PINGS_PER_REVIEW;
                        if let Err(error) = self.compare(engine).await {
                            return error.to_string();
                        }
                    }
                }
            }
        }
    }

    fn subscription(&self) -> EventsOptions {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |d| d.as_secs());
        let mut filters = self.owner.filter();
        let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect();
        filters.insert("type".to_owned(), words(&["container"]));
        // Podman calls these events `died` and `remove`.
        filters.insert(
            "event".to_owned(),
            words(&["kill", "die", "died", "destroy", "remove", "start", "oom"]),
        );
        EventsOptions {
            since: Some(now.saturating_sub(OVERLAP_S).to_string()),
            until: None,
            filters: Some(filters),
        }
    }

    async fn event(&self, engine: &Engine, event: EventMessage) {
        let actor = event.actor.unwrap_or_default();
        let Some(container) = actor.id else {
            return;
        };
        let attributes = actor.attributes.unwrap_or_default();
        match event.action.as_deref() {
            Some("start") => {
                let name = self.given_names.attempt_of(&container);
                let name = name.as_ref().or(attributes.get("name"));
                let name = name.map_or("", String::as_str);
                // Podman sends the events of containers that have any one of the labels.
                let is_own = self.owner.read(&attributes, None).is_some();
                if is_own && self.is_stray(engine, &container, name).await {
                    self.strays.notify_one();
                }
                return;
            }
            Some("kill") => {
                let signal = attributes.get("signal").and_then(|s| s.parse().ok());
                if let Some(signal) = signal {
                    self.waiters.note_signal(&container, signal);
                }
                // Podman has this event only for `podman kill`.
                if engine.is_podman {
                    self.waiters.note_own_stop(&container);
                }
                return;
            }
            Some("destroy" | "remove") => self.waiters.forget_outside_stop(&container),
            Some("oom") => {
                if let Some(labelled) = self.owner.read(&attributes, None) {
                    self.oom_kills.note(container, labelled.id.slot);
                }
                return;
            }
            Some(_) | None => {}
        }
        if !self.waiters.has(&container) {
            return;
        }
        let code = attributes
            .get("exitCode")
            .or_else(|| attributes.get("containerExitCode"))
            .and_then(|code| code.parse().ok());
        self.review(engine, &container, code.map(|code| (code, &attributes)))
            .await;
    }

    /// Inspects a container that may have exited, and notifies its waiters. `reported` holds the exit code and labels
    /// from the exit event, if there was one.
    pub(super) async fn review(
        &self,
        engine: &Engine,
        container: &str,
        reported: Option<(i32, &HashMap<String, String>)>,
    ) {
        let code = reported.map(|(code, _)| Ending::Exited { code, oom: false });
        let ending = match engine.inspect(container).await {
            Ok(found) => {
                let state = found.state.clone().unwrap_or_default();
                let mut ending = match state.running {
                    // The event reported the exit of an earlier run of this container.
                    Some(true) if self.is_awaited_start(container, &state) => None,
                    // Another program has restarted the container, which may have a new address now. The next attempt
                    // takes it over.
                    Some(true) => code.or(Some(Ending::Lost)),
                    Some(false) | None => ending(&state).or(code),
                };
                if let Some(Ending::Exited {
                    code: KILLED,
                    oom: is_oom,
                }) = &mut ending
                {
                    *is_oom |= oom::take_kill(container);
                }
                if engine.is_podman
                    && matches!(ending, Some(Ending::Exited { code: 0, .. }))
                    // A restart clears Podman's record of the stop.
                    && (!self.is_awaited_start(container, &state) || podman::was_signalled(engine, container).await)
                {
                    self.waiters.note_signal(container, Signal::TERM.as_raw());
                }
                let config = found.config.unwrap_or_default();
                if ending.is_some() && self.was_stopped(engine, container, &config).await {
                    self.waiters.note_outside_stop(container);
                }
                ending.map(|end| self.judged(container, &config, end, reported.is_some()))
            }
            Err(error) if status(&error) == Some(404) => Some(code.unwrap_or(Ending::Lost)),
            // An engine that is shutting down reports its containers' exits but answers no requests. Without an event,
            // the next comparison finds the exit.
            Err(_) => reported.map(|(code, labels)| {
                let config = ContainerConfig {
                    labels: Some(labels.clone()),
                    ..ContainerConfig::default()
                };
                let end = Ending::Exited { code, oom: false };
                self.judged(container, &config, end, false)
            }),
        };
        if let Some(ending) = ending {
            self.sources.forget(container);
            self.translation.forget(container);
            self.clients.forget(container);
            self.guarding.container_ended();
            self.waiters.settle(container, ending);
        }
    }

    /// Whether the container has ended by a stop, rather than by a kill or by itself.
    async fn was_stopped(
        &self,
        engine: &Engine,
        container: &str,
        config: &ContainerConfig,
    ) -> bool {
        if engine.is_podman {
            return podman::was_signalled(engine, container).await;
        }
        let own = config.stop_signal.as_deref().and_then(signal::parse);
        let own = own.unwrap_or(Signal::TERM);
        self.waiters.was_just_sent(container, own.as_raw())
    }

    /// Whether a container runs that no task knows. It may have exited since the event or list that names it.
    async fn is_stray(&self, engine: &Engine, container: &str, name: &str) -> bool {
        let is_unknown = || {
            self.waiters.is_stray(container, name)
                && !self.pods.has_companion(|id| self.owner.name(id) == name)
        };
        is_unknown() && runs(engine, container).await && is_unknown()
    }

    fn is_awaited_start(&self, container: &str, state: &ContainerState) -> bool {
        let began = state.started_at.as_deref();
        self.waiters.is_same_start(container, began)
    }

    /// Classifies a container's exit for the restart decision. Exit code 0 does not count as success if the container
    /// was stopped from outside, or if it ended with the engine or the host, so that the exit was not `seen`. Job runs
    /// keep their exit code, because they know when they are done.
    pub(super) fn judged(
        &self,
        container: &str,
        config: &ContainerConfig,
        ending: Ending,
        seen: bool,
    ) -> Ending {
        let Ending::Exited {
            code: 0,
            oom: false,
        } = ending
        else {
            return ending;
        };
        let labels = config.labels.as_ref();
        let read = labels.and_then(|labels| self.owner.read(labels, None));
        let serves = read.is_some_and(|r| {
            RunId::of_service(&r.id.slot.service).is_none() && !r.id.slot.service.is_companion()
        });
        let own = config.stop_signal.as_deref();
        let own = own.and_then(signal::parse).map(Signal::as_raw);
        let ends = |signal: &i32| ENDING_SIGNALS.contains(signal) || Some(*signal) == own;
        let (is_stopping, signal) = self.waiters.asked(container);
        match signal.filter(ends) {
            _ if !serves || is_stopping => ending,
            Some(signal) => by_signal(signal),
            None if seen => ending,
            None => by_signal(Signal::TERM.as_raw()),
        }
    }

    /// Compares the running containers with the expected ones, to find missed events.
    async fn compare(&self, engine: &Engine) -> Result<(), bollard::errors::Error> {
        // Take the waiters before the list, so that a container created after the list does not appear to be missing.
        let waited = self.waiters.all();
        let filters = self.owner.filter();
        let list = engine.list(&filters).await?;
        self.tear_down(engine, &list).await;
        let mut running = HashMap::new();
        for container in list {
            let is_running = container.state.is_some_and(is_alive);
            let name = container.names.unwrap_or_default().into_iter().next();
            let name = name.unwrap_or_default().trim_start_matches('/').to_owned();
            if let Some(id) = container.id.filter(|_| is_running) {
                running.insert(id, name);
            }
        }
        for container in waited {
            if !running.contains_key(&container) {
                self.review(engine, &container, None).await;
            }
        }
        let mut strays = false;
        for (container, name) in &running {
            strays = strays || self.is_stray(engine, container, name).await;
        }
        if self.waiters.take_owed() || strays {
            self.strays.notify_one();
        }
        Ok(())
    }
}

fn by_signal(signal: i32) -> Ending {
    Ending::Exited {
        code: 128 + signal,
        oom: false,
    }
}

async fn runs(engine: &Engine, container: &str) -> bool {
    let found = engine.inspect(container).await.ok();
    found.and_then(|found| found.state?.running) == Some(true)
}

async fn ping(engine: &Engine, limit: Duration) -> bool {
    let answer = tokio::time::timeout(limit, engine.client.ping()).await;
    matches!(answer, Ok(Ok(_)))
}

/// Whether a listed container is running, or counts as running.
pub(super) fn is_alive(state: bollard::models::ContainerSummaryStateEnum) -> bool {
    use bollard::models::ContainerSummaryStateEnum as State;
    matches!(
        state,
        State::RUNNING | State::PAUSED | State::RESTARTING | State::STOPPING
    )
}

/// How a container has ended; `None` while it runs or has not been started.
pub(super) fn ending(state: &ContainerState) -> Option<Ending> {
    use bollard::models::ContainerStateStatusEnum as Status;
    match state.status? {
        Status::EXITED | Status::STOPPED | Status::DEAD | Status::REMOVING => {
            let code = state.exit_code.and_then(|code| i32::try_from(code).ok());
            let code = code.unwrap_or(255);
            Some(Ending::Exited {
                code,
                // Some engines also set this flag if a process other than the main one was killed long ago.
                oom: state.oom_killed == Some(true) && code == KILLED,
            })
        }
        Status::EMPTY
        | Status::CREATED
        | Status::RUNNING
        | Status::PAUSED
        | Status::RESTARTING
        | Status::STOPPING => None,
    }
}
