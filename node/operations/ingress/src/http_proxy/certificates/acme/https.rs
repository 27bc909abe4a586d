//! The HTTP client for ACME. It opens one connection per request, because an order has only about ten.

use std::pin::Pin;

use bytes::Bytes;
use dunlin_outbound::{Body, Client, read};
use http_body_util::Full;
use hyper::Request;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};

/// Maximum response size. The largest response is a certificate chain.
const MAX_ANSWER: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Https(pub(super) Client);

type Asking = Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>>;

impl HttpClient for Https {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> Asking {
        Box::pin(ask(self.0.clone(), request))
    }
}

async fn ask(client: Client, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
    if request.uri().scheme_str() != Some("https") {
        return Err(Error::Str("an address that begins with https://"));
    }
    let answer = async { read(client.send(request.map(Body::wrap)).await?, MAX_ANSWER).await };
    let answer = answer.await.map_err(|error| Error::Other(error.into()))?;
    Ok(BytesResponse::from(answer.map(Full::new)))
}
