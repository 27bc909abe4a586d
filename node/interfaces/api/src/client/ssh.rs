//! Reaches the socket of another host through `ssh` and that host's `dunlin dial-stdio`.

use std::io;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};
use tokio::process::Command;

/// The line that `dunlin dial-stdio` prints once it is connected.
pub const SSH_GREETING: &str = "dunlin: connected\n";

/// Bytes that the remote shell's start files may print before the greeting.
const MAX_NOISE: u64 = 64 * 1024;

/// ssh ends when the stream is dropped, and prints its own errors.
pub(super) async fn connect(
    destination: &str,
    socket: &str,
) -> io::Result<impl AsyncRead + AsyncWrite + use<>> {
    let mut command = Command::new("ssh");
    command.args([
        "-T",
        "-o",
        "ConnectTimeout=20",
        "-o",
        "ClearAllForwardings=yes",
    ]);
    command.args([&format!("ssh://{destination}"), "dunlin", "dial-stdio"]);
    if !socket.is_empty() {
        command.args(["--host", socket]);
    }
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| io::Error::other(format!("cannot run ssh: {error}")))?;
    let pipes = child.stdout.take().zip(child.stdin.take());
    let (output, input) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut output, mut seen) = (BufReader::new(output).take(MAX_NOISE), Vec::new());
    while !seen.ends_with(SSH_GREETING.as_bytes()) {
        if output.read_until(b'\n', &mut seen).await? == 0 {
            return Err(io::Error::other(
                "ssh did not reach a daemon. That user needs a login, dunlin in PATH, and access to the socket",
            ));
        }
    }
    Ok(tokio::io::join(output.into_inner(), input))
}
