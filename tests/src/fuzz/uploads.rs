//! Targets and seeds for files that users upload beside a Compose file.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

use dunlin_compose::{Asked, Packed, PackedFiles, RegularFile, load_from};
use dunlin_files::image::{Omitted, Piles, rewrite};
use serde_json::Value;

/// An environment file, as the project's and as a service's.
pub(super) fn dotenv(bytes: &[u8]) {
    let compose = b"services: {a: {image: a, env_file: .env, command: [$A]}, b: {image: a, env_file: [{path: .env, format: raw}]}}";
    let mut files = PackedFiles::new("/shop");
    for (name, bytes) in [("compose.yaml", &compose[..]), (".env", bytes)] {
        let file = RegularFile {
            bytes: bytes.to_vec(),
            ..RegularFile::default()
        };
        files.insert(Path::new(name), Packed::File(file));
    }
    let _project = load_from(
        &files,
        &["compose.yaml".into()],
        &Asked::default(),
        &BTreeMap::new(),
    );
}

pub(super) fn dotenv_seeds() -> Vec<Vec<u8>> {
    let files = [
        "A=text\nV1=$A\n",
        "# note\nexport A=\"a\\n${B:-b}\"\nC: 'it\\'s\nlong'\nD\nE1=${A:+$A$A} # note\r\n",
    ];
    files.map(Vec::from).to_vec()
}

/// An image archive, and the same bytes as each file that describes an image, since checksums protect an archive's headers.
pub(super) fn image(bytes: &[u8]) {
    let wrapped = ["manifest.json", "index.json", "config"].map(|name| archive(&[(name, bytes)]));
    for input in wrapped.iter().map(Vec::as_slice).chain([bytes]) {
        for here in [None, Some(&Piles::default())] {
            let mut output = Vec::new();
            if rewrite(input, &mut output, (&Omitted::nothing(), here)).is_ok() {
                check_untagged(&output).expect("the output is an archive");
            }
        }
    }
}

fn check_untagged(archive: &[u8]) -> io::Result<()> {
    for entry in tar::Archive::new(archive).entries()? {
        let (mut entry, mut bytes) = (entry?, Vec::new());
        entry.read_to_end(&mut bytes)?;
        let name = entry.path_bytes();
        assert_ne!(&*name, b"repositories");
        if matches!(&*name, b"manifest.json" | b"index.json") {
            assert!(!names_tags(&serde_json::from_slice(&bytes)?));
        }
    }
    Ok(())
}

fn names_tags(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(names_tags),
        Value::Object(fields) => fields.iter().any(|(key, value)| {
            matches!(key.to_uppercase().as_str(), "REPOTAGS" | "ANNOTATIONS") || names_tags(value)
        }),
        _ => false,
    }
}

pub(super) fn image_seeds() -> Vec<Vec<u8>> {
    let files: [(&str, &[u8]); 3] = [
        ("manifest.json", b"[{\"Config\":\"config\",\"RepoTags\":[\"a:1\"],\"Layers\":[\n\"1\",\n\"2\"]}]"),
        ("index.json", br#"{"schemaVersion":2,"manifests":[{"mediaType":"m","digest":"d","size":1,"annotations":{"io.containerd.image.name":"a:1"}}]}"#),
        ("config", b"{\n\"a1\":[{}],\n\"rootfs\":{\"diff_ids\":[\n\"1\",\n\"2\"]}}"),
    ];
    let parts = files.iter().map(|(_, bytes)| bytes.to_vec());
    parts.chain([archive(&files)]).collect()
}

fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(bytes.len() as u64);
        archive
            .append_data(&mut header, name, *bytes)
            .expect("memory takes it");
    }
    archive.into_inner().expect("memory takes it")
}
