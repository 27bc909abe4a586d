//! `dunlin dial-stdio`: the far end of `--host ssh://…`.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use dunlin_api::Exit;
use dunlin_api::client::SSH_GREETING;

use crate::context::Context;
use crate::failure::Failure;

pub(super) fn run(context: &Context) -> Result<Exit, Failure> {
    let host = context.client.host();
    let path = host.socket().ok_or_else(|| Failure::usage(format!("the remote user's dunlin talks to {host}: name the socket, as in ssh://HOST/run/dunlin/api.sock")))?;
    let socket = UnixStream::connect(path).map_err(|source| Failure::System {
        message: format!("cannot connect to {host}"),
        source,
    })?;
    let requests = socket.try_clone()?;
    // The thread may wait for input for ever; it ends with the process.
    std::thread::spawn(move || {
        let _ended = copy(io::stdin(), &requests);
        requests.shutdown(Shutdown::Both)
    });
    // The client reports a connection that breaks.
    let _ended = copy(SSH_GREETING.as_bytes().chain(socket), io::stdout());
    Ok(Exit::Ok)
}

/// Unlike `io::copy`, leaves nothing in the line buffer of standard output.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        to.flush()?;
    }
    Ok(())
}
