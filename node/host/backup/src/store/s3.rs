//! A repository in an S3 or S3-compatible bucket. Requests are signed with Signature Version 4.

use std::io;
use std::sync::OnceLock;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::hmac;
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER};
use dunlin_model::Url;
use hyper::header::{AUTHORIZATION, RANGE};
use hyper::{Method, Request, Response};
use md5::{Digest as _, Md5};
use rustic_core::Id;
use rustic_core::jiff::Timestamp;

use super::folder::size;
use super::{Kind, Store, path};
use crate::fault::locked;
use crate::http::{Http, encoded, kind as error_of};
use crate::{Access, Network};

const REGION: &str = "us-east-1";

/// Errors with a status below 500 that Amazon's own clients retry, or that its reference says to retry.
const TRANSIENT: [&str; 6] = [
    "RequestTimeout",
    "RequestTimeoutException",
    "IncompleteBody",
    "BadDigest",
    "OperationAborted",
    "ConditionalRequestConflict",
];

pub(super) struct S3 {
    endpoint: Mutex<Arc<Endpoint>>,
    network: Network,
    /// The first part of the address's path. It is a folder, or empty, if the host name has the bucket.
    bucket: String,
    /// Whether the host name has the bucket, once a listing has shown it. Objects have the same paths in both forms.
    is_hosted: OnceLock<bool>,
    /// Empty, or ends with a slash.
    prefix: String,
    access: Access,
}

struct Endpoint {
    http: Http,
    url: Url,
    region: String,
}

impl Endpoint {
    fn new(url: Url, region: String, network: &Network) -> Arc<Self> {
        let http = Http::to(&url, network);
        Arc::new(Self { http, url, region })
    }
}

