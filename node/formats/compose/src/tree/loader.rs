//! Builds the tree from the parser's events, within limits of size and depth.

use std::collections::BTreeMap;
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, Tag};

use super::{MergeTag, Node, Pair, Value, join};
use crate::fault::Position;
use crate::interpolate::{Variables, interpolate};
use crate::place::{dollar_place, event_place, fault_place};
use crate::report::Report;
use crate::source::Source;
use crate::tidy::Tidy;

/// Deepest nesting. Compose needs ten levels; recursion over the tree stays shallow.
pub(super) const MAX_DEPTH: usize = 64;

/// In a larger mapping a repeated key is always a fault, because finding the first one takes a search.
const MAX_SEARCHED: usize = 256;

/// Maximum number of nodes after aliases and merge keys are expanded: 100 times a large real file.
pub(super) const MAX_NODES: usize = 200_000;

/// Maximum bytes of keys and values after aliases and `extends` are expanded. Readers copy each of them.
pub(super) const MAX_TEXT_BYTES: usize = 8 * 1024 * 1024;

/// Maximum number of bytes that interpolation may produce in one file.
const MAX_INTERPOLATED_BYTES: usize = 8 * 1024 * 1024;

/// Loads the documents of the file with this index in the report. Returns `None` if they could not be parsed to the
/// end, with the reason in the report. Recoverable faults are reported too.
pub(crate) fn load(
    file: u16,
    variables: &Variables,
    budget: &mut Budget,
    report: &mut Report,
) -> Option<Vec<Rc<Node>>> {
    let source = report.source(file);
    let tidy = Tidy::of(source.text());
    let mut loader = Loader {
        variables,
        tidy: &tidy,
        source: &source,
        file,
        report,
        stack: Vec::new(),
        anchors: BTreeMap::new(),
        roots: Vec::new(),
        budget,
    };
    match loader.run() {
        Ok(()) => Some(loader.roots),
        Err(Fatal) => None,
    }
}

/// Totals over all files of a project, checked against limits.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// Number of nodes, with aliases expanded.
    nodes: usize,
    /// Bytes produced by interpolation.
    interpolated: usize,
    /// Bytes of text that aliases repeat.
    repeated: usize,
    /// Nodes and bytes of the services that `extends` has made.
    extended: (usize, usize),
    /// Whether the text is read as by kubectl: `$` means nothing, and the last of two equal keys counts.
    pub(crate) is_literal: bool,
}

impl Budget {
    /// Counts a service that `extends` has made.
    pub(crate) fn extend(&mut self, service: &Node) -> Result<(), String> {
        let (nodes, bytes) = &mut self.extended;
        *nodes = nodes.saturating_add(service.size);
        *bytes = bytes.saturating_add(service.bytes);
        match *nodes <= MAX_NODES && *bytes <= MAX_TEXT_BYTES {
            true => Ok(()),
            false => Err(format!(
                "with 'extends' resolved the file has more than {MAX_NODES} values or {} MiB",
                MAX_TEXT_BYTES >> 20
            )),
        }
    }
}

/// Reading cannot go on; the fault has been reported.
struct Fatal;

struct Loader<'a, 's> {
    variables: &'a Variables,
    tidy: &'a Tidy<'a>,
    source: &'a Source<'s>,
    file: u16,
    report: &'a mut Report<'s>,
    stack: Vec<Frame>,
    anchors: BTreeMap<usize, Rc<Node>>,
    roots: Vec<Rc<Node>>,
    budget: &'a mut Budget,
}

/// A collection that is not complete yet.
struct Frame {
    at: Position,
    anchor: usize,
    tag: MergeTag,
    content: Content,
}

enum Content {
    List(Vec<Rc<Node>>),
    Map(Mapping),
}

#[derive(Default)]
struct Mapping {
    pairs: Vec<Pair>,
    known: BTreeMap<Rc<str>, Position>,
    pending: Option<Pending>,
    /// The values of `<<` merge keys, in order.
    merges: Vec<Rc<Node>>,
}

enum Pending {
    Key(Rc<str>, Position),
    Merge(Position),
    /// The key was faulty, so its value is read and discarded.
    Skip,
}

