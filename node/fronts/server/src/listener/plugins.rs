//! The API for the replicas of plugins: plain HTTP within the host, with the token in each request.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use dunlin_base::Caller;
use dunlin_plugins::replicas::{ApiServer, TokenHolder};
use tokio_util::sync::CancellationToken;

use super::converse;
use crate::v1::bearer;

pub(crate) fn server(api: Router) -> ApiServer {
    ApiServer(Arc::new(move |stream, holder: TokenHolder| {
        let identify = move |mut request: Request| {
            if let Some(caller) = bearer(request.headers()).and_then(|token| holder.caller(&token))
            {
                request.extensions_mut().insert(caller);
            }
            std::future::ready(request)
        };
        let nobody = Caller::anonymous(
            None,
            "this needs the header `Authorization: Bearer TOKEN`, with `api.token` of the node's last call",
        );
        Box::pin(converse(
            stream,
            api.clone().layer(map_request(identify)),
            nobody,
            CancellationToken::new(),
        ))
    }))
}
