//! Metrics for the age of this node's standby copies of volumes.

use dunlin_base::Caller;
use dunlin_state::model::StandbyCopy;

use super::text::{Kind, Text};
use crate::Monitor;

pub(super) async fn find(context: &Monitor, caller: &Caller) -> Vec<StandbyCopy> {
    let copies = context.engine.ask(|engine| engine.report().copies).await;
    let mut copies = copies.unwrap_or_default();
    copies.retain(|copy| caller.sees(copy.volume.namespace()));
    copies
}

pub(super) fn write(text: &mut Text, copies: &[StandbyCopy]) {
    if copies.is_empty() {
        return;
    }
    text.family(
        "dunlin_volume_standby_timestamp_seconds",
        Kind::Gauge,
        "When the standby copy here last matched the volume's data, in seconds since 1970.",
    );
    for StandbyCopy { volume, at, .. } in copies {
        let name = volume.local_name();
        let labels = [("namespace", volume.namespace()), ("volume", name.as_str())];
        text.value(&labels, at / 1_000);
    }
}
