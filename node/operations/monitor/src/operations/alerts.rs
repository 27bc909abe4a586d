//! Alert receivers and the alerts that were sent to them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dunlin_api::{AlertList, AlertReceiver, ChangeResponse, ErrorCode, OpenAlert, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Item, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, Notice, NoticeStage, Receiver};

use super::outside::Purpose;
use crate::{Monitor, alerts};

/// Maximum duration of a silence. For a longer one, remove the receiver.
const MAX_SILENCE_MS: u64 = 366 * 24 * 3_600_000;

pub async fn list(context: &Monitor, call: Call<op::Alerts>) -> Answer<AlertList> {
    let caller = call.caller;
    let seen = move |key: &ItemKey| match key.namespace() {
        Receiver::EVERYTHING => caller.confined().is_none(),
        namespace => caller.sees(namespace),
    };
    Ok(context.engine.ask(move |engine| show(engine, seen)).await?)
}

fn show(engine: &Engine, seen: impl Fn(&ItemKey) -> bool) -> AlertList {
    let mut last: BTreeMap<(&ItemKey, &str), &Notice> = BTreeMap::new();
    let notices = engine
        .observed()
        .flat_map(|register| &register.report.notices);
    for notice in notices.filter(|notice| seen(&notice.receiver)) {
        // Nodes copy notices from other nodes, with a later time, so the earliest is the original.
        let order = |n: &Notice| (n.episode, n.solved, n.stage, Reverse(n.at));
        let known = last
            .entry((&notice.receiver, notice.alert.as_str()))
            .or_insert(notice);
        if order(notice) > order(known) {
            *known = notice;
        }
    }
    let secrets = engine.desired().items.secrets.iter();
    let receivers = secrets
        .filter(|(key, item)| seen(key) && Receiver::is(key, &item.labels))
        .filter_map(|(key, item)| {
            let own = last.values().filter(|notice| notice.receiver == *key);
            let newest = own.max_by_key(|notice| notice.at);
            receiver(key, item, newest.copied())
        });
    let receivers = receivers.collect();
    let open = last.values().filter(|notice| !notice.solved);
    let mut open: Vec<OpenAlert> = open
        .map(|notice| OpenAlert {
            name: notice.alert.clone(),
            text: notice.text.clone(),
            since: notice.at,
            receiver: Receiver::name(&notice.receiver)
                .unwrap_or_default()
                .to_owned(),
            stage: notice.stage,
        })
        .collect();
    open.sort_by_key(|alert| alert.since);
    AlertList { receivers, open }
}

fn receiver(key: &ItemKey, item: &Item, last: Option<&Notice>) -> Option<AlertReceiver> {
    let label = |name: &str| item.labels.get(name);
    let until = label(Receiver::SILENT_UNTIL).and_then(|until| until.parse::<u64>().ok());
    let namespace = key.namespace();
    Some(AlertReceiver {
        name: Receiver::name(key)?.to_owned(),
        secret: key.clone(),
        namespace: (namespace != Receiver::EVERYTHING).then(|| namespace.to_owned()),
        address: label(Receiver::SHOWN).cloned().unwrap_or_default(),
        silent_until: until.filter(|until| *until > wall_millis()),
        last: last.map(|notice| notice.at),
        failing: last.is_some_and(|notice| notice.stage == NoticeStage::Failed),
    })
}

/// Sends a test message to a receiver.
pub async fn test(context: &Monitor, call: Call<op::TestAlert>) -> Answer<ChangeResponse> {
    let path = call.target;
    let (name, key, _) = Purpose::Alerts.find(context, path).await?;
    match alerts::test(context, &key).await {
        Ok(()) => Ok(ChangeResponse { changed: true }),
        Err(undelivered) => {
            let text = format!("the message has not reached {name}: {}", undelivered.reason);
            Err(Failure::new(ErrorCode::Refused, text))
        }
    }
}

pub async fn silence(context: &Monitor, call: Call<op::SilenceAlert>) -> Answer<ChangeResponse> {
    let (caller, path, request) = (call.caller, call.target, call.body);
    if request.for_ms > MAX_SILENCE_MS {
        let text = "a receiver can be silenced for a year at most; `dunlin alert rm` removes it";
        return Err(Failure::new(ErrorCode::Invalid, text));
    }
    let (_, item, known) = Purpose::Alerts.find(context, path).await?;
    let mut labels = known.labels.clone();
    labels.remove(Receiver::SILENT_UNTIL);
    if request.for_ms > 0 {
        let until = wall_millis().saturating_add(request.for_ms);
        labels.insert(Receiver::SILENT_UNTIL.to_owned(), until.to_string());
    }
    let command = Command::PutItem {
        kind: ItemKind::Secret,
        item,
        new: NewItem {
            stored: known.stored.clone(),
            boxes: known.boxes.clone(),
            labels: Some(labels),
            existing: Some(true),
        },
    };
    context.change(&caller, command).await
}
