//! `extends`: a service that begins as a copy of another.

use std::path::PathBuf;
use std::rc::Rc;

use super::super::fault::Position;
use super::super::read::View;
use super::super::report::Report;
use super::super::suggest::closest;
use super::super::support::EXTENDS;
use super::super::tree::{self, Node, Pair, Value};
use super::merge::{merged, settled};
use super::{Loading, Place, get, paths, with};

/// Maximum length of a chain of `extends`. Real files need two.
const MAX_CHAIN: usize = 16;

struct Base<'n> {
    service: &'n str,
    file: Option<&'n str>,
    at: Position,
}

/// The services among which `extends` looks up names.
struct Siblings {
    root: Rc<Node>,
    file: u16,
    directory: Option<PathBuf>,
}

impl Loading<'_> {
    /// The document with every `extends` resolved.
    pub(super) fn extended(
        &mut self,
        document: &Rc<Node>,
        file: u16,
        place: &Place<'_>,
        report: &mut Report,
    ) -> Option<Rc<Node>> {
        let Some(services) = get(document, "services") else {
            return Some(Rc::clone(document));
        };
        let Value::Map(pairs) = &services.value.value else {
            return Some(Rc::clone(document));
        };
        if !pairs.iter().any(|p| get(&p.value, "extends").is_some()) {
            return Some(Rc::clone(document));
        }
        let siblings = Siblings {
            root: Rc::clone(document),
            file,
            directory: place.directory.clone(),
        };
        let mut whole = Vec::new();
        for pair in pairs {
            let mut chain = Vec::new();
            let value = self.service(pair, &siblings, place, &mut chain, report)?;
            if !Rc::ptr_eq(&value, &pair.value)
                && let Err(text) = self.budget.extend(&value)
            {
                report.error(pair.at, "", text);
                return None;
            }
            whole.push(Pair {
                value,
                ..pair.clone()
            });
        }
        let section =
            Rc::new(Node::new(services.value.at, Value::Map(whole)).tagged(services.value.tag));
        Some(with(document, "services", Some(section)))
    }

    /// Merges a service over the service that it extends. Reports a fault and returns `None` if that base cannot be
    /// found.
    fn service(
        &mut self,
        pair: &Pair,
        siblings: &Siblings,
        place: &Place<'_>,
        chain: &mut Vec<(u16, Rc<str>)>,
        report: &mut Report,
    ) -> Option<Rc<Node>> {
        let service = &pair.value;
        let Some(extends) = get(service, "extends") else {
            return Some(Rc::clone(service));
        };
        let path = format!("services.{}.extends", pair.key);
        let base = read(extends, &path, report)?;
        let link = (siblings.file, Rc::clone(&pair.key));
        if chain.contains(&link) || chain.len() == MAX_CHAIN {
            let names: Vec<&str> = chain.iter().map(|(_, name)| &**name).collect();
            let text = format!(
                "these services extend each other: {} -> {}",
                names.join(" -> "),
                pair.key
            );
            report.error_hint(base.at, &path, text, "remove one of these 'extends'");
            return None;
        }
        chain.push(link);
        let other = match base.file {
            None => None,
            Some(name) => Some(self.siblings(name, siblings, place, base.at, report)?),
        };
        let among = other.as_ref().unwrap_or(siblings);
        let found = get(&among.root, "services").and_then(|s| get(&s.value, base.service));
        let Some(found) = found else {
            missing(&base, &path, &among.root, report);
            return None;
        };
        let whole = self.service(found, among, place, chain, report)?;
        chain.pop();
        let whole = match (&other, &among.directory) {
            (Some(_), Some(directory)) => paths::resolved_service(&whole, directory),
            (Some(_), None) | (None, _) => whole,
        };
        let own = with(service, "extends", None);
        let mut at = vec![Rc::from("services"), Rc::clone(&pair.key)];
        let Some(whole) = settled(&whole) else {
            return Some(own);
        };
        merged(&whole, &own, &mut at, report)
    }

    fn siblings(
        &mut self,
        name: &str,
        from: &Siblings,
        place: &Place<'_>,
        at: Position,
        report: &mut Report,
    ) -> Option<Siblings> {
        let path = match &from.directory {
            Some(directory) => directory.join(name),
            None => PathBuf::from(name),
        };
        let file = self.open(&path, at, report)?;
        let mut documents =
            tree::load(file, place.variables, &mut self.budget, report)?.into_iter();
        let mut root = documents.next()?;
        for document in documents {
            root = merged(&root, &document, &mut Vec::new(), report)?;
        }
        Some(Siblings {
            root,
            file,
            directory: path.parent().map(std::path::Path::to_path_buf),
        })
    }
}

fn read<'n>(extends: &'n Pair, path: &str, report: &mut Report) -> Option<Base<'n>> {
    let at = extends.at;
    let view = View {
        node: &extends.value,
        path: path.to_owned(),
        key_at: at,
    };
    let base = if view.is_map() {
        let fields = report.section(&view, &EXTENDS);
        let text = |key: &str| fields.iter().find(|(name, _)| *name == key)?.1.as_text();
        text("service").map(|service| (service, text("file")))
    } else {
        view.as_text().map(|service| (service, None))
    };
    let Some((service, file)) = base else {
        let hint = "write 'extends: {service: NAME}', with 'file: PATH' where it is in another one";
        report.error_hint(at, path, "extends needs the name of a service", hint);
        return None;
    };
    Some(Base { service, file, at })
}

fn missing(base: &Base<'_>, path: &str, root: &Node, report: &mut Report) {
    let wanted = base.service;
    let text = match base.file {
        None => format!("the file has no service '{wanted}' to extend"),
        Some(file) => format!("{file} has no service '{wanted}' to extend"),
    };
    let names: Vec<Rc<str>> = match get(root, "services").map(|s| &s.value.value) {
        Some(Value::Map(pairs)) => pairs.iter().map(|p| Rc::clone(&p.key)).collect(),
        Some(Value::Null | Value::Text(_) | Value::Faulty | Value::List(_)) | None => Vec::new(),
    };
    match closest(wanted, names.iter().map(|name| &**name)) {
        Some(near) => report.error_hint(base.at, path, text, format!("did you mean '{near}'?")),
        None => report.error(base.at, path, text),
    }
}
