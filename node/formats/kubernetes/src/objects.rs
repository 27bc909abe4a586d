//! The objects of the manifests: their kinds, and which of them are deployed.

use std::collections::BTreeSet;

use dunlin_compose::yaml::Value;
use dunlin_state::model::ContentId;

use crate::field::{Field, Findings};
use crate::sources::Text;
use crate::support::{self, Treatment};

/// Selectors compare every object with every other.
const MAX_OBJECTS: usize = 2_000;

/// The versions whose fields the table describes. Operators have kinds of the same names in other groups.
const VERSIONS: [&str; 9] = [
    "traefik.io/v1alpha1",
    "traefik.containo.us/v1alpha1",
    "dunlin/v1",
    "v1",
    "apps/v1",
    "batch/v1",
    "networking.k8s.io/v1",
    "autoscaling/v1",
    "autoscaling/v2",
];

pub(crate) struct Object<'a> {
    pub(crate) kind: &'a str,
    pub(crate) name: &'a str,
    pub(crate) root: Field<'a>,
    /// The section of the table with its fields.
    pub(crate) section: &'static str,
    /// The index of its file.
    pub(crate) file: usize,
}

impl<'a> Object<'a> {
    pub(crate) fn spec(&self) -> Field<'a> {
        self.root.get("spec")
    }

    pub(crate) fn annotation(&self, key: &str) -> Field<'a> {
        self.root.at("metadata.annotations").get(key)
    }

    /// The events at which Helm would create it.
    pub(crate) fn hooks(&self) -> Vec<&'a str> {
        self.annotation("helm.sh/hook")
            .str()
            .split_terminator(',')
            .map(str::trim)
            .collect()
    }

    pub(crate) fn skip_hint(&self) -> String {
        let flag = format!("`--skip {}` deploys without it", self.root.path);
        self.root
            .findings
            .hint(flag, "remove it from the manifests".to_owned())
    }
}

pub(crate) fn of_kind<'o, 'a>(
    objects: &'o [Object<'a>],
    kind: &'o str,
) -> impl Iterator<Item = &'o Object<'a>> {
    objects.iter().filter(move |object| object.kind == kind)
}

/// A name of at most this length. Kubernetes allows longer ones, so a hash replaces the end.
pub(crate) fn shortened(name: &str, most: usize) -> String {
    if name.len() <= most {
        return name.to_owned();
    }
    let (start, hash) = (
        format!("{name:.0$}", most - 7),
        ContentId::of(name.as_bytes()).to_string(),
    );
    format!("{}-{hash:.6}", start.trim_end_matches('-'))
}

pub(crate) fn of<'a>(
    texts: &'a [Text],
    skip: &[String],
    findings: &'a Findings,
) -> Vec<Object<'a>> {
    let mut roots = Vec::new();
    for (file, text) in texts.iter().enumerate() {
        for node in text
            .documents
            .iter()
            .filter(|node| !matches!(node.value, Value::Null))
        {
            let root = Field::root(findings, node);
            let is_list = root.get("kind").str().ends_with("List") && root.get("items").exists();
            let items = if is_list {
                root.get("items").list()
            } else {
                vec![root]
            };
            roots.extend(items.into_iter().map(|root| (file, root)));
        }
    }
    if roots.len() > MAX_OBJECTS {
        findings.refuse(format!("a deploy has at most {MAX_OBJECTS} objects"), "");
        return Vec::new();
    }
    let (mut objects, mut names, mut skipped) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (file, mut root) in roots {
        let (kind, name) = (
            root.get("kind").required().str(),
            root.at("metadata.name").required().str(),
        );
        root.path = format!("{kind:.64}/{name:.253}");
        let skips = Vec::from_iter(skip.iter().filter(|text| {
            !texts[file].is_stored
                && (text.eq_ignore_ascii_case(kind) || text.eq_ignore_ascii_case(&root.path))
        }));
        let mut object = Object {
            kind,
            name,
            root,
            section: "",
            file,
        };
        let is_test = || object.hooks().iter().any(|hook| hook.starts_with("test"));
        if skips.is_empty()
            && !kind.is_empty()
            && !name.is_empty()
            && !is_test()
            && let Some(section) = section(&object)
        {
            object.section = section;
            let (is_new, is_stored) = (names.insert((kind, name)), texts[file].is_stored);
            if !is_new {
                refuse_second(&object.root, is_stored);
            }
            // The merge needs to see all stored versions of an object.
            objects.extend((is_new || is_stored).then_some(object));
        }
        skipped.extend(skips);
    }
    for text in skip.iter().filter(|text| !skipped.contains(text)) {
        findings.refuse(
            format!("there is no '{text}' to skip"),
            "write KIND/NAME, or KIND",
        );
    }
    objects
}

fn refuse_second(root: &Field<'_>, is_stored: bool) {
    let (what, hint) = match is_stored {
        true => (
            "was applied differently on several nodes at the same time",
            "apply the right one, or delete it; `dunlin project export` shows all",
        ),
        false => (
            "is given twice",
            "remove one; a folder is read with its subfolders",
        ),
    };
    root.refuse(format!("{} {what}", root.path), hint);
}

/// `None` for a kind that is not deployed.
fn section(object: &Object<'_>) -> Option<&'static str> {
    let (kind, field, version) = (
        object.kind,
        object.root.get("kind"),
        object.root.get("apiVersion").required(),
    );
    let Some((row, section)) = support::find("Kinds", kind) else {
        let near = support::nearest("Kinds", kind).map(|near| format!("did you mean '{near}'?"));
        field.refuse(
            format!("the kind {kind:.64} is not supported"),
            &near.unwrap_or_else(|| object.skip_hint()),
        );
        return None;
    };
    match row.treatment {
        Treatment::Honoured if VERSIONS.contains(&version.str()) => return Some(section),
        Treatment::Honoured | Treatment::Passed => version.refuse(
            format!(
                "the version '{:.64}' of {kind} is not supported",
                version.str()
            ),
            &format!("write its current version; or {}", object.skip_hint()),
        ),
        Treatment::Needless => {}
        Treatment::Named => field.warn(format!("{kind} has no effect: {}", row.note)),
        Treatment::Refused => field.refuse(
            format!("the kind {kind} is not supported"),
            &format!("{}; {}", row.note, object.skip_hint()),
        ),
    }
    None
}