impl Loader<'_, '_> {
    fn run(&mut self) -> Result<(), Fatal> {
        let mut parser = Parser::new_from_str(self.tidy.text());
        while let Some(event) = parser.next_event() {
            let (event, span) = event.map_err(|e| self.syntax_fault(e.marker(), e.info()))?;
            let at = self.place(event_place(self.source, span));
            match event {
                Event::Scalar(text, style, anchor, tag) => {
                    self.scalar(at, text.into_owned(), style, (anchor, tag.as_deref()))?;
                }
                Event::Alias(anchor) => self.alias(at, anchor)?,
                Event::SequenceStart(anchor, tag) => {
                    let tag = self.merge_tag(at, tag.as_deref());
                    self.open(at, (anchor, tag), Content::List(Vec::new()))?;
                }
                Event::MappingStart(anchor, tag) => {
                    let tag = self.merge_tag(at, tag.as_deref());
                    self.open(at, (anchor, tag), Content::Map(Mapping::default()))?;
                }
                Event::SequenceEnd | Event::MappingEnd => self.close()?,
                // Anchors are scoped to a document.
                Event::DocumentStart(_) => self.anchors.clear(),
                Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
            }
        }
        Ok(())
    }

    /// Maps a position in the parsed text to the file.
    fn place(&self, at: Position) -> Position {
        Position {
            file: self.file,
            ..self.tidy.place(at)
        }
    }

    fn syntax_fault(&mut self, marker: &saphyr_parser::Marker, info: &str) -> Fatal {
        let (at, tab) = fault_place(self.source, marker);
        let at = self.place(at);
        let path = self.path();
        let text = format!("this is not valid YAML: {info}");
        // The parser may only detect the fault on the next line.
        let mut lines = [at.line.saturating_sub(1), at.line].into_iter();
        let odd = lines.any(|line| {
            let line = self.source.line(line).unwrap_or_default();
            line.contains(['\u{a0}', '\u{2007}', '\u{202f}', '\u{3000}'])
        });
        if tab {
            let hint = "YAML is indented with spaces, never with tabs";
            self.report.error_hint(at, &path, text, hint);
        } else if odd {
            let hint = "this line has a non-standard space, as web pages and word processors \
                        write them: replace it with a plain space";
            self.report.error_hint(at, &path, text, hint);
        } else if self
            .source
            .line(at.line)
            .is_some_and(|line| line.starts_with("```"))
        {
            let hint = "this line belongs to the page that the file was copied from: remove it";
            self.report.error_hint(at, &path, text, hint);
        } else {
            self.report.error(at, &path, text);
        }
        Fatal
    }

    fn merge_tag(&mut self, at: Position, tag: Option<&Tag>) -> MergeTag {
        let Some(tag) = tag.filter(|t| !t.is_yaml_core_schema()) else {
            return MergeTag::None;
        };
        match tag.suffix.as_str() {
            "reset" => MergeTag::Reset,
            "override" => MergeTag::Override,
            _ => {
                let path = self.path();
                let text = format!("the tag {tag} is not supported");
                let hint = "Compose supports '!reset' and '!override'";
                self.report.error_hint(at, &path, text, hint);
                MergeTag::None
            }
        }
    }

    fn scalar(
        &mut self,
        at: Position,
        text: String,
        style: ScalarStyle,
        (anchor, tag): (usize, Option<&Tag>),
    ) -> Result<(), Fatal> {
        let merge_tag = self.merge_tag(at, tag);
        let plain = style == ScalarStyle::Plain;
        if self.awaits_key() {
            self.spend(at, 1)?;
            self.key(at, Rc::from(text), plain);
            return Ok(());
        }
        let is_text = tag.is_some_and(|t| t.suffix == "str");
        let null =
            plain && !is_text && matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL");
        let plain = plain && !is_text && !text.contains('$');
        let marked = (!self.budget.is_literal)
            .then(|| crate::interpolate::marked(&text, &[self.variables]))
            .flatten();
        let value = if null {
            Value::Null
        } else {
            self.interpolated(at, text)?
                .map_or(Value::Faulty, Value::Text)
        };
        let node = Node {
            plain,
            marked: marked.map(String::into_boxed_str),
            tag: merge_tag,
            ..Node::new(at, value)
        };
        self.attach(anchor, node)
    }

