//! Finds the stored names of folders and files in a message, so that it can show `shop/data` instead.
//!
//! Storage and other nodes write messages without knowing which short name is free.

use super::VolumeId;

/// Splits the text into words, each with the rest up to the next word. A path is one word.
fn words(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let ends = |c: char| !(c.is_ascii_alphanumeric() || "_-./@".contains(c));
    text.split_inclusive(ends).map(move |piece| {
        let word = piece.trim_end_matches(ends).trim_end_matches('.');
        piece.split_at(word.len())
    })
}

fn host_volume(word: &str) -> Option<VolumeId> {
    let (_, name) = word.split_once('/')?;
    let is_of_host = super::VolumeKind::of_shared(name).is_host_volume();
    is_of_host.then(|| word.parse().ok())?
}

impl VolumeId {
    /// Whether the message has the stored name of a folder or file.
    pub fn is_mentioned_in(message: &str) -> bool {
        words(message).any(|(word, _)| host_volume(word).is_some())
    }

    /// Replaces the stored name of each folder and file in the message.
    pub fn rename_in(message: &mut String, shown: impl Fn(&Self) -> String) {
        if Self::is_mentioned_in(message) {
            let renamed = words(message).map(|(word, rest)| {
                host_volume(word).map_or_else(|| word.to_owned(), |volume| shown(&volume)) + rest
            });
            *message = renamed.collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renamed(message: &str) -> String {
        let mut message = message.to_owned();
        VolumeId::rename_in(&mut message, |volume| format!("<{}>", volume.name()));
        message
    }

    #[test]
    fn names_are_replaced_whole() {
        assert_eq!(
            renamed("“a/host-folder.x”, a/host-folder.x.y: `rm a/host-file.z` or a/host-file.z."),
            "“<host-folder.x>”, <host-folder.x.y>: `rm <host-file.z>` or <host-file.z>."
        );
    }

    #[test]
    fn paths_alerts_and_other_volumes_stay() {
        for message in [
            "/var/lib/dunlin/volumes/a/host-folder.x",
            "a/host-folder.x/file",
            "backup-late/a/host-folder.x",
            "a/data and host-folder.x ... é",
        ] {
            assert_eq!(renamed(message), message);
        }
    }
}
