//! The YAML tree, its limits and its faults, for the readers of other formats.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;

pub use crate::naming::fitting as project_name;
use crate::read::View;
use crate::report::Report;
use crate::source::Source;
use crate::tree::{self, Budget};
pub use crate::tree::{Node, Pair, Value};
pub use crate::volumes::VolumeKeys;
use crate::{ComposeError, Position, Project, ProjectService};

/// Reads the files of one project, and collects their faults and warnings.
pub struct Documents {
    report: Report<'static>,
    budget: Budget,
}

impl Documents {
    /// Faults without a position are about `name`.
    pub fn new(name: &str) -> Self {
        let mut budget = Budget::default();
        budget.is_literal = true;
        Self {
            report: Report::new(&Source::owned(name.to_owned(), String::new())),
            budget,
        }
    }

    /// The documents of a file; none if it cannot be parsed.
    pub fn add(&mut self, file: &str, text: &str) -> Vec<Rc<Node>> {
        let file = self.report.add_source(Source::owned(
            file.to_owned(),
            separated(text).unwrap_or_else(|| text.to_owned()),
        ));
        tree::load(file, &BTreeMap::new(), &mut self.budget, &mut self.report).unwrap_or_default()
    }

    pub fn error(&mut self, at: Position, path: &str, message: String, hint: &str) {
        match hint {
            "" => self.report.error(at, path, message),
            hint => self.report.error_hint(at, path, message, hint),
        }
    }

    pub fn unreadable(&mut self, file: &Path, error: &io::Error) {
        self.report.unreadable(Position::default(), "", file, error);
    }

    pub fn warn(&mut self, at: Position, path: &str, text: String) {
        self.report.warn(at, path, text);
    }

    /// Reads the keys of a service's `x-dunlin`.
    pub fn extend_service(&mut self, keys: &Node, path: &str, service: &mut ProjectService) {
        crate::service::extension::extend(&mut self.report, &view(keys, path), service);
    }

    /// Reads the keys of the top level's `x-dunlin`.
    pub fn extend_project<'s>(
        &mut self,
        keys: &Node,
        path: &str,
        services: impl Iterator<Item = &'s mut ProjectService>,
    ) {
        crate::project::extend(&mut self.report, view(keys, path), services);
    }

    /// Reads the keys of a volume's `x-dunlin`.
    pub fn volume_keys(&mut self, keys: &Node, path: &str) -> VolumeKeys {
        crate::volumes::keys(&mut self.report, &view(keys, path))
    }

    pub fn is_clean(&self) -> bool {
        self.report.is_clean()
    }

    /// An empty project with the warnings, or all faults.
    pub fn finish(self) -> Result<Project, Vec<ComposeError>> {
        Ok(Project {
            warnings: self.report.finish()?,
            ..crate::project::unreadable()
        })
    }
}

fn view<'n>(node: &'n Node, path: &str) -> View<'n> {
    View {
        path: path.to_owned(),
        ..View::root(node)
    }
}

/// Several JSON objects in a row, as YAML's documents. Lines keep their numbers if each object begins one.
fn separated(text: &str) -> Option<String> {
    let mut rest = text.trim_start_matches('\u{feff}');
    let (mut documents, mut count) = (String::new(), 0);
    while !rest.trim_start().is_empty() {
        let start = rest
            .find('{')
            .filter(|start| rest[..*start].trim().is_empty())?;
        let mut values =
            serde_json::Deserializer::from_str(rest).into_iter::<serde::de::IgnoredAny>();
        values.next()?.ok()?;
        let breaks = "\n".repeat(rest[..start].matches('\n').count().max(count.min(1)));
        documents.extend([&breaks, "--- ", &rest[start..values.byte_offset()]]);
        (rest, count) = (&rest[values.byte_offset()..], count + 1);
    }
    (count > 1).then_some(documents)
}