    /// The text with its variables replaced; `None` when they cannot be.
    fn interpolated(&mut self, at: Position, text: String) -> Result<Option<String>, Fatal> {
        if self.budget.is_literal || !text.contains('$') {
            return Ok(Some(text));
        }
        let mut unset = Vec::new();
        let result = interpolate(&text, self.variables, &mut unset);
        let path = self.path();
        let (withheld, mut others): (Vec<_>, Vec<_>) = unset
            .into_iter()
            .partition(|finding| finding.unset.iter().any(|name| self.report.withholds(name)));
        others.retain(|finding| !finding.text.is_empty());
        others.truncate(self.report.room_for_warnings());
        let refused = withheld.into_iter().find(|_| !self.report.is_full());
        for finding in others.into_iter().chain(refused) {
            let place = dollar_place(self.source, at, &text, finding.dollar);
            let name = finding.unset.unwrap_or_default();
            self.report.unset(place, &path, &name, finding.text);
        }
        let value = match result {
            Ok(value) => value,
            Err(finding) => {
                let place = dollar_place(self.source, at, &text, finding.dollar);
                match finding.hint {
                    Some(hint) => self.report.error_hint(place, &path, finding.text, hint),
                    None => self.report.error(place, &path, finding.text),
                }
                return if self.report.is_full() {
                    Err(Fatal)
                } else {
                    Ok(None)
                };
            }
        };
        self.budget.interpolated += value.len();
        if self.budget.interpolated > MAX_INTERPOLATED_BYTES {
            let limit = MAX_INTERPOLATED_BYTES / (1024 * 1024);
            let text = format!("variables make the file grow beyond {limit} MiB");
            self.report.error(at, &path, text);
            return Err(Fatal);
        }
        Ok(Some(value))
    }

    fn alias(&mut self, at: Position, anchor: usize) -> Result<(), Fatal> {
        let Some(node) = self.anchors.get(&anchor).map(Rc::clone) else {
            let path = self.path();
            let text = "this alias is inside the value that it refers to";
            self.report.error(at, &path, text);
            return Err(Fatal);
        };
        self.spend(at, node.size)?;
        self.budget.repeated = self.budget.repeated.saturating_add(node.bytes);
        if self.budget.repeated > MAX_TEXT_BYTES {
            let (path, limit) = (self.path(), MAX_TEXT_BYTES >> 20);
            let text = format!("with its aliases expanded the file has more than {limit} MiB");
            self.report.error(at, &path, text);
            return Err(Fatal);
        }
        if self.stack.len() + node.height > MAX_DEPTH {
            return Err(self.too_deep(at));
        }
        if self.awaits_key() {
            match &node.value {
                Value::Text(text) => self.key(at, Rc::from(text.as_str()), false),
                Value::Null | Value::Faulty | Value::List(_) | Value::Map(_) => self.faulty_key(at),
            }
            return Ok(());
        }
        self.insert(node)
    }

    fn open(
        &mut self,
        at: Position,
        (anchor, tag): (usize, MergeTag),
        content: Content,
    ) -> Result<(), Fatal> {
        if self.stack.len() >= MAX_DEPTH {
            return Err(self.too_deep(at));
        }
        self.stack.push(Frame {
            at,
            anchor,
            tag,
            content,
        });
        Ok(())
    }

    fn close(&mut self) -> Result<(), Fatal> {
        let Some(frame) = self.stack.pop() else {
            return Ok(());
        };
        let value = match frame.content {
            Content::List(items) => Value::List(items),
            Content::Map(mapping) => Value::Map(self.merged(frame.at, mapping)?),
        };
        if self.awaits_key() {
            self.faulty_key(frame.at);
            return Ok(());
        }
        let node = Node {
            tag: frame.tag,
            ..Node::new(frame.at, value)
        };
        self.attach(frame.anchor, node)
    }

    /// The mapping's own pairs, followed by the pairs from merge keys that it does not override.
    fn merged(&mut self, at: Position, mapping: Mapping) -> Result<Vec<Pair>, Fatal> {
        let Mapping {
            mut pairs,
            mut known,
            merges,
            ..
        } = mapping;
        for base in &merges {
            let Value::Map(inherited) = &base.value else {
                continue;
            };
            self.spend(at, base.size)?;
            for pair in inherited {
                if !known.contains_key(&pair.key) {
                    known.insert(Rc::clone(&pair.key), pair.at);
                    pairs.push(pair.clone());
                }
            }
        }
        Ok(pairs)
    }

    fn attach(&mut self, anchor: usize, node: Node) -> Result<(), Fatal> {
        self.spend(node.at, 1)?;
        let node = Rc::new(node);
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        self.insert(node)
    }

