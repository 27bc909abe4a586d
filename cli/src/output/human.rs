//! Human-readable formatting of numbers.

use dunlin_state::model::human::{self, Span};
pub use dunlin_state::model::human::{timestamp, to_the_second};

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;

/// A span of milliseconds in its greatest unit, rounded down: `12s`, `3m`, `5h`, `9d`.
pub fn age(ms: u64) -> String {
    Span::of(ms).short()
}

/// A span of milliseconds with the precision of a stop-watch: `340 ms`, `1.20 s`, `1m 5s`.
pub fn duration(ms: u64) -> String {
    match ms {
        0..SECOND => format!("{ms} ms"),
        SECOND..MINUTE => format!("{}.{:02} s", ms / SECOND, ms % SECOND / 10),
        MINUTE.. => format!("{}m {}s", ms / MINUTE, ms % MINUTE / SECOND),
    }
}

/// Bytes as one word, for a column of a table: `512MiB`, `1.5GiB`.
pub fn size(bytes: u64) -> String {
    human::size(bytes).replace(' ', "")
}

/// A number with its noun, whose plural ends in `s`: `1 file`, `2 files`.
pub fn counted(count: impl TryInto<u64>, noun: &str) -> String {
    match count.try_into().unwrap_or(u64::MAX) {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Thousandths of a core as cores: `0.5`, `2`.
pub fn cores(millis: u64) -> String {
    let text = format!("{}.{:03}", millis / 1000, millis % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
