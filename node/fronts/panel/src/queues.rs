//! The queues in which work runs or waits.

use dunlin_model::QueueStatus;
use maud::{Html, html};

use crate::words;

const SHOWN_PLACES: usize = 3;

pub(crate) fn section(queues: &[QueueStatus]) -> Html {
    let busy = Vec::from_iter(
        queues
            .iter()
            .filter(|queue| queue.running > 0 || queue.waiting > 0),
    );
    html! {
        @if !busy.is_empty() {
            section aria-labelledby="queues" {
                div.bar { h2 #queues { "Queues" } }
                table.list {
                    thead {
                        tr {
                            th scope="col" { "Queue" } th.wide scope="col" { "Weight" } th scope="col" { "Share" }
                            th scope="col" { "Running" } th scope="col" { "Waiting" } th.wide scope="col" { "Next" }
                        }
                    }
                    tbody { @for queue in busy { (row(queue)) } }
                }
            }
        }
    }
}

fn row(queue: &QueueStatus) -> Html {
    html! {
        tr {
            th scope="row" { (queue.name) }
            td.wide { (queue.settings.weight) } td { (queue.share()) } td { (queue.running) } td { (queue.waiting) }
            td.wide {
                @for next in queue.places.iter().take(SHOWN_PLACES) {
                    div { (next.place) ". " (next.service) ": " (words::plain(&next.reason)) }
                }
            }
        }
    }
}