    fn insert(&mut self, node: Rc<Node>) -> Result<(), Fatal> {
        let pending = match self.stack.last_mut().map(|f| &mut f.content) {
            None => {
                self.roots.push(node);
                return Ok(());
            }
            Some(Content::List(items)) => {
                items.push(node);
                return Ok(());
            }
            Some(Content::Map(mapping)) => mapping.pending.take(),
        };
        match pending {
            Some(Pending::Key(key, at)) => self.pair(key, at, node),
            Some(Pending::Merge(at)) => self.merge(at, node),
            Some(Pending::Skip) | None => {}
        }
        Ok(())
    }

    fn pair(&mut self, key: Rc<str>, at: Position, value: Rc<Node>) {
        let is_literal = self.budget.is_literal;
        let Some(mapping) = self.mapping() else {
            return;
        };
        // A second `kind` means that a `---` is missing, and a whole object would be lost.
        if is_literal
            && &*key != "kind"
            && mapping.known.contains_key(&key)
            && mapping.pairs.len() < MAX_SEARCHED
            && let Some(pair) = mapping.pairs.iter_mut().find(|pair| pair.key == key)
        {
            let is_same = matches!((&pair.value.value, &value.value), (Value::Text(a), Value::Text(b)) if a == b);
            let text = format!("the key '{key}' is given twice, and this one counts");
            *pair = Pair { key, at, value };
            if !is_same {
                self.report.warn(at, "", text);
            }
            return;
        }
        if let Some(first) = mapping.known.get(&key).copied() {
            let path = join(&self.path(), &key);
            let text = format!("the key '{key}' is given twice");
            let related = (first, "it is given first");
            self.report.error_related(at, &path, text, related);
            return;
        }
        mapping.known.insert(Rc::clone(&key), at);
        mapping.pairs.push(Pair { key, at, value });
    }

    fn merge(&mut self, at: Position, node: Rc<Node>) {
        let bases = match &node.value {
            Value::Map(_) => vec![node],
            Value::List(items) => items.clone(),
            Value::Null | Value::Text(_) | Value::Faulty => vec![node],
        };
        for base in bases {
            if !matches!(base.value, Value::Map(_)) {
                let path = self.path();
                let text = "'<<' takes a mapping or a list of mappings";
                self.report.error(at, &path, text);
            } else if let Some(mapping) = self.mapping() {
                mapping.merges.push(base);
            }
        }
    }

    fn key(&mut self, at: Position, key: Rc<str>, plain: bool) {
        let pending = if plain && &*key == "<<" {
            Pending::Merge(at)
        } else {
            Pending::Key(key, at)
        };
        if let Some(mapping) = self.mapping() {
            mapping.pending = Some(pending);
        }
    }

    fn faulty_key(&mut self, at: Position) {
        let path = self.path();
        let text = "a key must be text, not a list or a mapping";
        self.report.error(at, &path, text);
        if let Some(mapping) = self.mapping() {
            mapping.pending = Some(Pending::Skip);
        }
    }

    fn mapping(&mut self) -> Option<&mut Mapping> {
        match self.stack.last_mut().map(|f| &mut f.content) {
            Some(Content::Map(mapping)) => Some(mapping),
            Some(Content::List(_)) | None => None,
        }
    }

    fn awaits_key(&mut self) -> bool {
        self.mapping().is_some_and(|m| m.pending.is_none())
    }

    fn spend(&mut self, at: Position, nodes: usize) -> Result<(), Fatal> {
        self.budget.nodes = self.budget.nodes.saturating_add(nodes);
        if self.budget.nodes <= MAX_NODES {
            return Ok(());
        }
        let path = self.path();
        let text = format!("with its aliases expanded the file has more than {MAX_NODES} values");
        self.report.error(at, &path, text);
        Err(Fatal)
    }

    fn too_deep(&mut self, at: Position) -> Fatal {
        let path = self.path();
        let text = format!("values are nested more than {MAX_DEPTH} deep");
        self.report.error(at, &path, text);
        Fatal
    }

    fn path(&self) -> String {
        let mut path = String::new();
        for frame in &self.stack {
            match &frame.content {
                Content::List(items) => path.push_str(&format!("[{}]", items.len())),
                Content::Map(mapping) => match &mapping.pending {
                    Some(Pending::Key(key, _)) => path = join(&path, key),
                    Some(Pending::Merge(_)) => path = join(&path, "<<"),
                    Some(Pending::Skip) | None => {}
                },
            }
        }
        path
    }
}
