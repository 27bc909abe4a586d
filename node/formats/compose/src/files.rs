//! Access to the files of a project.

use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// Reads the files that a Compose file refers to.
pub trait Files {
    /// The bytes of a file of at most [`MAX_FILE_BYTES`](super::MAX_FILE_BYTES), which need not be text.
    fn read_bytes(&self, path: &Path) -> std::io::Result<Vec<u8>>;

    fn read(&self, path: &Path) -> std::io::Result<String> {
        let text = decoded(self.read_bytes(path)?);
        text.map_err(|text| Error::new(ErrorKind::InvalidData, text))
    }

    /// Reads an environment file, which may be in any encoding.
    fn read_variables(&self, path: &Path) -> std::io::Result<String> {
        decoded_variables(self.read_bytes(path)?)
    }

    /// Reads an environment file of the project itself, whose variables reach a service only by name.
    fn read_project_variables(&self, path: &Path) -> std::io::Result<String> {
        decoded_variables(self.read_confidential(path)?)
    }

    /// Like [`Self::read_bytes`], for a reader that never quotes the content.
    fn read_confidential(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        self.read_bytes(path)
    }

    /// The value of a variable that only secrets may use.
    fn confidential_variable(&self, _name: &str) -> Option<&str> {
        None
    }

    /// Whether there is anything at this path.
    fn exists(&self, path: &Path) -> bool;

    fn is_file(&self, path: &Path) -> bool;

    /// The paths in a folder; `None` if it is none.
    fn entries(&self, _folder: &Path) -> Option<Vec<PathBuf>> {
        None
    }

    fn absolute(&self, path: &Path) -> std::io::Result<PathBuf>;

    /// Whether the environment files of services may be missing.
    fn may_lack_variables(&self) -> bool {
        false
    }

    /// Whether the user can give flags. Otherwise hints name none.
    fn has_command_line(&self) -> bool {
        true
    }

    /// Whether the content of secrets and configs may be missing, as when a file is only inspected.
    fn may_lack(&self) -> bool {
        false
    }
}

/// Decodes an environment file. Docker Compose accepts such files in any encoding and replaces invalid UTF-8 with
/// U+FFFD. The usual cause is an umlaut in a comment.
pub fn decoded_variables(bytes: Vec<u8>) -> std::io::Result<String> {
    match bytes[..] {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            decoded(bytes).map_err(|text| Error::new(ErrorKind::InvalidData, text))
        }
        _ => Ok(String::from_utf8_lossy(&bytes).into_owned()),
    }
}

/// Decodes UTF-8, or UTF-16 with the byte order mark that Windows editors write.
fn decoded(bytes: Vec<u8>) -> Result<String, String> {
    let wide = |order: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes[2..].as_chunks::<2>();
        let units = units.iter().map(|unit| order(*unit));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        match text {
            Ok(text) if rest.is_empty() => Ok(text),
            Ok(_) | Err(_) => Err(
                "it has a UTF-16 byte order mark, but is not valid UTF-16; save it as UTF-8"
                    .to_owned(),
            ),
        }
    };
    match bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_err(|error| {
            let (at, bytes) = (error.utf8_error().valid_up_to(), error.as_bytes());
            let line = bytes[..at].iter().filter(|b| **b == b'\n').count() + 1;
            format!("it is not UTF-8 text, from line {line} on; save it as UTF-8")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        let text = "a: \u{e4}\u{1f600}\n";
        let wide = |order: fn(u16) -> [u8; 2], mark: [u8; 2]| {
            let units = text.encode_utf16().flat_map(order);
            mark.into_iter().chain(units).collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            wide(u16::to_le_bytes, [0xff, 0xfe]),
            wide(u16::to_be_bytes, [0xfe, 0xff]),
        ] {
            assert_eq!(decoded(bytes).as_deref(), Ok(text));
        }
        let latin = decoded(b"a: 1\nb: \xe4\n".to_vec()).unwrap_err();
        assert!(latin.contains("from line 2 on"), "{latin}");
        assert!(decoded(vec![0xff, 0xfe, 0]).is_err());
    }

    #[test]
    fn variables_are_read_in_any_encoding() {
        let read = |bytes: &[u8]| decoded_variables(bytes.to_vec()).ok();
        let latin = read(b"A=1\n# f\xfcr alle\nB=2\n");
        assert_eq!(latin.as_deref(), Some("A=1\n# f\u{fffd}r alle\nB=2\n"));
        assert_eq!(read(b"\xff\xfeA\0").as_deref(), Some("A"));
        assert_eq!(read(b"\xff\xfeA"), None);
    }
}
