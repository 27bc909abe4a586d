//! Files that are encrypted with a passphrase.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use dunlin_files::modes;
use dunlin_trust::SealedFile;

use crate::failure::Failure;
use crate::prompt;

/// The minimum passphrase length. Shorter ones are guessed quickly, however costly the key derivation.
const SHORTEST: usize = 8;

/// Gets a file's passphrase from another file, the environment or the terminal. For a new file the prompt asks twice.
pub(crate) fn passphrase(file: Option<&Path>, is_new: bool) -> Result<String, Failure> {
    let phrase = if let Some(file) = file {
        let text = fs::read_to_string(file);
        text.map_err(system(&format!("cannot read {}", file.display())))?
            .trim_end_matches(['\r', '\n'])
            .to_owned()
    } else if let Ok(phrase) = std::env::var("DUNLIN_PASSPHRASE") {
        phrase
    } else {
        let first = ask("Passphrase: ")?;
        if is_new && ask("Once more: ")? != first {
            return Err(Failure::usage("the two passphrases differ"));
        }
        first
    };
    if is_new && phrase.chars().count() < SHORTEST {
        let text = format!("a passphrase has at least {SHORTEST} characters");
        return Err(Failure::usage(text));
    }
    Ok(phrase)
}

fn ask(question: &str) -> Result<String, Failure> {
    let otherwise =
        "no passphrase: give --passphrase-file FILE, set DUNLIN_PASSPHRASE, or use a terminal";
    prompt::hidden(question, otherwise)
}

/// Encrypts content into a new file, and reads it back to verify it.
pub(crate) fn write(path: &Path, passphrase: &str, content: &[u8]) -> Result<(), Failure> {
    let mut random = [0; 40];
    getrandom::fill(&mut random)
        .map_err(|error| system("cannot get random bytes")(error.into()))?;
    let sealed = SealedFile::seal(passphrase, random, content).map_err(ended)?;
    let mut out = modes::file(0o600)
        .create_new(true)
        .open(path)
        .map_err(system(&format!("cannot create {}", path.display())))?;
    out.write_all(sealed.as_bytes())
        .and_then(|()| out.sync_all())
        .map_err(system(&format!("cannot write {}", path.display())))?;
    match read(path, passphrase)? == content {
        true => Ok(()),
        false => Err(ended(format!(
            "{} does not hold what was written",
            path.display()
        ))),
    }
}

/// Decrypts a file.
pub(crate) fn read(path: &Path, passphrase: &str) -> Result<Vec<u8>, Failure> {
    let text = fs::read_to_string(path);
    let text = text.map_err(system(&format!("cannot read {}", path.display())))?;
    SealedFile::open(passphrase, &text).map_err(|error| Failure::usage(error.to_string()))
}

pub(crate) fn ended(error: impl std::fmt::Display) -> Failure {
    Failure::Ended(error.to_string())
}

pub(crate) fn system(message: &str) -> impl FnOnce(io::Error) -> Failure {
    let message = message.to_owned();
    move |source| Failure::System { message, source }
}
