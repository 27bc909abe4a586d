//! Forwards a browser's requests for panel pages to a node, with this client's identity.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::sync::Mutex;

use super::connection::Link;
use super::{Client, ClientError};

/// Forwards one browser connection over one node connection, which closes with it. Both carry requests sequentially, so
/// a streaming response ends when the browser disconnects.
#[derive(Debug)]
pub struct Passage {
    client: Client,
    link: Mutex<Option<Link>>,
}

impl Client {
    /// Does not connect yet.
    pub fn passage(&self) -> Passage {
        Passage {
            client: self.clone(),
            link: Mutex::default(),
        }
    }
}

impl Passage {
    /// Forwards a request and returns once the response headers arrive. The body can be read as long as `self` lives.
    pub async fn pass(&self, request: Request<Bytes>) -> Result<Response<Incoming>, ClientError> {
        let mut kept = self.link.lock().await;
        let open = match kept.take() {
            // The node closes idle connections.
            Some(mut link) => link.is_ready().await.then_some(link),
            None => None,
        };
        let mut link = match open {
            Some(link) => link,
            None => self.connect().await?,
        };
        let request = request.map(|body| Full::new(body).boxed_unsync());
        let response = link.request(request).await?;
        *kept = Some(link);
        Ok(response)
    }

    async fn connect(&self) -> Result<Link, ClientError> {
        self.client
            .within(self.client.timeout, Link::open(&self.client))
            .await
    }
}