impl S3 {
    pub(super) fn new(
        url: &Url,
        bucket: &str,
        prefix: &str,
        access: &Access,
        network: &Network,
    ) -> io::Result<Self> {
        if access.user.is_empty() || access.password.is_empty() {
            let text = "there is no access key for it";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        let prefix = match prefix.is_empty() {
            true => String::new(),
            false => format!("{prefix}/"),
        };
        let given = Some(access.region.as_str()).filter(|region| !region.is_empty());
        let region = region_of(url.host()).or(given).unwrap_or(REGION).to_owned();
        Ok(Self {
            endpoint: Mutex::new(Endpoint::new(url.clone(), region, network)),
            network: network.clone(),
            bucket: bucket.to_owned(),
            is_hosted: OnceLock::new(),
            prefix,
            access: access.clone(),
        })
    }

    fn request(
        &self,
        to: &Endpoint,
        method: &Method,
        (key, query): (&str, &[(&str, &str)]),
        part: Option<(u32, u32)>,
        (content, is_new): (&[Bytes], bool),
    ) -> io::Result<Request<Vec<Bytes>>> {
        let path = format!("/{}", encoded(key, true));
        // Sorted by name, as signing requires.
        let query = query
            .iter()
            .map(|(name, value)| format!("{}={}", encoded(name, false), encoded(value, false)));
        let query = query.collect::<Vec<_>>().join("&");
        let (mut context, mut md5) = (Context::new(&SHA256), Md5::new());
        for piece in content {
            md5.update(piece);
            context.update(piece);
        }
        let digest = HEXLOWER.encode(context.finish().as_ref());
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let (host, md5) = (to.url.authority(), BASE64.encode(&md5.finalize()));
        let mut headers = vec![
            // Buckets with Object Lock refuse uploads without it.
            ("content-md5", if content.is_empty() { "" } else { &md5 }),
            ("host", host),
            ("x-amz-content-sha256", &digest),
            ("x-amz-date", &time),
            ("x-amz-security-token", self.access.session_token.trim()),
        ];
        headers.retain(|(_, value)| !value.is_empty());
        let signed = Signed {
            method: method.as_str(),
            path: &path,
            query: &query,
            headers: &headers,
            digest: &digest,
            time: &time,
        };
        let authorization = signed.authorization(&self.access, &to.region);
        let uri = match query.is_empty() {
            true => path,
            false => format!("{path}?{query}"),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header(AUTHORIZATION, authorization);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if is_new {
            request = request.header("if-none-match", "*");
        }
        if let Some((offset, length)) = part {
            let last = u64::from(offset) + u64::from(length).saturating_sub(1);
            request = request.header(RANGE, format!("bytes={offset}-{last}"));
        }
        request.body(content.to_vec()).map_err(io::Error::other)
    }

    fn ask(
        &self,
        method: Method,
        key: &str,
        query: &[(&str, &str)],
        part: Option<(u32, u32)>,
        content: Vec<Bytes>,
    ) -> io::Result<Response<Bytes>> {
        // A new `config` would make all backups of an existing repository unreadable.
        let is_new = method == Method::PUT && key == self.key(Kind::Config, &Id::default());
        let send = |to: &Endpoint| {
            let send = |is_new| {
                to.http
                    .ask(self.request(to, &method, (key, query), part, (&content, is_new))?)
            };
            match send(is_new)? {
                answer if is_new && is_unsupported(&answer) => send(false),
                answer => Ok(answer),
            }
        };
        let to = Arc::clone(&locked(&self.endpoint));
        let mut answer = send(&to)?;
        if let Some(region) = region_named(&answer).filter(|region| *region != to.region) {
            let mut url = to.url.clone();
            let host = host_in(url.host(), &region);
            if host != url.host() {
                url.set_host(&host).map_err(io::Error::other)?;
            }
            let to = Endpoint::new(url, region, &self.network);
            answer = send(&to)?;
            *locked(&self.endpoint) = to;
        }
        match error_of(answer.status()) {
            None => Ok(answer),
            Some(kind) => {
                let body = String::from_utf8_lossy(answer.body());
                let code = element(&body, "Code").unwrap_or_default();
                let message = element(&body, "Message").unwrap_or_default();
                let text = format!("{} {code}: {message}", answer.status());
                let kind = if TRANSIENT.contains(&code.as_str()) {
                    io::ErrorKind::Other
                } else {
                    kind
                };
                Err(io::Error::new(
                    kind,
                    text.chars().take(300).collect::<String>(),
                ))
            }
        }
    }

    /// Lists the keys with this prefix within the repository, with their sizes.
    fn below(&self, prefix: &str) -> io::Result<Vec<(String, u64)>> {
        let in_path = || self.listing(&self.bucket, &format!("{}{prefix}", self.prefix));
        let in_host = || self.listing("", &self.path(prefix));
        match self.is_hosted.get() {
            Some(false) => return in_path(),
            Some(true) => return in_host(),
            None => {}
        }
        let (found, is_hosted) = match in_path() {
            Err(error)
                if [
                    io::ErrorKind::NotFound,
                    io::ErrorKind::InvalidData,
                    io::ErrorKind::PermissionDenied,
                ]
                .contains(&error.kind())
                    && !lacks_bucket(&error) =>
            {
                (in_host().map_err(|_neither| error)?, true)
            }
            found => (found?, false),
        };
        self.is_hosted.get_or_init(|| is_hosted);
        Ok(found)
    }

    fn listing(&self, bucket: &str, prefix: &str) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        let mut next: Option<String> = None;
        loop {
            let mut query = Vec::new();
            if let Some(next) = &next {
                query.push(("continuation-token", next.as_str()));
            }
            query.extend([("list-type", "2"), ("prefix", prefix)]);
            let answer = self.ask(Method::GET, bucket, &query, None, Vec::new())?;
            let body = String::from_utf8_lossy(answer.body());
            let host = locked(&self.endpoint).url.host().to_owned();
            let is_other = element(&body, "Name").is_some_and(|name| {
                !bucket.is_empty() && name != bucket && host.starts_with(&format!("{name}."))
            });
            if !body.contains("<ListBucket") || is_other {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "its answer is not the list of a bucket: use s3:https://HOST/BUCKET or s3:https://BUCKET.HOST",
                ));
            }
            for entry in body.split("<Contents>").skip(1) {
                let key = element(entry, "Key").unwrap_or_default();
                let bytes = element(entry, "Size").and_then(|text| text.parse().ok());
                let bytes =
                    bytes.ok_or_else(|| io::Error::other("its list of files has no sizes"))?;
                let name = key.rsplit('/').next().unwrap_or_default();
                found.push((name.to_owned(), bytes));
            }
            next = element(&body, "NextContinuationToken").filter(|token| !token.is_empty());
            match (&next, element(&body, "IsTruncated").as_deref()) {
                (Some(_), _) => {}
                // A repair or a prune would take the other files for missing.
                (None, Some("true")) => {
                    let text = "it cuts its list of files, and lacks the paging of ListObjectsV2";
                    return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
                }
                (None, _) => return Ok(found),
            }
        }
    }

    fn key(&self, kind: Kind, id: &Id) -> String {
        self.path(&path(kind, id))
    }

    fn path(&self, within: &str) -> String {
        format!("{}/{}{within}", self.bucket, self.prefix)
            .trim_start_matches('/')
            .to_owned()
    }
}

