//! Delivers alert messages, and detects problems on this host.
//!
//! `dunlin_core::alerts` decides which node sends which message. This module converts a message to the format of the
//! receiver's service ([`formats`]) and sends it ([`post`], [`mail`]), with a few retries. The engine never blocks: it
//! puts a message into a bounded queue and gets the result later.

mod formats;
mod mail;
mod matrix;
mod problems;
mod rules;
mod sites;
#[cfg(test)]
mod tests;

use std::time::Duration;

use dunlin_api::{AlertAddress, AlertService};
use dunlin_base::clock::wall_millis;
use dunlin_base::events::record_event;
use dunlin_core::alerts::Message;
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

/// Delays before the retries. After the last retry another node takes over; the total is below the engine's timeout.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

/// Sends queued messages until `stop` is cancelled.
pub async fn send_all(
    context: Monitor,
    mut messages: mpsc::Receiver<Message>,
    stop: CancellationToken,
) {
    let mut underway = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            Some(_sent) = underway.join_next() => {}
            message = messages.recv(), if underway.len() < AT_ONCE => match message {
                Some(message) => {
                    underway.spawn(answer(context.clone(), message));
                }
                None => return,
            },
        }
    }
}

async fn answer(context: Monitor, message: Message) {
    let id = message.id;
    let letter = Letter::new(&context.info.cluster.to_string(), &message, wall_millis());
    let delivered = match deliver(&context, &message.receiver, &letter).await {
        Ok(()) => true,
        Err(Undelivered {
            reason, partial, ..
        }) => {
            let name = Receiver::name(&message.receiver).unwrap_or_default();
            let text = format!("an alert has not reached {name} from here: {reason}");
            let event = Event {
                warning: true,
                text,
                slot: None,
                node: None,
            };
            record_event(&context.events, event);
            partial
        }
    };
    if let Err(error) = context.engine.notified(id, delivered) {
        tracing::debug!(%error, "the engine could not be notified that an alert was sent");
    }
}

/// Sends a letter, and retries after transient errors.
async fn deliver(
    context: &Monitor,
    receiver: &ItemKey,
    letter: &Letter,
) -> Result<(), Undelivered> {
    let address = address(context, receiver)?;
    let mut pauses = PAUSES.into_iter();
    loop {
        let reach = context
            .reach(receiver, Receiver::EVERYTHING, Protocol::Tcp)
            .await?;
        match send(&reach, &address, letter).await {
            Err(undelivered) if !undelivered.permanent => match pauses.next() {
                Some(pause) => sleep(pause).await,
                None => return Err(undelivered),
            },
            done => return done,
        }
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
    let reach = context
        .reach(receiver, Receiver::EVERYTHING, Protocol::Tcp)
        .await?;
    send(&reach, &address(context, receiver)?, &letter).await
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
            address.url.host,
            TRY.as_secs()
        ))),
    }
}
