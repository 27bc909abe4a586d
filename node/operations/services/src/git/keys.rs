//! Deploy keys.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use dunlin_state::model::ProjectKey;

use super::program::{ask, command, private_folder};

pub(super) const FILE: &str = "key";

/// SSH refuses a key that others can read, or whose last line has no end.
pub(super) fn write(folder: &Path, key: &str) -> Result<(), String> {
    let file = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(folder.join(FILE));
    file.and_then(|mut file| writeln!(file, "{}", key.trim().replace('\r', "")))
        .map_err(|error| error.to_string())
}

/// The private and the public half of the given key, or of a new one.
pub(super) async fn pair(
    given: Option<String>,
    project: &ProjectKey,
) -> Result<(String, String), String> {
    let folder = private_folder()?;
    let (home, comment) = (folder.path(), format!("dunlin-{}", project.name));
    match given {
        Some(key) => write(home, &key)?,
        None => drop(
            ask(command("ssh-keygen", home)
                .args(["-q", "-t", "ed25519", "-N", "", "-C", &comment, "-f", FILE]))
            .await?,
        ),
    }
    let public = ask(command("ssh-keygen", home).args(["-y", "-P", "", "-f", FILE])).await;
    let public = public.map_err(|why| {
        format!("the deploy key must be a private SSH key without a passphrase: {why}")
    })?;
    let private = std::fs::read_to_string(home.join(FILE)).map_err(|error| error.to_string())?;
    Ok((private, public.trim().to_owned()))
}
