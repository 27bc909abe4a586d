//! Requests that the node answers itself: those for the panel.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Frame};
use hyper::{Request, Response, StatusCode};
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::AbortOnDropHandle;

use super::body::{Answer, BodyError, Upload};
use super::serve::Arrival;
use super::{HttpProxy, headers, say};

pub type SiteBody = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

pub type SiteAnswer<'a> = Pin<Box<dyn Future<Output = Response<SiteBody>> + Send + 'a>>;

/// Handles requests for the panel.
pub trait Site: fmt::Debug + Send + Sync {
    fn answer(&self, request: Request<SiteBody>, arrival: Arrival) -> SiteAnswer<'_>;
}

/// The panel's handler, with the runtime of the node's other parts.
#[derive(Debug, Clone)]
pub(super) struct Hosted {
    site: Arc<dyn Site>,
    runtime: Handle,
    withdrawn: CancellationToken,
}

/// A body from the panel. It breaks off with the panel, so that a stream of events reconnects to the next daemon.
pub(super) struct PanelBody {
    pub(super) body: SiteBody,
    withdrawn: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl PanelBody {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => {
                (self.withdrawn.as_mut().poll(cx)).map(|()| Some(Err("the node stops".into())))
            }
            frame => frame,
        }
    }
}

impl HttpProxy {
    /// Sets the handler of requests for the panel, which runs on the caller's runtime. `None` drops it at shutdown, since
    /// it may refer to this proxy.
    pub fn set_site(&self, site: Option<Arc<dyn Site>>) {
        let hosted = site.map(|site| Hosted {
            site,
            runtime: Handle::current(),
            withdrawn: CancellationToken::new(),
        });
        let mut present = self.site.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(previous) = std::mem::replace(&mut *present, hosted) {
            previous.withdrawn.cancel();
        }
    }

    pub(super) async fn answer_itself(
        &self,
        mut request: Request<Upload>,
        arrival: Arrival,
    ) -> Result<Response<Answer>, Box<Response<Answer>>> {
        let site = self.site.read();
        let site = site.unwrap_or_else(PoisonError::into_inner).clone();
        let absent = || {
            say(
                StatusCode::SERVICE_UNAVAILABLE,
                "this node is starting; try again in a moment",
            )
        };
        let Hosted {
            site,
            runtime,
            withdrawn,
        } = site.ok_or_else(absent)?;
        headers::join_cookies(request.headers_mut());
        let request = request.map(|body| body.boxed_unsync());
        let answering = runtime.spawn(async move { site.answer(request, arrival).await });
        let mut response = AbortOnDropHandle::new(answering)
            .await
            .map_err(|_ended| absent())?;
        headers::strip(response.headers_mut());
        let withdrawn = Box::pin(withdrawn.cancelled_owned());
        Ok(response.map(|body| Answer::Site(Box::new(PanelBody { body, withdrawn }))))
    }
}
