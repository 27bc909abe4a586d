//! `--format`: the subset of Go templates that users commonly pass to Docker's commands.
//!
//! `{{.Names}}` and `{{.State.Status}}` print values, and `{{json .}}` prints a value as JSON. `table` before the
//! template adds a header, and `json` alone prints each whole object.

use serde_json::Value;

/// The maximum depth of a field path; no real object is this deep.
const MAX_DEPTH: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    parts: Vec<Part>,
    /// Whether the rows get a header and aligned columns.
    pub(crate) table: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Value { path: Vec<String>, json: bool },
}

impl std::str::FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (table, text) = match text.strip_prefix("table") {
            Some(rest) if rest.starts_with([' ', '\t']) => (true, rest.trim_start()),
            Some(_) | None => (false, text),
        };
        if text == "json" {
            let whole = Part::Value {
                path: Vec::new(),
                json: true,
            };
            return Ok(Self {
                parts: vec![whole],
                table,
            });
        }
        let text = text.replace("\\t", "\t").replace("\\n", "\n");
        let mut parts = Vec::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once("{{") {
            let Some((action, after)) = after.split_once("}}") else {
                return Err("'{{' has no '}}'".to_owned());
            };
            parts.push(Part::Text(before.to_owned()));
            parts.push(value(action)?);
            rest = after;
        }
        parts.push(Part::Text(rest.to_owned()));
        parts.retain(|part| *part != Part::Text(String::new()));
        Ok(Self { parts, table })
    }
}

fn value(action: &str) -> Result<Part, String> {
    let words: Vec<&str> = action.split_whitespace().collect();
    let (json, name) = match words[..] {
        ["json", name] => (true, name),
        [name] => (false, name),
        _ => (false, ""),
    };
    let known = |c: char| c.is_alphanumeric() || matches!(c, '.' | '_' | '-');
    match name.strip_prefix('.') {
        Some(path) if name.chars().all(known) => {
            let path = path.split('.').filter(|part| !part.is_empty());
            let path = path.take(MAX_DEPTH).map(str::to_owned).collect();
            Ok(Part::Value { path, json })
        }
        Some(_) | None => Err(format!(
            "'{{{{{action}}}}}' is not understood; write '{{{{.Name}}}}' or '{{{{json .Name}}}}'"
        )),
    }
}

impl Template {
    /// Formats one object; an error lists the available fields.
    pub(crate) fn fill(&self, object: &Value) -> Result<String, String> {
        let mut out = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => out.push_str(text),
                Part::Value { path, json } => {
                    let found = find(object, path)?;
                    match found {
                        Value::String(text) if !json => out.push_str(text),
                        Value::Null if !json => {}
                        other => out.push_str(&other.to_string()),
                    }
                }
            }
        }
        Ok(out)
    }

    /// Formats objects one per line; a table gets a header and aligned columns.
    pub(crate) fn lines(&self, objects: &[Value]) -> Result<Vec<String>, String> {
        let rows = objects.iter().map(|object| self.fill(object));
        let mut lines: Vec<String> = rows.collect::<Result<_, _>>()?;
        if self.table {
            lines.insert(0, self.head());
            align(&mut lines);
        }
        Ok(lines)
    }

    fn head(&self) -> String {
        let word = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::Value { path, .. } => path.last().map_or("", String::as_str).to_uppercase(),
        };
        self.parts.iter().map(word).collect()
    }
}

/// Finds a field, ignoring case: Docker writes `.Names`, and this program's JSON has `names`.
fn find<'v>(object: &'v Value, path: &[String]) -> Result<&'v Value, String> {
    let mut found = object;
    for name in path {
        let plain = |text: &str| text.replace('_', "").to_lowercase();
        let fields = found.as_object();
        let mut fields_there = fields.into_iter().flatten();
        let next = fields_there.find(|(key, _)| plain(key) == plain(name));
        found = match (next, fields) {
            (Some((_, value)), _) => value,
            (None, Some(fields)) => {
                let names: Vec<&str> = fields.keys().map(String::as_str).collect();
                return Err(format!(
                    "there is no '{name}'; known are {}",
                    names.join(", ")
                ));
            }
            (None, None) => return Err(format!("there is nothing called '{name}' here")),
        };
    }
    Ok(found)
}

/// Pads tab-separated columns with spaces.
fn align(lines: &mut [String]) {
    const GAP: usize = 3;
    let mut widths: Vec<usize> = Vec::new();
    for line in lines.iter() {
        for (column, text) in line.split('\t').enumerate() {
            let width = text.chars().count();
            match widths.get_mut(column) {
                Some(known) => *known = width.max(*known),
                None => widths.push(width),
            }
        }
    }
    for line in lines {
        let cells = line.split('\t').zip(&widths);
        let cells: String = cells
            .map(|(text, width)| format!("{text:<width$}", width = width + GAP))
            .collect();
        *line = cells.trim_end().to_owned();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn filled(template: &str, objects: &[Value]) -> Result<Vec<String>, String> {
        template.parse::<Template>()?.lines(objects)
    }

    #[test]
    fn values_are_filled_in_as_docker_does() {
        let web = json!({"Names": "web.0", "State": {"exit_code": 1}, "Ports": ["80/tcp"]});
        let db = json!({"Names": "database.0", "State": {"exit_code": null}, "Ports": []});
        let both = [web.clone(), db];
        for (template, expected) in [
            ("{{.Names}}", vec!["web.0", "database.0"]),
            (
                "{{ .Names }}: {{.State.ExitCode}}",
                vec!["web.0: 1", "database.0: "],
            ),
            ("{{json .Ports}}", vec!["[\"80/tcp\"]", "[]"]),
            (
                "table {{.Names}}\\t{{.State.ExitCode}}",
                vec!["NAMES        EXITCODE", "web.0        1", "database.0"],
            ),
        ] {
            assert_eq!(filled(template, &both).unwrap(), expected, "{template}");
        }
        assert_eq!(filled("json", &both[..1]).unwrap(), [web.to_string()]);
    }

    #[test]
    fn what_is_not_there_or_not_understood_is_refused() {
        let object = [json!({"Names": "a", "Image": "b"})];
        let refused = filled("{{.Nmaes}}", &object).unwrap_err();
        assert!(refused.contains("known are Image, Names"), "{refused}");
        for template in ["{{range .Names}}{{end}}", "{{.Names", "{{Names}}"] {
            assert!(filled(template, &object).is_err(), "{template}");
        }
    }
}
