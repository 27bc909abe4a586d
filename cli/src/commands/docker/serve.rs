//! `dunlin docker serve`

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dunlin_api::Exit;
use tokio::task::JoinSet;

use crate::commands::tunnel;
use crate::context::Context;
use crate::failure::Failure;
use crate::keyboard::{SignalKind, signal};

const MAX_CONNECTIONS: usize = 256;

/// Arguments of `dunlin docker`.
#[derive(Debug, Args)]
pub struct DockerArgs {
    #[command(subcommand)]
    pub command: DockerCommand,
}

#[derive(Debug, Subcommand)]
pub enum DockerCommand {
    /// Serve Docker's API on a local socket, with the role of the current context
    Serve {
        /// The socket to create; on Windows a named pipe, such as //./pipe/dunlin
        #[arg(value_name = "SOCKET")]
        socket: PathBuf,
    },
    /// On a manager of a Swarm, check that one of its stacks could run in this cluster; changes nothing
    Check {
        /// The name of the stack
        stack: String,
    },
}

pub async fn run(args: &DockerArgs, context: &mut Context) -> Result<Exit, Failure> {
    let socket = match &args.command {
        DockerCommand::Serve { socket } => socket,
        DockerCommand::Check { stack } => return super::check::run(stack, context).await,
    };
    tunnel::request(&context.client, "GET", "/_ping").await?;
    let system = |source| Failure::System {
        message: format!("cannot listen on {}", socket.display()),
        source,
    };
    let (mut ended, mut interrupted) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let (mut listener, host) = Listener::bind(socket).map_err(system)?;
    context.out.line(format!("DOCKER_HOST={host}"))?;
    context.out.flush()?;
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                let (client, local) = (context.client.clone(), accepted.map_err(system)?);
                connections.spawn(async move { tunnel::open(&client, local).await?.await });
            }
            Some(ended) = connections.join_next() => if let Ok(Err(failure)) = ended {
                context.out.note(format!("warning: {failure}"))?;
            },
            _ = ended.recv() => return Ok(Exit::Ok),
            _ = interrupted.recv() => return Ok(Exit::Ok),
        }
    }
}

#[cfg(unix)]
struct Listener(tokio::net::UnixListener, PathBuf);

#[cfg(unix)]
impl Listener {
    fn bind(path: &Path) -> io::Result<(Self, String)> {
        use std::os::unix::fs::{FileTypeExt, PermissionsExt};
        let is_socket = path
            .symlink_metadata()
            .is_ok_and(|found| found.file_type().is_socket());
        if is_socket
            && std::os::unix::net::UnixStream::connect(path)
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            std::fs::remove_file(path)?;
        }
        let socket = tokio::net::UnixSocket::new_stream()?;
        socket.bind(path)?;
        // Before it listens, since a client gets this user's role.
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
        Ok((
            Self(socket.listen(1_024)?, path.to_owned()),
            format!("unix://{}", std::path::absolute(path)?.display()),
        ))
    }

    async fn accept(&mut self) -> io::Result<tokio::net::UnixStream> {
        Ok(self.0.accept().await?.0)
    }
}

#[cfg(unix)]
impl Drop for Listener {
    fn drop(&mut self) {
        let _gone = std::fs::remove_file(&self.1);
    }
}

#[cfg(windows)]
use tokio::net::windows::named_pipe::{NamedPipeServer, ServerOptions};

/// By default only its creator and administrators may write to a pipe.
#[cfg(windows)]
struct Listener(NamedPipeServer, PathBuf);

#[cfg(windows)]
impl Listener {
    fn bind(path: &Path) -> io::Result<(Self, String)> {
        let first = ServerOptions::new()
            .first_pipe_instance(true)
            .create(path)?;
        Ok((
            Self(first, path.to_owned()),
            format!("npipe://{}", path.display()).replace('\\', "/"),
        ))
    }

    async fn accept(&mut self) -> io::Result<NamedPipeServer> {
        self.0.connect().await?;
        Ok(std::mem::replace(
            &mut self.0,
            ServerOptions::new().create(&self.1)?,
        ))
    }
}
