//! A repository on a server that speaks restic's REST protocol: `rest-server`, or another member of the cluster.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::BASE64;
use dunlin_model::Url;
use hyper::header::{ACCEPT, AUTHORIZATION, HOST, RANGE};
use hyper::{Method, Request, Response};
use rustic_core::Id;
use serde::{Deserialize, Serialize};

use super::folder::size;
use super::{Kind, Store};
use crate::http::{Http, encoded, kind as error_of};
use crate::{Access, Network};

/// Responses of this media type include file sizes.
pub(crate) const LIST_TYPE: &str = "application/vnd.x.restic.rest.v2";

/// An entry of a list of files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) size: u64,
}

pub(super) struct Rest {
    http: Http,
    host: String,
    path: String,
    login: Option<String>,
}

impl Rest {
    pub(super) fn new(server: &Url, path: &str, access: &Access, network: &Network) -> Self {
        let login = (!access.user.is_empty()).then(|| {
            let login = format!("{}:{}", access.user, access.password);
            format!("Basic {}", BASE64.encode(login.as_bytes()))
        });
        Self {
            http: Http::to(server, network),
            host: server.authority().to_owned(),
            path: encoded(path, true),
            login,
        }
    }

    /// Connects to the member that has the repository, where [`crate::serve()`] handles the requests.
    pub(super) fn of_member(name: &str, network: &Network) -> io::Result<Self> {
        let connect = network.member.as_ref().ok_or_else(|| {
            let text = format!("node {name} cannot be reached from here");
            io::Error::new(io::ErrorKind::Unsupported, text)
        })?;
        Ok(Self {
            http: Http::new(network.runtime.clone(), Arc::clone(connect)),
            host: "member".to_owned(),
            path: String::new(),
            login: None,
        })
    }

    fn ask(
        &self,
        method: Method,
        path: &str,
        part: Option<(u32, u32)>,
        content: Vec<Bytes>,
    ) -> io::Result<Response<Bytes>> {
        let path = format!("{}/{path}", self.path);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.host)
            .header(ACCEPT, LIST_TYPE);
        if let Some(login) = &self.login {
            request = request.header(AUTHORIZATION, login);
        }
        if let Some((offset, length)) = part {
            let last = u64::from(offset) + u64::from(length).saturating_sub(1);
            request = request.header(RANGE, format!("bytes={offset}-{last}"));
        }
        let request = request.body(content);
        let answer = self.http.ask(request.map_err(io::Error::other)?)?;
        match error_of(answer.status()) {
            None => Ok(answer),
            Some(kind) => {
                let (status, why) = (answer.status(), answer.body());
                let why: String = String::from_utf8_lossy(why).chars().take(200).collect();
                let text = format!("{status} {}", why.trim());
                Err(io::Error::new(kind, text.trim().to_owned()))
            }
        }
    }
}

/// The path of a file on a REST server.
fn path(kind: Kind, id: &Id) -> String {
    match kind {
        Kind::Config => "config".to_owned(),
        Kind::Lock | Kind::Key | Kind::Snapshot | Kind::Index | Kind::Pack => {
            format!("{}/{}", kind.dirname(), id.to_hex().as_str())
        }
    }
}

impl Store for Rest {
    fn create(&self) -> io::Result<()> {
        self.ask(Method::POST, "?create=true", None, Vec::new())
            .map(drop)
    }

    fn list(&self, kind: Kind) -> io::Result<Vec<(Id, u32)>> {
        if kind == Kind::Config {
            return match self.ask(Method::HEAD, "config", None, Vec::new()) {
                Ok(_) => Ok(vec![(Id::default(), 0)]),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                Err(error) => Err(error),
            };
        }
        let answer = self.ask(
            Method::GET,
            &format!("{}/", kind.dirname()),
            None,
            Vec::new(),
        );
        let answer = match answer {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            answer => answer?,
        };
        // rest-server 0.12.0 lists an empty folder as `null`.
        let listed: Option<Vec<Listed>> = serde_json::from_slice(answer.body())?;
        let ids = listed
            .iter()
            .flatten()
            .filter_map(|file| Some((file.name.parse().ok()?, file.size)));
        ids.map(|(id, bytes)| Ok((id, size(bytes)?))).collect()
    }

    fn read(&self, kind: Kind, id: &Id, part: Option<(u32, u32)>) -> io::Result<Bytes> {
        let answer = self.ask(Method::GET, &path(kind, id), part, Vec::new())?;
        Ok(answer.into_body())
    }

    fn write(&self, kind: Kind, id: &Id, content: Vec<Bytes>) -> io::Result<()> {
        self.ask(Method::POST, &path(kind, id), None, content)
            .map(drop)
    }

    fn remove(&self, kind: Kind, id: &Id) -> io::Result<()> {
        self.ask(Method::DELETE, &path(kind, id), None, Vec::new())
            .map(drop)
    }
}
