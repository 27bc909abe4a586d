//! Delivers alert messages, and detects problems on this host.
//!
//! `dunlin_core::alerts` decides which node sends which message. This module converts a message to the format of the
//! receiver's service ([`formats`]) and sends it ([`post`], [`mail`]), with a few retries. The engine never blocks: it
//! puts a message into a bounded queue and gets the result later.

mod formats;
mod losses;
mod mail;
mod matrix;
mod problems;
mod rules;
mod sites;
#[cfg(test)]
mod tests;

pub(crate) use problems::{LIMIT_IGNORED, problem};

use std::time::Duration;

use dunlin_api::{AlertAddress, AlertService};
use dunlin_base::clock::wall_millis;
use dunlin_base::events::record_event;
use dunlin_core::alerts::{Alert, Message};
use dunlin_core::io::Event;
use dunlin_outbound::Reach;
use dunlin_state::model::{ItemKey, Protocol, Receiver};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::formats::Letter;
use crate::Monitor;
use crate::post::{self, Undelivered};

pub(crate) use problems::watch;

/// Capacity of the send queue. The engine queues one message per receiver every few seconds.
pub const QUEUE: usize = 64;

/// Maximum concurrent deliveries.
const AT_ONCE: usize = 16;

/// Timeout of one attempt. Web services answer within a second, mail servers within several.
const TRY: Duration = Duration::from_secs(12);

/// Delays before the retries. After the last retry another node takes over.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

/// Timeout of all attempts. It is below the engine's timeout.
const ALL_TRIES: Duration = Duration::from_secs(57);

/// Seconds before each retry for the recipients that a mail server has deferred. Greylisting lasts for minutes.
const DEFERRALS: [u64; 6] = [10, 60, 300, 600, 1_200, 1_800];

/// Sends queued messages until `stop` is cancelled.
pub async fn send_all(
    context: Monitor,
    mut messages: mpsc::Receiver<Message>,
    stop: CancellationToken,
) {
    let (mut underway, mut deferred) = (JoinSet::new(), JoinSet::new());
    let mut has_failed = false;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(_sent) = deferred.join_next() => {}
            Some(outcome) = underway.join_next() => {
                has_failed = matches!(outcome, Ok(Outcome::Failed));
                if let Ok(Outcome::Deferred(receiver, letter)) = outcome
                    && deferred.len() < QUEUE
                {
                    deferred.spawn(send_deferred(context.clone(), receiver, letter));
                }
            }
            message = messages.recv(), if underway.len() < AT_ONCE => match message {
                Some(message) => {
                    underway.spawn(answer(context.clone(), message, has_failed));
                }
                None => return,
            },
        }
    }
}

enum Outcome {
    Delivered,
    Failed,
    /// Some recipients have the mail, so the engine does not repeat it for the others.
    Deferred(ItemKey, Letter),
}

async fn answer(context: Monitor, message: Message, follows_failure: bool) -> Outcome {
    let mut letter = Letter::new(&context.info.cluster.to_string(), &message, wall_millis());
    let sent = timeout(
        ALL_TRIES,
        deliver(&context, &message, &letter, follows_failure),
    )
    .await;
    let sent = sent.unwrap_or_else(|_elapsed| Err(Undelivered::transient("it does not answer")));
    let outcome = match sent.inspect_err(|fault| warn(&context, &message.receiver, fault)) {
        Err(fault) if !fault.partial => Outcome::Failed,
        Err(fault) if !fault.deferred.is_empty() => {
            letter.only = fault.deferred;
            Outcome::Deferred(message.receiver, letter)
        }
        _ => Outcome::Delivered,
    };
    if let Err(error) = context
        .engine
        .notified(message.id, !matches!(outcome, Outcome::Failed))
    {
        tracing::debug!(%error, "the engine could not be notified that an alert was sent");
    }
    outcome
}

fn warn(context: &Monitor, receiver: &ItemKey, fault: &Undelivered) {
    let name = Receiver::name(receiver).unwrap_or_default();
    let event = Event {
        warning: true,
        text: format!(
            "an alert has not reached {name} from here: {}",
            fault.reason
        ),
        slot: None,
        node: None,
    };
    record_event(&context.events, event);
}

async fn send_deferred(context: Monitor, receiver: ItemKey, mut letter: Letter) {
    for pause in DEFERRALS {
        sleep(Duration::from_secs(pause)).await;
        let Err(fault) = send_once(&context, &receiver, &letter).await else {
            return;
        };
        warn(&context, &receiver, &fault);
        if !fault.deferred.is_empty() {
            letter.only = fault.deferred;
        } else if fault.permanent {
            return;
        }
    }
}

/// Sends a letter, and retries after transient errors.
async fn deliver(
    context: &Monitor,
    message: &Message,
    letter: &Letter,
    mut follows_failure: bool,
) -> Result<(), Undelivered> {
    let address = address(context, &message.receiver)?;
    let lost: Vec<_> = message.alerts.iter().filter_map(Alert::lost_node).collect();
    let mut pauses = PAUSES.into_iter();
    loop {
        let reach = context
            .reach(&message.receiver, Receiver::EVERYTHING, Protocol::Tcp)
            .await?;
        let attempt = async {
            losses::confirm(context, &lost, (&reach, &address.url), follows_failure).await?;
            send(&reach, &address, letter).await
        };
        match attempt.await {
            Err(undelivered) if !undelivered.permanent => match pauses.next() {
                Some(pause) => sleep(pause).await,
                None => return Err(undelivered),
            },
            done => return done,
        }
        follows_failure = true;
    }
}

/// Decrypts the secret that holds the receiver's address.
fn address(context: &Monitor, receiver: &ItemKey) -> Result<AlertAddress, Undelivered> {
    let value = context.vault.value(receiver);
    let value = value.ok_or_else(|| {
        Undelivered::permanent("this node does not have the key to the receiver's address yet")
    })?;
    let text = String::from_utf8_lossy(&value);
    let address = text.parse::<AlertAddress>();
    address.map_err(|error| Undelivered::permanent(error.to_string()))
}

/// Sends a test message, without retries.
pub(crate) async fn test(context: &Monitor, receiver: &ItemKey) -> Result<(), Undelivered> {
    let letter = Letter::test(&context.info.cluster.to_string(), wall_millis());
    send_once(context, receiver, &letter).await
}

async fn send_once(
    context: &Monitor,
    receiver: &ItemKey,
    letter: &Letter,
) -> Result<(), Undelivered> {
    let reach = context
        .reach(receiver, Receiver::EVERYTHING, Protocol::Tcp)
        .await?;
    send(&reach, &address(context, receiver)?, letter).await
}

async fn send(reach: &Reach, address: &AlertAddress, letter: &Letter) -> Result<(), Undelivered> {
    let sending = async {
        match address.service {
            AlertService::Matrix => matrix::send(reach, address, letter).await,
            AlertService::Mail => mail::send(reach, address, letter).await,
            _ => {
                let body = formats::body(address, letter);
                post::json(reach, &address.url, &formats::path(address), &[], &body).await
            }
        }
    };
    match timeout(TRY, sending).await {
        Ok(done) => done,
        Err(_elapsed) => Err(Undelivered::transient(format!(
            "{} does not answer within {} s",
            address.url.authority(),
            TRY.as_secs()
        ))),
    }
}
