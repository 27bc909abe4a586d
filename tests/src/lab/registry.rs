//! Debian's docker-registry on the lab's bridge, and images of random bytes for it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::engine::IMAGE;
use super::net::LabError;
use super::{Lab, eventually};

pub(super) const ADDRESS: &str = "10.98.0.254:5000";

/// A registry that stops when it is dropped.
#[derive(Debug)]
pub(super) struct Registry {
    server: Child,
    folder: PathBuf,
}

impl Registry {
    /// Starts it with the images that an earlier one of this lab had.
    pub(super) async fn start(lab: &Lab) -> Result<Self, LabError> {
        let trouble = |e: io::Error| LabError::new("start docker-registry", e);
        let folder = lab.folder().join("registry");
        fs::create_dir_all(folder.join("build")).map_err(trouble)?;
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{ADDRESS}'}}\n",
            folder.display()
        );
        fs::write(folder.join("config.yml"), config).map_err(trouble)?;
        let server = Command::new("docker-registry")
            .arg("serve")
            .arg(folder.join("config.yml"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let server = server.map_err(trouble)?;
        let registry = Self { server, folder };
        let listens = async || Ok(TcpStream::connect(ADDRESS).is_ok());
        eventually("the registry listens", 30, listens).await?;
        Ok(registry)
    }

    /// The folder from which [`Self::push`] builds.
    pub(super) fn context(&self) -> PathBuf {
        self.folder.join("build")
    }

    /// Writes a Dockerfile with a layer for each size in MB. Only layers from `first_new` on get new content.
    pub(super) fn write(&self, layers: &[u64], first_new: usize) -> Result<(), LabError> {
        let mut file = format!("FROM {IMAGE}\nSTOPSIGNAL SIGKILL\nCMD [\"sleep\", \"100000\"]\n");
        let trouble = |e: io::Error| LabError::new("write an image", e);
        for entry in fs::read_dir(self.context()).map_err(trouble)?.flatten() {
            let layer = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            if layer.is_some_and(|layer: usize| layer >= first_new) {
                fs::remove_file(entry.path()).map_err(trouble)?;
            }
        }
        for (index, megabytes) in layers.iter().enumerate() {
            file.push_str(&format!("COPY {index} /{index}\n"));
            if index >= first_new {
                let random = File::open("/dev/urandom").map_err(trouble)?;
                let layer = File::create(self.context().join(index.to_string()));
                let (mut from, mut to) =
                    (random.take(megabytes * 1_000_000), layer.map_err(trouble)?);
                io::copy(&mut from, &mut to).map_err(trouble)?;
            }
        }
        fs::write(self.context().join("Dockerfile"), file).map_err(trouble)
    }

    /// Pushes a new image that no engine keeps, and returns its full name.
    pub(super) fn push(&self, lab: &Lab, name: &str, layers: &[u64]) -> Result<String, LabError> {
        self.write(layers, 0)?;
        let (image, context) = (format!("{ADDRESS}/{name}"), self.context());
        let builder = &lab.hosts[0];
        builder.docker(&["build", "-t", &image, &context.display().to_string()])?;
        builder.docker(&["push", &image])?;
        builder.docker(&["rmi", &image])?;
        Ok(image)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ended = self.server.kill();
        let _reaped = self.server.wait();
    }
}
