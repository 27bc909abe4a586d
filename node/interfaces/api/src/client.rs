//! The typed client, with one method per route. It uses HTTP/1.1 on the node's Unix socket, or over TLS from another
//! host.
//!
//! Except over ssh, every call opens its own connection, so there is no pool to go stale when the daemon restarts. A connection costs
//! tens of microseconds on a Unix socket and two round trips over TLS. Connecting and waiting for a response have
//! deadlines; only a followed stream may be idle for long.

mod connection;
mod credentials;
mod dial;
mod error;
mod exec;
mod host;
mod lines;
mod pages;
mod redeem;
mod shorthands;
mod ssh;
#[cfg(test)]
mod tests;
mod version_check;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use dunlin_model::{ItemKey, Queue, Quota, ServiceKey, VolumeId};

pub use credentials::Credentials;
pub use error::ClientError;
pub use exec::{ExecInput, ExecOutput, ExecReply};
pub use host::Host;
pub use lines::Lines;
pub use pages::Passage;
pub use redeem::Redeemed;
pub use ssh::SSH_GREETING;

use crate::operation::TargetOf;
use crate::*;

/// Time allowed to locate, create or read a remote repository of backups.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(300);

const NONE: &Empty = &Empty {};

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    host: Host,
    timeout: Duration,
    credentials: Option<Arc<Credentials>>,
    fallbacks: Vec<Host>,
    /// The position of the address that answered last.
    answered: Arc<AtomicUsize>,
    idle: Arc<connection::Idle>,
    /// Whether the next change must ask for the daemon's version first.
    must_check_version: Arc<AtomicBool>,
}

impl Client {
    /// The default timeout of a call. A deploy waits for the node's disk, which can take seconds on a worn SD card.
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

    /// Creates a client for the node at `host`, such as `unix:///run/dunlin/api.sock`. Does not connect yet.
    pub fn from_host(host: &str) -> Result<Self, ClientError> {
        Ok(Self::new(host.parse()?))
    }

    /// Does not connect yet.
    pub fn new(host: Host) -> Self {
        Self {
            host,
            timeout: Self::DEFAULT_TIMEOUT,
            credentials: None,
            fallbacks: Vec::new(),
            answered: Arc::default(),
            idle: Arc::default(),
            must_check_version: Arc::default(),
        }
    }

    /// Adds a key and a certificate, which remote nodes require.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(Arc::new(credentials));
        self
    }

    /// Adds nodes of the same cluster, which are tried when the host does not answer.
    #[must_use]
    pub fn with_fallbacks(mut self, hosts: Vec<Host>) -> Self {
        self.fallbacks = hosts;
        self.fallbacks.retain(|other| *other != self.host);
        self
    }

    fn credentials(&self) -> Result<&Credentials, ClientError> {
        let host = self.host.clone();
        self.credentials
            .as_deref()
            .ok_or(ClientError::NoCredentials { host })
    }

    /// The timeout applies to each call.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The limit for an operation's response, or for the start of its stream.
    fn limit<O: Operation>(&self) -> Duration {
        match O::ROUTE.tag {
            "backups" => self.timeout.max(REPOSITORY_TIMEOUT),
            _ => self.timeout,
        }
    }

    async fn within<T>(
        &self,
        after: Duration,
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let host = self.host.clone();
        let answer = tokio::time::timeout(after, call).await;
        answer.map_err(|_elapsed| ClientError::TooLate { host, after })?
    }

    async fn bytes<O: Operation>(
        &self,
        target: &TargetOf<O>,
        query: &O::Query,
        body: &O::Body,
    ) -> Result<bytes::Bytes, ClientError> {
        self.check_version(O::ROUTE).await?;
        let (method, path) = (O::ROUTE.method, O::path(target, query));
        let body = matches!(method, "POST" | "PUT").then(|| serde_json::to_vec(body));
        let body = body.transpose().map_err(ClientError::Unwritable)?;
        self.within(
            self.limit::<O>(),
            connection::call(self, method, &path, body),
        )
        .await
    }

    async fn json<O: Operation>(
        &self,
        target: &TargetOf<O>,
        query: &O::Query,
        body: &O::Body,
    ) -> Result<O::Response, ClientError> {
        let answer = self.bytes::<O>(target, query, body).await?;
        serde_json::from_slice(&answer).map_err(|error| self.garbled(&error))
    }

    async fn text<O: Operation>(
        &self,
        target: &TargetOf<O>,
        query: &O::Query,
        body: &O::Body,
    ) -> Result<String, ClientError> {
        let answer = self.bytes::<O>(target, query, body).await?;
        String::from_utf8(answer.into()).map_err(|error| self.garbled(&error))
    }

    async fn lines<O: Operation>(
        &self,
        target: &TargetOf<O>,
        query: &O::Query,
        _body: &Empty,
    ) -> Result<Lines<O::Response>, ClientError> {
        let path = O::path(target, query);
        self.within(self.limit::<O>(), connection::open(self, &path))
            .await
    }

    /// The caller must keep the input until the operation ends.
    async fn frames<O: Operation>(
        &self,
        target: &TargetOf<O>,
        query: &O::Query,
        _body: &Empty,
    ) -> Result<(ExecInput, ExecOutput), ClientError> {
        self.check_version(O::ROUTE).await?;
        let path = O::path(target, query);
        self.within(self.limit::<O>(), exec::open(self, &path, &ExecFrame::Ping))
            .await
    }

    fn garbled(&self, error: &dyn std::error::Error) -> ClientError {
        ClientError::Garbled {
            host: self.host.clone(),
            detail: error.to_string(),
        }
    }
}

macro_rules! methods {
    ($($(#[$doc:meta])* $name:ident: $method:ident $path:literal in $tag:literal needs $right:ident $(to $verb:ident)?,
        $transport:ident $inputs:tt -> $response:ident, by $handler:path $(, client $client:ident)?;)*) => {
        impl Client {
            $(method! { [$($client)?] $(#[$doc])* $name $transport $inputs $response })*
        }
    };
}

macro_rules! method {
    ([] $($row:tt)*) => {};
    ([$client:ident] $(#[$doc:meta])* $name:ident $transport:ident
        ($(target $target:ident)? $(query $query:ident)? $(body $body:ident)?) $response:ident) => {
        $(#[$doc])*
        pub async fn $client(
            &self,
            $(target: &<$target as routes::Target>::Borrowed,)?
            $(query: &$query,)?
            $(body: &$body,)?
        ) -> Result<method!(@output $transport $response), ClientError> {
            self.$transport::<op::$name>(
                method!(@input target $($target)? | &()),
                method!(@input query $($query)? | NONE),
                method!(@input body $($body)? | NONE),
            )
            .await
        }
    };
    (@input $given:ident $type:ident | $default:expr) => { $given };
    (@input $absent:ident | $default:expr) => { $default };
    (@output lines $record:ident) => { Lines<$record> };
    (@output frames $first:ident) => { (ExecInput, ExecOutput) };
    (@output $transport:ident $response:ident) => { $response };
}

operations!(methods);