/// Any other 404 may come from a proxy or a wrong address, and says nothing about the repository.
fn lacks_bucket(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound && error.to_string().contains(" NoSuchBucket:")
}

/// Whether a server refuses conditional writes.
fn is_unsupported(answer: &Response<Bytes>) -> bool {
    answer.status() == 501
        || element(&String::from_utf8_lossy(answer.body()), "Code")
            .is_some_and(|code| code == "NotImplemented")
}

/// Extracts the region from an AWS host name.
fn region_of(host: &str) -> Option<&str> {
    let rest = host.strip_suffix(".amazonaws.com")?;
    let last = rest.trim_end_matches(".vpce").rsplit('.').next()?;
    let region = last.strip_prefix("s3-").unwrap_or(last);
    // As in `eu-west-1`, unlike `s3` and `external-1`.
    (region.split('-').count() >= 3).then_some(region)
}

/// The bucket's region, if a refusal names it.
fn region_named(answer: &Response<Bytes>) -> Option<String> {
    error_of(answer.status())?;
    let region = match answer.headers().get("x-amz-bucket-region") {
        Some(region) => region.to_str().ok()?.to_owned(),
        None => element(&String::from_utf8_lossy(answer.body()), "Region")?,
    };
    let is_name = region
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (is_name && (1..64).contains(&region.len())).then_some(region)
}

/// The host for another region. An answer never chooses the host itself, since requests carry the session token.
fn host_in(host: &str, region: &str) -> String {
    match region_of(host) {
        Some(old) if host != format!("s3-{old}.amazonaws.com") => host.replace(old, region),
        _ if host.ends_with(".s3.amazonaws.com") => {
            host.replace(".s3.amazonaws.com", &format!(".s3.{region}.amazonaws.com"))
        }
        _ if host.starts_with("s3") && host.ends_with(".amazonaws.com") => {
            format!("s3.{region}.amazonaws.com")
        }
        _ => host.to_owned(),
    }
}

impl Store for S3 {
    fn create(&self) -> io::Result<()> {
        match self.below("config") {
            Err(error) if lacks_bucket(&error) => {
                // Amazon wants the region named, except for its first one.
                let region = locked(&self.endpoint).region.clone();
                let body = (region != REGION).then(|| {
                    Bytes::from(format!(
                        "<CreateBucketConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                         <LocationConstraint>{region}</LocationConstraint></CreateBucketConfiguration>"
                    ))
                });
                self.ask(Method::PUT, &self.bucket, &[], None, Vec::from_iter(body))
                    .map(drop)
            }
            found => found.map(drop),
        }
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u32)>> {
        let folder = format!("{}/", kind.dirname());
        let prefix = match kind {
            Kind::Config => "config",
            Kind::Lock | Kind::Key | Kind::Snapshot | Kind::Index | Kind::Pack => &folder,
        };
        let found = match self.below(prefix) {
            Err(error) if lacks_bucket(&error) => return Ok(Vec::new()),
            found => found?,
        };
        let ids = found.into_iter().filter_map(|(name, bytes)| match kind {
            Kind::Config => (name == "config").then(|| (Id::default(), bytes)),
            Kind::Lock | Kind::Key | Kind::Snapshot | Kind::Index | Kind::Pack => {
                Some((name.parse().ok()?, bytes))
            }
        });
        ids.map(|(id, bytes)| Ok((id, size(bytes)?))).collect()
    }

