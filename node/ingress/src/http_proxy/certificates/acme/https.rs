//! The HTTP client for ACME. It opens one connection per request, because an order has only about ten.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_base::https;
use http_body_util::Full;
use hyper::Request;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use rustls::ClientConfig;

/// Maximum response size. The largest response is a certificate chain.
const MAX_ANSWER: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Https {
    config: Arc<ClientConfig>,
}

impl Https {
    /// Trusts the certificates in this file, or those that the system trusts.
    pub(super) fn new(root: Option<&Path>) -> Result<Self, String> {
        let config = https::client_config(root)?;
        Ok(Self {
            config: Arc::new(config),
        })
    }
}

type Asking = Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>>;

impl HttpClient for Https {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> Asking {
        Box::pin(ask(Arc::clone(&self.config), request))
    }
}

async fn ask(
    config: Arc<ClientConfig>,
    request: Request<BodyWrapper<Bytes>>,
) -> Result<BytesResponse, Error> {
    if request.uri().scheme_str() != Some("https") {
        return Err(Error::Str("an address that begins with https://"));
    }
    let answer = https::ask(config, request, MAX_ANSWER).await;
    let answer = answer.map_err(Error::Other)?;
    Ok(BytesResponse::from(answer.map(Full::new)))
}
