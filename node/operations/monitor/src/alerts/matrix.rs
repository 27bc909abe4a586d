//! Sends a message to a room of Matrix.

use dunlin_api::AlertAddress;
use dunlin_api::routes::escape;
use dunlin_outbound::Reach;
use hyper::Method;

use super::formats::{self, Letter};
use crate::post::{self, Undelivered};

pub(super) async fn send(
    reach: &Reach,
    address: &AlertAddress,
    letter: &Letter,
) -> Result<(), Undelivered> {
    let (token, room) = address.matrix().unwrap_or_default();
    // The last segment lets the server drop a retry that it already has.
    let path = format!(
        "{}/_matrix/client/v3/rooms/{}/send/m.room.message/{}-{}",
        address.url.path().trim_end_matches('/'),
        escape(&room),
        letter.id,
        letter.at
    );
    let mut server = address.url.clone();
    server.remove_login();
    let login = [("authorization", format!("Bearer {token}"))];
    post::send(
        Method::PUT,
        reach,
        &server,
        &path,
        &login,
        &formats::body(address, letter),
    )
    .await
}
