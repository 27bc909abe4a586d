//! Finds the files of a project, and makes the copies that the cluster keeps.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use dunlin_compose::Files;
use dunlin_compose::yaml::{Documents, Node, Value};

use crate::field::Findings;
use crate::objects::Object;

const STDIN: &str = "-";

/// Limits for a folder. They also end a loop of links.
const MAX_ENTRIES: usize = 2_000;
const MAX_BYTES: usize = 8 << 20;

pub(crate) struct Text {
    path: PathBuf,
    text: String,
    pub(crate) documents: Vec<Rc<Node>>,
    /// Whether it comes from an earlier deploy.
    pub(crate) is_stored: bool,
}

impl Text {
    pub(crate) fn stored(path: PathBuf, text: &str, findings: &Findings) -> Self {
        let name = format!(
            "the stored {}",
            path.file_name().unwrap_or_default().display()
        );
        let documents = findings.documents.borrow_mut().add(&name, text);
        Self {
            path,
            text: text.to_owned(),
            documents,
            is_stored: true,
        }
    }

    /// The folder in which the cluster keeps this file.
    pub(crate) fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("/"))
    }
}

pub(crate) fn shown(path: &Path) -> String {
    if path == Path::new(STDIN) {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    }
}

/// Whether these are manifests, and not Compose files: a folder, or a text with `apiVersion`.
pub fn are_manifests(files: &dyn Files, paths: &[PathBuf]) -> bool {
    let has_version = |node: &Rc<Node>| matches!(&node.value, Value::Map(pairs) if pairs.iter().any(|pair| &*pair.key == "apiVersion"));
    let is_manifest = |text: &str| {
        let begins = |line: &str| line.starts_with("apiVersion:") || line.starts_with("kind:");
        text.lines().any(begins)
            || (text.contains("apiVersion")
                && Documents::new("").add("", text).iter().any(has_version))
    };
    paths.iter().any(|path| {
        files.entries(path).is_some()
            || files
                .read(path)
                .is_ok_and(|text| is_manifest(text.trim_start_matches('\u{feff}')))
    })
}

/// The folder of the manifests. For standard input it is the working directory.
pub(crate) fn directory(files: &dyn Files, path: &Path) -> Option<PathBuf> {
    let mut full = PathBuf::new();
    for part in &files.absolute(path).ok()? {
        if part == ".." {
            full.pop();
        } else {
            full.push(part);
        }
    }
    if files.entries(path).is_none() {
        full.pop();
    }
    Some(full)
}

pub(crate) fn read(files: &dyn Files, paths: &[PathBuf], findings: &Findings) -> Vec<Text> {
    let (mut texts, mut bytes) = (Vec::<Text>::new(), 0);
    for path in list(files, paths, findings) {
        let name = shown(&path);
        let text = match files.read(&path) {
            Ok(text) => text.trim_start_matches('\u{feff}').to_owned(),
            Err(error) => {
                findings
                    .documents
                    .borrow_mut()
                    .unreadable(Path::new(&name), &error);
                continue;
            }
        };
        bytes += text.len();
        if bytes > MAX_BYTES {
            findings.refuse(
                format!("the manifests take more than {} MiB", MAX_BYTES >> 20),
                "",
            );
            break;
        }
        let path = if path == Path::new(STDIN) {
            "/manifests.yaml".into()
        } else {
            files.absolute(&path).unwrap_or(path)
        };
        if texts.iter().all(|known| known.path != path) {
            let documents = findings.documents.borrow_mut().add(&name, &text);
            texts.push(Text {
                path,
                text,
                documents,
                is_stored: false,
            });
        }
    }
    texts
}

fn list(files: &dyn Files, paths: &[PathBuf], findings: &Findings) -> Vec<PathBuf> {
    let (mut open, mut found, mut seen) =
        (Vec::from_iter(paths.iter().rev().cloned()), Vec::new(), 0);
    while let Some(path) = open.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let tool = match &*name {
            "Chart.yaml" => findings.hint(
                "render the chart: `helm template NAME CHART | dunlin deploy -f -`",
                "render the chart: `helm template NAME CHART`, and take its output",
            ),
            "kustomization.yaml" | "kustomization.yml" => findings.hint(
                "render it: `kubectl kustomize FOLDER | dunlin deploy -f -`",
                "render it: `kubectl kustomize FOLDER`, and take its output",
            ),
            "compose.yaml" | "compose.yml" | "docker-compose.yml" | "docker-compose.yaml"
                if !paths.contains(&path) =>
            {
                "name the Compose file itself, or a folder that holds only manifests"
            }
            _ => "",
        };
        if !tool.is_empty() {
            findings.refuse(format!("{} is not a manifest", path.display()), tool);
            return Vec::new();
        }
        if let Some(mut entries) = files.entries(&path) {
            entries.retain(|entry| {
                !entry
                    .file_name()
                    .unwrap_or_default()
                    .as_encoded_bytes()
                    .starts_with(b".")
            });
            entries.sort();
            seen += entries.len();
            open.extend(entries.into_iter().rev());
        } else if paths.contains(&path)
            || [".yaml", ".yml", ".json"]
                .iter()
                .any(|end| name.ends_with(end))
        {
            found.push(path);
        }
        if seen > MAX_ENTRIES {
            findings.refuse(
                format!("the folder has more than {MAX_ENTRIES} entries"),
                "name a folder that holds only manifests",
            );
            return Vec::new();
        }
    }
    found
}

/// The files without Secrets, whose values the cluster never shows, and without the objects that were left out.
pub(crate) fn kept(texts: &[Text], objects: &[Object<'_>]) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut kept = BTreeMap::<PathBuf, Vec<u8>>::new();
    for (object, text) in written(texts, objects) {
        kept.entry(texts[object.file].path.clone())
            .or_default()
            .extend(text.bytes());
    }
    kept
}

/// Each object but the Secrets, as a document of its own.
pub(crate) fn written<'o, 'a>(
    texts: &[Text],
    objects: &'o [Object<'a>],
) -> Vec<(&'o Object<'a>, String)> {
    let mut all = Vec::new();
    for (
        file,
        Text {
            text, documents, ..
        },
    ) in texts.iter().enumerate()
    {
        let text = text.replace("\r\n", "\n");
        let lines: Vec<&str> = text.split(['\n', '\r']).collect();
        let is_mark = |line: &&str| line.starts_with("---") || line.starts_with("...");
        for object in objects
            .iter()
            .filter(|object| object.file == file && object.kind != "Secret")
        {
            let Some(node) = object.root.node else {
                continue;
            };
            let rest = lines
                .get((node.at.line as usize).saturating_sub(1)..)
                .unwrap_or_default();
            let is_document = documents
                .iter()
                .any(|document| std::ptr::eq(&**document, node))
                && !rest.first().is_none_or(is_mark);
            let written = match is_document {
                true => Vec::from_iter(rest.iter().copied().take_while(|line| !is_mark(line)))
                    .join("\n"),
                false => format!("{:#}", json(node)),
            };
            let end = if written.ends_with('\n') { "" } else { "\n" };
            all.push((object, format!("---\n{written}{end}")));
        }
    }
    all
}

fn json(node: &Node) -> serde_json::Value {
    match &node.value {
        Value::Null | Value::Faulty => serde_json::Value::Null,
        Value::Text(text) => text.as_str().into(),
        Value::List(items) => items.iter().map(|item| json(item)).collect(),
        Value::Map(pairs) => pairs
            .iter()
            .map(|pair| (&*pair.key, json(&pair.value)))
            .collect(),
    }
}
