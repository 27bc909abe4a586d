//! The checks of `dunlin doctor` that say what the loss of a host would cost.

use dunlin_api::{Check, CheckStatus};
use dunlin_base::clock::wall_millis;
use dunlin_core::data::{drivers, protection, remove};
use dunlin_core::engine::Engine;

/// More rows would hide the other checks.
const MAX_ROWS: usize = 10;

pub(crate) fn checks(engine: &Engine) -> Vec<Check> {
    let active = engine
        .volumes()
        .into_iter()
        .filter(|copy| copy.counts && !copy.held.is_scratch())
        .map(|copy| copy.held.volume);
    let used = active.filter(|volume| !remove::users(engine, volume).is_empty());
    let mut all: Vec<_> = used
        .filter_map(|volume| protection::of(engine, &volume, wall_millis()))
        .collect();
    all.sort_by_key(|found| (found.lapses.is_empty(), found.safe_at));
    let rest = all.split_off(all.len().min(MAX_ROWS));
    let row = |is_ok, detail, fix| Check {
        name: "data".to_owned(),
        status: if is_ok {
            CheckStatus::Ok
        } else {
            CheckStatus::Warn
        },
        detail,
        fix,
    };
    let rows = all.into_iter().map(|found| {
        let fix = match (found.lapses.is_empty(), found.safe_at) {
            (false, _) => Some(found.lapses.join("; ")),
            (true, None) => Some("`dunlin status` says why it has no second copy".to_owned()),
            (true, Some(_)) => None,
        };
        row(fix.is_none(), found.loss, fix)
    });
    let more = rest.first().map(|next| {
        row(
            next.lapses.is_empty(),
            format!("further volumes: {}", rest.len()),
            Some("`dunlin volume inspect VOLUME` shows each".to_owned()),
        )
    });
    rows.chain(more).chain(of_drivers(engine)).collect()
}

fn of_drivers(engine: &Engine) -> impl Iterator<Item = Check> {
    let mut all = Vec::from_iter(drivers::all(engine.desired()));
    all.sort_by_key(|(_, found)| !found.asks_for_copies);
    all.into_iter().take(MAX_ROWS).map(|(volume, found)| {
        let (status, fix) = match found.asks_for_copies {
            true => (CheckStatus::Warn, "its 'backup' and 'standby' keys have no effect: remove them, and back it up in its storage"),
            false => (CheckStatus::Ok, "if that matters, back it up in its storage"),
        };
        Check {
            name: "data".to_owned(),
            status,
            detail: format!("a driver ({}) keeps {volume}, and Dunlin has no copy of it", found.driver),
            fix: Some(fix.to_owned()),
        }
    })
}