    fn read(&self, kind: Kind, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let answer = self.ask(Method::GET, &self.key(kind, id), &[], part, Vec::new())?;
        Ok(answer.into_body())
    }

    fn write(&self, kind: Kind, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        self.ask(Method::PUT, &self.key(kind, id), &[], None, content)
            .map(drop)
    }

    fn remove(&self, kind: Kind, id: &Id) -> io::Result<()> {
        self.ask(Method::DELETE, &self.key(kind, id), &[], None, Vec::new())
            .map(drop)
    }
}

/// The text of the first element with this name. The element must have no children.
fn element(xml: &str, name: &str) -> Option<String> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    let text = text.replace("&lt;", "<").replace("&gt;", ">");
    let text = text.replace("&quot;", "\"").replace("&apos;", "'");
    Some(text.replace("&amp;", "&"))
}

/// The parts of a request that the signature covers.
struct Signed<'a> {
    method: &'a str,
    path: &'a str,
    query: &'a str,
    /// Sorted by name.
    headers: &'a [(&'a str, &'a str)],
    digest: &'a str,
    time: &'a str,
}

impl Signed<'_> {
    fn authorization(&self, access: &Access, region: &str) -> String {
        let Self {
            method,
            path,
            query,
            headers,
            digest,
            time,
        } = self;
        let names = headers
            .iter()
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
            .join(";");
        let lines = headers
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"));
        let lines: String = lines.collect();
        let request = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{digest}");
        let mut context = Context::new(&SHA256);
        context.update(request.as_bytes());
        let request = HEXLOWER.encode(context.finish().as_ref());
        let day = time.get(..8).unwrap_or_default();
        let scope = format!("{day}/{region}/s3/aws4_request");
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
        let mut key = format!("AWS4{}", access.password).into_bytes();
        for part in [day, region, "s3", "aws4_request"] {
            key = mac(&key, part);
        }
        let signature = HEXLOWER.encode(&mac(&key, &text));
        let user = &access.user;
        format!(
            "AWS4-HMAC-SHA256 Credential={user}/{scope}, SignedHeaders={names}, Signature={signature}"
        )
    }
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_name_regions() {
        for (host, region, moved) in [
            ("s3", None, "s3.eu-north-1"),
            ("s3-external-1", None, "s3.eu-north-1"),
            ("s3-us-west-2", Some("us-west-2"), "s3.eu-north-1"),
            ("s3-fips.us-west-2", Some("us-west-2"), "s3-fips.eu-north-1"),
            (
                "s3.dualstack.us-west-2",
                Some("us-west-2"),
                "s3.dualstack.eu-north-1",
            ),
        ] {
            let host = format!("{host}.amazonaws.com");
            assert_eq!(region_of(&host), region);
            assert_eq!(
                host_in(&host, "eu-north-1"),
                format!("{moved}.amazonaws.com")
            );
        }
        assert_eq!(host_in("s3.example.org", "eu-north-1"), "s3.example.org");
    }

    /// The example "GET Bucket (List Objects)" of Amazon's description of the signature, with its keys.
    #[test]
    fn a_request_is_signed_as_described() {
        let access = Access {
            user: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            password: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            ..Access::default()
        };
        let digest = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let time = "20130524T000000Z";
        let signed = Signed {
            method: "GET",
            path: "/",
            query: "max-keys=2&prefix=J",
            headers: &[
                ("host", "examplebucket.s3.amazonaws.com"),
                ("x-amz-content-sha256", digest),
                ("x-amz-date", time),
            ],
            digest,
            time,
        };
        let found = signed.authorization(&access, "us-east-1");
        let signature = "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(found.ends_with(signature), "{found}");
    }
}
