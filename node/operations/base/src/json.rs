//! Bounds the memory that a JSON text takes once it is parsed. Its length does not: `{}` becomes a specification of a
//! kilobyte.

use std::fmt::Display;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use dunlin_api::ErrorCode;
use dunlin_api::Right;
use futures::{Stream, TryStreamExt as _};

use crate::Caller;
use crate::Failure;
use crate::turns::{Turn, Turns};

/// A deploy of a thousand ordinary services has less than half as many.
const MAX_OBJECTS: usize = 60_000;
const MAX_STRINGS: usize = 500_000;

/// Counts the objects and strings of a text, without parsing it.
pub fn check_size(text: &[u8]) -> Result<(), Failure> {
    let (mut objects, mut strings) = (0, 0);
    let (mut quoted, mut escaped) = (false, false);
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => {
                quoted = !quoted;
                strings += usize::from(quoted);
            }
            // serde also reads a structure from a list.
            b'{' | b'[' if !quoted => objects += 1,
            _ => {}
        }
        if objects > MAX_OBJECTS || strings > MAX_STRINGS {
            let text = format!(
                "the request has more than {MAX_OBJECTS} objects and lists or {MAX_STRINGS} strings; split it into several"
            );
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }
    }
    Ok(())
}

/// Every connection may hold a body of this size. A larger one needs a turn, and a caller who may change something.
const SMALL: usize = 64 * 1024;

const TRANSFER: Duration = Duration::from_secs(60);

static LARGE: LazyLock<Turns> = LazyLock::new(|| Turns::new(3));

/// Reads the body of a request to any front. The caller keeps the turn for as long as it keeps the value.
pub async fn read(
    pieces: impl Stream<Item = Result<Bytes, impl Display>> + Unpin,
    caller: &Caller,
    max: usize,
) -> Result<(Vec<u8>, Option<Turn>), Failure> {
    let max = caller.check(Right::Write, None).map_or(SMALL, |()| max);
    let body = tokio::time::timeout(TRANSFER, collect(pieces, caller, max)).await;
    let (body, turn) = body.map_err(|_elapsed| {
        let text = format!(
            "the request was not read within {} s; try again",
            TRANSFER.as_secs()
        );
        Failure::new(ErrorCode::Busy, text)
    })??;
    // An admin imports the state of a whole cluster, and may wait for long in an operation.
    if caller.confined().is_none() {
        return Ok((body, None));
    }
    check_size(&body)?;
    Ok((body, turn))
}

async fn collect(
    mut pieces: impl Stream<Item = Result<Bytes, impl Display>> + Unpin,
    caller: &Caller,
    max: usize,
) -> Result<(Vec<u8>, Option<Turn>), Failure> {
    let cut = |error| {
        Failure::new(
            ErrorCode::BadRequest,
            format!("the request is cut: {error}"),
        )
    };
    let (mut bytes, mut turn) = (Vec::new(), None);

    while let Some(piece) = pieces.try_next().await.map_err(cut)? {
        let length = bytes.len() + piece.len();
        if length > max {
            let text = format!("the request has more than {} KiB", max >> 10);
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }
        if length > SMALL && turn.is_none() {
            turn = Some(LARGE.take(caller).await);
        }
        bytes.extend_from_slice(&piece);
    }
    Ok((bytes, turn))
}
