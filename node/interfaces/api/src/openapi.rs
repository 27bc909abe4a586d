//! Generates the OpenAPI document from [the table](crate::operations).

use dunlin_model::{Queue, Quota};
use serde_json::{Map, Value, json};
use utoipa::openapi::path::ParameterIn;
use utoipa::{IntoParams, ToSchema};

use crate::*;

const JSON: &str = "application/json";

#[derive(Default)]
struct Document {
    paths: Value,
    schemas: Map<String, Value>,
}

struct Row {
    name: &'static str,
    doc: &'static [&'static str],
    transport: &'static str,
    query: Option<Value>,
    body: Option<Value>,
    response: Value,
}

macro_rules! describe {
    ($($(#[doc = $doc:literal])* $name:ident: $method:ident $path:literal in $tag:literal needs $right:ident $(to $verb:ident)?,
        $transport:ident($(target $target:ident)? $(query $query:ident)? $(body $body:ident)?) -> $response:ident,
        by $handler:path $(, client $client:ident)?;)*) => {
        fn add_all(document: &mut Document) {$(
            let row = Row {
                name: stringify!($name),
                doc: &[$($doc),*],
                transport: stringify!($transport),
                query: [$(json!($query::into_params(|| Some(ParameterIn::Query))))?].into_iter().next(),
                body: [$(document.schema::<$body>())?].into_iter().next(),
                response: document.schema::<$response>(),
            };
            document.add(op::$name::ROUTE, row);
        )*}
    };
}

operations!(describe);

pub fn openapi() -> Value {
    let mut document = Document::default();
    add_all(&mut document);
    // Nodes exchange these with plugins, so no route has them.
    document.schema::<Review>();
    document.schema::<ReviewAnswer>();
    document.schema::<MonitorBatch>();
    document.schema::<PluginStatus>();
    document.schema::<SchedulerOffers>();
    document.schema::<SchedulerAnswer>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Dunlin node API",
            "version": "1",
            "description": "Answered by every node, on a Unix socket, and over TLS where that is configured. Instants are \
                milliseconds since the Unix epoch, durations milliseconds, sizes bytes. Every failure has an `ErrorBody`.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "paths": document.paths,
        "components": { "schemas": document.schemas },
    })
}

impl Document {
    /// Adds a type and the types within it, and returns a reference to it.
    fn schema<T: ToSchema>(&mut self) -> Value {
        match &*T::name() {
            "String" => json!({ "type": "string" }),
            "Value" => json!({ "type": "object" }),
            name => {
                let mut all = vec![(name.to_owned(), T::schema())];
                T::schemas(&mut all);
                let all = all.into_iter().map(|(name, schema)| (name, json!(schema)));
                self.schemas.extend(all);
                json!({ "$ref": format!("#/components/schemas/{name}") })
            }
        }
    }

    fn add(&mut self, route: Route, row: Row) {
        let content = |kind: &str, schema: Value| json!({ kind: { "schema": schema } });
        let kind = match row.transport {
            "lines" => LINES_TYPE,
            "frames" => EXEC_TYPE,
            "text" => "text/plain",
            _ => JSON,
        };
        let doc: Vec<&str> = row.doc.iter().map(|line| line.trim()).collect();
        let mut operation = json!({
            "tags": [route.tag],
            "summary": doc.join("\n"),
            "operationId": snake_case(row.name),
            "responses": {
                "200": { "description": "Done", "content": content(kind, row.response) },
                "default": { "description": "Failed", "content": content(JSON, self.schema::<ErrorBody>()) },
            },
        });
        let mut parameters: Vec<Value> = route.path.split('/').filter_map(parameter).collect();
        if let Some(Value::Array(query)) = row.query {
            parameters.extend(query);
        }
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        let body = match row.transport {
            "file" => Some(content(FILE_TYPE, self.schema::<String>())),
            "tar" => Some(content(ARCHIVE_TYPE, self.schema::<String>())),
            _ => row.body.map(|schema| content(JSON, schema)),
        };
        if let Some(content) = body {
            operation["requestBody"] = json!({ "content": content, "required": true });
        }
        self.paths[route.path][route.method.to_lowercase()] = operation;
    }
}

fn parameter(segment: &str) -> Option<Value> {
    let name = segment.strip_prefix('{')?.strip_suffix('}')?;
    let description = match name {
        "namespace" => "The namespace",
        "node" => "The node's id, a unique prefix of it, or its name",
        "volume" => "Its name, with @service.slot for a per-replica volume",
        "run" => "Name of the run",
        _ => "Its name",
    };
    Some(json!({
        "name": name, "in": "path", "description": description, "required": true, "schema": { "type": "string" },
    }))
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}
