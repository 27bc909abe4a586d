//! A repository in an S3 or S3-compatible bucket. Requests are signed with Signature Version 4.

use std::io;

use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::hmac;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use hyper::header::{AUTHORIZATION, HOST, RANGE};
use hyper::{Method, Request, Response};
use rustic_core::jiff::Timestamp;
use rustic_core::{FileType, Id};

use super::folder::size;
use super::{Store, path};
use crate::address::Url;
use crate::http::{Http, encoded, kind as error_of};
use crate::{Access, Network};

const REGION: &str = "us-east-1";

pub(super) struct S3 {
    http: Http,
    host: String,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
    access: Access,
    region: String,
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
        let region = match access.region.as_str() {
            "" => region_of(&url.host).unwrap_or(REGION),
            region => region,
        };
        Ok(Self {
            http: Http::to(url, network),
            host: url.authority(),
            bucket: bucket.to_owned(),
            prefix,
            access: access.clone(),
            region: region.to_owned(),
        })
    }

    fn ask(
        &self,
        method: Method,
        key: &str,
        query: &[(&str, &str)],
        part: Option<(u32, u32)>,
        content: Vec<Bytes>,
    ) -> io::Result<Response<Bytes>> {
        let path = match key {
            "" => format!("/{}", encoded(&self.bucket, false)),
            key => format!("/{}/{}", encoded(&self.bucket, false), encoded(key, true)),
        };
        // Sorted by name, as signing requires.
        let query = query
            .iter()
            .map(|(name, value)| format!("{}={}", encoded(name, false), encoded(value, false)));
        let query = query.collect::<Vec<_>>().join("&");
        let mut context = Context::new(&SHA256);
        for piece in &content {
            context.update(piece);
        }
        let digest = HEXLOWER.encode(context.finish().as_ref());
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let signed = Signed {
            method: method.as_str(),
            path: &path,
            query: &query,
            host: &self.host,
            digest: &digest,
            time: &time,
        };
        let authorization = signed.authorization(&self.access, &self.region);
        let uri = match query.is_empty() {
            true => path,
            false => format!("{path}?{query}"),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(uri)
            .header(HOST, &self.host)
            .header("x-amz-content-sha256", digest)
            .header("x-amz-date", time)
            .header(AUTHORIZATION, authorization);
        if let Some((offset, length)) = part {
            let last = u64::from(offset) + u64::from(length).saturating_sub(1);
            request = request.header(RANGE, format!("bytes={offset}-{last}"));
        }
        let request = request.body(content);
        let answer = self.http.ask(request.map_err(io::Error::other)?)?;
        match error_of(answer.status()) {
            None => Ok(answer),
            Some(kind) => {
                let body = String::from_utf8_lossy(answer.body());
                let code = element(&body, "Code").unwrap_or_default();
                let message = element(&body, "Message").unwrap_or_default();
                let text = format!("{} {code}: {message}", answer.status());
                Err(io::Error::new(
                    kind,
                    text.chars().take(300).collect::<String>(),
                ))
            }
        }
    }

    /// Lists the keys with this prefix within the repository, with their sizes.
    fn below(&self, prefix: &str) -> io::Result<Vec<(String, u64)>> {
        let prefix = format!("{}{prefix}", self.prefix);
        let mut found = Vec::new();
        let mut next: Option<String> = None;
        loop {
            let mut query = Vec::new();
            if let Some(next) = &next {
                query.push(("continuation-token", next.as_str()));
            }
            query.extend([("list-type", "2"), ("prefix", prefix.as_str())]);
            let answer = self.ask(Method::GET, "", &query, None, Vec::new())?;
            let body = String::from_utf8_lossy(answer.body());
            for entry in body.split("<Contents>").skip(1) {
                let key = element(entry, "Key").unwrap_or_default();
                let bytes = element(entry, "Size").and_then(|text| text.parse().ok());
                let bytes =
                    bytes.ok_or_else(|| io::Error::other("its list of files has no sizes"))?;
                let name = key.rsplit('/').next().unwrap_or_default();
                found.push((name.to_owned(), bytes));
            }
            next = element(&body, "NextContinuationToken").filter(|token| !token.is_empty());
            if next.is_none() {
                return Ok(found);
            }
        }
    }

    fn key(&self, kind: FileType, id: &Id) -> String {
        format!("{}{}", self.prefix, path(kind, id))
    }
}

/// Extracts the region from an AWS host name.
fn region_of(host: &str) -> Option<&str> {
    let rest = host.strip_suffix(".amazonaws.com")?;
    rest.strip_prefix("s3.")
        .or_else(|| rest.strip_prefix("s3-"))
}

impl Store for S3 {
    fn create(&self) -> io::Result<()> {
        match self.below("config") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.ask(Method::PUT, "", &[], None, Vec::new()).map(drop)
            }
            found => found.map(drop),
        }
    }

    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let folder = format!("{}/", kind.dirname());
        let prefix = match kind {
            FileType::Config => "config",
            FileType::Key | FileType::Snapshot | FileType::Index | FileType::Pack => &folder,
        };
        let found = match self.below(prefix) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            found => found?,
        };
        let ids = found.into_iter().filter_map(|(name, bytes)| match kind {
            FileType::Config => (name == "config").then(|| (Id::default(), bytes)),
            FileType::Key | FileType::Snapshot | FileType::Index | FileType::Pack => {
                Some((name.parse().ok()?, bytes))
            }
        });
        ids.map(|(id, bytes)| Ok((id, size(bytes)?))).collect()
    }

    fn read(&self, kind: FileType, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let answer = self.ask(Method::GET, &self.key(kind, id), &[], part, Vec::new())?;
        Ok(answer.into_body())
    }

    fn write(&self, kind: FileType, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        self.ask(Method::PUT, &self.key(kind, id), &[], None, content)
            .map(drop)
    }

    fn remove(&self, kind: FileType, id: &Id) -> io::Result<()> {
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
    host: &'a str,
    digest: &'a str,
    time: &'a str,
}

const HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

impl Signed<'_> {
    fn authorization(&self, access: &Access, region: &str) -> String {
        let Self {
            method,
            path,
            query,
            host,
            digest,
            time,
        } = self;
        let request = format!(
            "{method}\n{path}\n{query}\nhost:{host}\nx-amz-content-sha256:{digest}\nx-amz-date:{time}\n\n{HEADERS}\n{digest}"
        );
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
            "AWS4-HMAC-SHA256 Credential={user}/{scope}, SignedHeaders={HEADERS}, Signature={signature}"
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

    /// The example "GET Bucket (List Objects)" of Amazon's description of the signature, with its keys.
    #[test]
    fn a_request_is_signed_as_described() {
        let access = Access {
            user: "AKIAIOSFODNN7EXAMPLE".to_owned(),
            password: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            ..Access::default()
        };
        let signed = Signed {
            method: "GET",
            path: "/",
            query: "max-keys=2&prefix=J",
            host: "examplebucket.s3.amazonaws.com",
            digest: "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
            time: "20130524T000000Z",
        };
        let found = signed.authorization(&access, "us-east-1");
        let signature = "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(found.ends_with(signature), "{found}");
    }
}
