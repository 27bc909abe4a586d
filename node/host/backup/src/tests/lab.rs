//! A repository and a volume, and a server whose answers a test can replace.

use std::convert::Infallible;
use std::path::PathBuf;

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustic_core::repofile::MasterKey;
use rustic_core::{ConfigOptions, Credentials, KeyOptions};
use serde_json::json;

use super::*;
use crate::cipher::Cipher;
use crate::serve::{answer, refusal};
use crate::store::Kind;

pub(super) struct Lab {
    pub(super) kept: TempDir,
    pub(super) data: TempDir,
    pub(super) network: Network,
    pub(super) runtime: Runtime,
}

impl Lab {
    pub(super) fn new() -> Self {
        let (runtime, kept, data) = (
            Runtime::new().unwrap(),
            tempdir().unwrap(),
            tempdir().unwrap(),
        );
        let network = network(&runtime, kept.path());
        let address = Address::Folder(kept.path().to_owned());
        let (closed, _, place) = repository::connect(&address, &access(), &network).unwrap();
        let master = MasterKey::new();
        closed
            .init(
                &Credentials::Masterkey(master.clone()),
                &KeyOptions::default(),
                &ConfigOptions::default(),
            )
            .unwrap();
        // What scrypt derives from the passphrase at the cost below. The usual cost is half a second for each restic.
        let derived = json!({
            "encrypt": "gu+0qZCPYihHoil3BJuhHHocrodjaK/EIFAeyDkZRxU=",
            "mac": {"k": "i/ctfFQfq5z4sSdOLEEfiw==", "r": "P6l2LaDiTpN5doJwbZXr4A=="},
        });
        let sealed = Cipher::new(&serde_json::from_value(derived).unwrap())
            .seal(&master)
            .unwrap();
        let (salt, sealed) = (BASE64.encode(&[0; 64]), BASE64.encode(&sealed));
        let key = json!({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": salt, "data": sealed});
        place.put(Kind::Key, key.to_string().into()).unwrap();
        let lab = Self {
            kept,
            data,
            network,
            runtime,
        };
        fs::write(lab.at("large"), noise(20_000)).unwrap();
        fs::write(lab.at("small"), "small").unwrap();
        lab
    }

    pub(super) fn at(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    pub(super) fn open(&self) -> Repository {
        let address = Address::Folder(self.kept.path().to_owned());
        Repository::open(&address, &access(), &self.network).unwrap()
    }

    /// Opens the repository through a member. `hook` gets each method and path, and may answer with a status.
    pub(super) fn through(
        &self,
        hook: impl Fn(&str) -> Option<u16> + Send + Sync + 'static,
    ) -> Repository {
        let (hook, folder) = (Arc::new(hook), self.kept.path().to_owned());
        let service = service_fn(move |request: Request<Incoming>| {
            let status = hook(&format!("{} {}", request.method(), request.uri().path()));
            let folder = folder.clone();
            async move {
                Ok::<_, Infallible>(match status {
                    Some(status) => Response::builder()
                        .status(status)
                        .body(Full::<Bytes>::default())
                        .unwrap(),
                    None => answer(request, folder)
                        .await
                        .unwrap_or_else(|error| refusal(&error)),
                })
            }
        });
        let connect: Connect = Arc::new(move || {
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(theirs), service.clone()),
            );
            Box::pin(async move { Ok(Box::new(ours) as Connection) })
        });
        let network = Network {
            member: Some(connect),
            ..self.network.clone()
        };
        Repository::open(&Address::Node("attic".to_owned()), &access(), &network).unwrap()
    }

    pub(super) fn append_only(&self) -> Repository {
        self.through(|asked| {
            (asked.starts_with("DELETE") && !asked.contains("/locks/")).then_some(403)
        })
    }

    pub(super) fn read_only(&self) -> Repository {
        self.through(|asked| {
            (asked.starts_with("DELETE") || asked.starts_with("POST")).then_some(403)
        })
    }

    pub(super) fn save(&self, to: Repository) -> Backup {
        to.save(self.data.path(), &settled()).unwrap()
    }

    /// Restores a backup, which must equal the volume if it succeeds.
    pub(super) fn restore(&self, from: Repository, backup: &Backup) -> Result<(), Fault> {
        let to = tempdir().unwrap();
        from.restore(&backup.full_id, Path::new(""), to.path())?;
        for name in ["large", "small"] {
            assert!(
                fs::read(to.path().join(name)).unwrap() == fs::read(self.at(name)).unwrap(),
                "{name}"
            );
        }
        Ok(())
    }

    /// The files of a kind, the largest first.
    pub(super) fn files(&self, kind: Kind) -> Vec<PathBuf> {
        let mut files = self.open().place.files(kind).unwrap();
        files.sort_by_key(|(id, size)| (u32::MAX - size, *id));
        files
            .iter()
            .map(|(id, _)| self.kept.path().join(store::path(kind, id)))
            .collect()
    }
}

/// Trusts all timestamps.
pub(super) fn settled() -> Subject {
    Subject {
        settled: Some(1 << 45),
        ..subject(None)
    }
}

pub(super) fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).unwrap();
    bytes
}

pub(super) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = std::time::Instant::now();
    while !holds() {
        assert!(begun.elapsed().as_secs() < 60, "{what}");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}
