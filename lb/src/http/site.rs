//! Requests that the node answers itself: those for the panel.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::{Request, Response, StatusCode};

use super::body::{Answer, Upload};
use super::serve::Arrival;
use super::{HttpProxy, headers, say};

pub type SiteBody = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

pub type SiteAnswer<'a> = Pin<Box<dyn Future<Output = Response<SiteBody>> + Send + 'a>>;

/// Handles requests for the panel.
pub trait Site: fmt::Debug + Send + Sync {
    fn answer(&self, request: Request<SiteBody>, arrival: Arrival) -> SiteAnswer<'_>;
}

impl HttpProxy {
    /// Sets the handler of requests for the panel. `None` drops it at shutdown, since it may refer to this proxy.
    pub fn set_site(&self, site: Option<Arc<dyn Site>>) {
        *self.site.write().unwrap_or_else(PoisonError::into_inner) = site;
    }

    pub(super) async fn answer_itself(
        &self,
        mut request: Request<Upload>,
        arrival: Arrival,
    ) -> Result<Response<Answer>, Box<Response<Answer>>> {
        let site = self.site.read();
        let site = site.unwrap_or_else(PoisonError::into_inner).clone();
        let Some(site) = site else {
            let text = "this node is starting; try again in a moment";
            return Err(say(StatusCode::SERVICE_UNAVAILABLE, text));
        };
        headers::join_cookies(request.headers_mut());
        let request = request.map(|body| body.boxed_unsync());
        let mut response = site.answer(request, arrival).await;
        headers::strip(response.headers_mut());
        Ok(response.map(|body| Answer::Site(Box::new(body))))
    }
}
