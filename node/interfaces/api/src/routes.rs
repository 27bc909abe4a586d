//! Paths and queries. A path with `{…}` is a template in the syntax that OpenAPI and axum share.

use dunlin_model::{ItemKey, ProjectKey, Receiver, RunId, ServiceKey, VolumeId};
use serde::Serialize;

use crate::{ErrorBody, ErrorCode};

/// `GET` → the text `ok`, for health probes. Open to every caller, over TLS even without a key.
pub const HEALTH: &str = "/healthz";

/// A run of a job.
pub type RunKey = (ServiceKey, RunId);

/// Namespace and name of an alert receiver or a log target.
pub type AddressKey = (String, String);

/// The values for the parameters of a path, in their order. A namespace comes first.
pub trait Segments {
    fn segments(&self) -> Vec<String>;
}

/// The object that a path names.
pub trait Target: Segments + Sized + Send + 'static {
    /// The form in which a client passes it.
    type Borrowed: Segments + ?Sized;

    /// Parameters that the path does not have are empty.
    fn parse(segments: [&str; 3]) -> Result<Self, ErrorBody>;
}

macro_rules! targets {
    ($($target:ty as $borrowed:ty: |$value:pat_param| [$($segment:expr),*], |$segments:pat_param| $parsed:expr;)*) => {$(
        impl Segments for $target {
            fn segments(&self) -> Vec<String> {
                let $value = self;
                vec![$($segment.to_string()),*]
            }
        }

        impl Target for $target {
            type Borrowed = $borrowed;

            fn parse($segments: [&str; 3]) -> Result<Self, ErrorBody> {
                $parsed
            }
        }
    )*};
}

targets! {
    () as Self: |()| [], |_| Ok(());
    ProjectKey as Self: |key| [key.namespace, key.name], |[namespace, name, _]| Self::new(namespace, name).map_err(malformed);
    String as str: |name| [name], |[name, ..]| Ok(name.to_owned());
    AddressKey as Self: |(namespace, name)| [namespace, name],
        |[namespace, name, _]| Ok((namespace.to_owned(), name.to_owned()));
    ServiceKey as Self: |key| [key.namespace(), key.name()],
        |[namespace, name, _]| Self::new(namespace, name).map_err(malformed);
    ItemKey as Self: |key| [key.namespace(), key.name()],
        |[namespace, name, _]| Self::new(namespace, name).map_err(malformed);
    VolumeId as Self: |volume| [volume.namespace(), volume.local_name()],
        |[namespace, name, _]| format!("{namespace}/{name}").parse().map_err(malformed);
    RunKey as Self: |(job, run)| [job.namespace(), job.name(), run],
        |segments @ [.., run]| Ok((Target::parse(segments)?, run.parse().map_err(malformed)?));
}

impl Segments for str {
    fn segments(&self) -> Vec<String> {
        vec![self.to_owned()]
    }
}

fn malformed(error: impl std::fmt::Display) -> ErrorBody {
    ErrorBody::new(ErrorCode::BadRequest, error.to_string())
}

pub fn fill(template: &str, target: &(impl Segments + ?Sized)) -> String {
    let mut values = target.segments().into_iter();
    let segments = template.split('/').map(|part| match part.starts_with('{') {
        true => escape(&values.next().unwrap_or_default()),
        false => part.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/")
}

/// The alert receiver whose address this secret holds.
pub fn receiver(secret: &ItemKey) -> AddressKey {
    let name = Receiver::name(secret).unwrap_or_default();
    (secret.namespace().to_owned(), name.to_owned())
}

/// Percent-encodes everything but RFC 3986's unreserved characters, so that any text is one path segment or one query
/// value.
pub fn escape(text: &str) -> String {
    use std::fmt::Write;
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            // Writing to a String cannot fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

/// Appends the fields that are set as a query; `query` must be flat.
pub fn with_query<Q: Serialize>(path: &str, query: &Q) -> String {
    let mut text = path.to_owned();
    let mut sign = '?';
    if let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(query) {
        for (name, value) in fields {
            let value = match value {
                serde_json::Value::Null => continue,
                serde_json::Value::String(text) => text,
                other => other.to_string(),
            };
            text.push(sign);
            text.push_str(&name);
            text.push('=');
            text.push_str(&escape(&value));
            sign = '&';
        }
    }
    text
}
