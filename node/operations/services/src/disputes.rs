//! Settles secrets that several nodes have written at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_api::{ChangeReport, ErrorCode, op};
use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Item, Items, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, ProjectFiles, RiskKind};

use crate::{Services, items};

/// Writes one of the versions again. The write has seen the others, so they are no longer kept.
async fn put_in_force(
    context: &Services,
    caller: &Caller,
    (known, secret): (&Items, &ItemKey),
    chosen: &Item,
) -> Answer<bool> {
    let command = Command::PutItem {
        kind: ItemKind::Secret,
        item: secret.clone(),
        new: NewItem {
            stored: chosen.stored.clone(),
            boxes: chosen.boxes.clone(),
            labels: Some(chosen.labels.clone()),
            existing: Some(true),
        },
    };
    let assumed = Assumed {
        secret: Some((secret.clone(), known.basis(secret))),
        ..Assumed::default()
    };
    let caller = &caller.accepting_kinds(&[RiskKind::ChangedPassword]);
    let engine = &context.engine;
    Ok(engine.propose_on(caller, vec![command], assumed).await?)
}

pub async fn choose(context: &Services, call: Call<op::ChooseSecret>) -> Answer<ChangeReport> {
    let secret = call.target;
    let all = |engine: &Engine| Arc::clone(&engine.desired().items);
    let known = context.engine.ask(all).await?;
    let chosen = match known.versions(&secret)[..] {
        [] => {
            let text = format!("no secret is named '{secret}'");
            return Err(Failure::new(ErrorCode::NoSuchItem, text));
        }
        [current, other, ..] if ProjectFiles::project(&secret).is_none() => {
            Arc::clone(if call.body.other { other } else { current })
        }
        _ => {
            let text = format!("secret {secret} has one value, so there is nothing to choose");
            return Err(Failure::new(ErrorCode::Refused, text));
        }
    };
    let changed = put_in_force(context, &call.caller, (&known, &secret), &chosen).await?;
    let note = "programs that read the secret only when they start need `dunlin restart --no-pull`";
    Ok(ChangeReport {
        changed,
        notes: Vec::from_iter(call.body.other.then(|| note.to_owned())),
    })
}

/// Settles the secrets whose versions have the same value. Each write seals its value with a new key, so only a node that
/// can decrypt all versions sees that.
#[derive(Default)]
pub(crate) struct Twins {
    /// The secrets whose values differ, each with the basis of the compared versions.
    differing: BTreeSet<(ItemKey, String)>,
}

impl Twins {
    pub(crate) async fn settle(&mut self, context: &Services) {
        let disputed = |engine: &Engine| {
            let desired = engine.desired();
            let open = desired.disputed_secrets().filter(|key| engine.opens(key));
            let open = open.map(|key| (key.clone(), desired.items.basis(key)));
            (open.collect::<BTreeSet<_>>(), Arc::clone(&desired.items))
        };
        let Ok((open, known)) = context.engine.ask(disputed).await else {
            return;
        };
        self.differing.retain(|one| open.contains(one));
        for one in open {
            if !self.differing.contains(&one) && !Box::pin(try_one(context, &known, &one.0)).await {
                self.differing.insert(one);
            }
        }
    }
}

/// Returns whether the values were the same, and the secret is settled.
async fn try_one(context: &Services, known: &Items, secret: &ItemKey) -> bool {
    let (versions, mut values) = (known.versions(secret), BTreeSet::new());
    for version in &versions {
        match items::version_value(context, secret, version).await {
            Ok(Some(value)) => values.insert(value),
            Ok(None) | Err(_) => return false,
        };
    }
    let caller = Caller::local(format!("merge on {}", context.name));
    match versions.first() {
        Some(current) if values.len() == 1 => {
            put_in_force(context, &caller, (known, secret), current)
                .await
                .is_ok()
        }
        _ => false,
    }
}
