//! JSON request bodies.
//!
//! Axum's own extractor also names the invalid field, but it instantiates a wrapper around each type's deserializer to
//! do so. That was a tenth of this crate's compiled code.

use axum::extract::Request;
use axum::http::{HeaderMap, header};
use dunlin_api::ErrorCode;
use dunlin_base::turns::Turn;
use dunlin_base::{Caller, Failure, json};

use serde::de::DeserializeOwned;

/// Bodies above this are refused. A Compose file of a megabyte becomes less than this.
const MAX_BODY: usize = 4 << 20;

/// Maximum length of a field's path in an error, in characters.
const MAX_PATH: usize = 200;

/// Reads a body. The caller keeps the turn for as long as it keeps the value.
pub(crate) async fn read<T: DeserializeOwned>(
    request: Request,
    caller: &Caller,
) -> Result<(T, Option<Turn>), Failure> {
    let (body, turn) = bytes(request, caller).await?;
    let value = serde_json::from_slice(&body).map_err(|error| fault(&body, &error))?;
    Ok((value, turn))
}

async fn bytes(request: Request, caller: &Caller) -> Result<(Vec<u8>, Option<Turn>), Failure> {
    // A web page can send other content types to any address without a CORS preflight.
    if !is_json(request.headers()) {
        let text = "the request needs the header `Content-Type: application/json`";
        return Err(Failure::new(ErrorCode::BadRequest, text));
    }
    json::read(request.into_body().into_data_stream(), caller, MAX_BODY).await
}

fn is_json(headers: &HeaderMap) -> bool {
    let text = headers.get(header::CONTENT_TYPE);
    let text = text.and_then(|value| value.to_str().ok());
    let kind = text.and_then(|text| text.split(';').next());
    let kind = kind.unwrap_or_default().trim().to_ascii_lowercase();
    let sub = kind.strip_prefix("application/");
    sub.is_some_and(|sub| sub == "json" || sub.ends_with("+json"))
}

fn fault(body: &[u8], error: &serde_json::Error) -> Failure {
    let field = path(body, error.line(), error.column());
    let text = match field.is_empty() {
        true => format!("the JSON body cannot be read: {error}"),
        false => format!("the JSON body cannot be read: {field}: {error}"),
    };
    Failure::new(ErrorCode::BadRequest, text)
}

/// The JSON object or array that encloses a position.
enum Level {
    Object(String),
    Array(usize),
}

/// The field at a position of a JSON text, such as `services[0].spec.image`. The text is well-formed up to there.
fn path(text: &[u8], line: usize, column: usize) -> String {
    let mut lines = text.split_inclusive(|byte| *byte == b'\n');
    let before: usize = lines
        .by_ref()
        .take(line.saturating_sub(1))
        .map(<[u8]>::len)
        .sum();
    let text = text.get(..before.saturating_add(column)).unwrap_or(text);
    let mut levels: Vec<Level> = Vec::new();
    let mut rest = text;
    let mut expects_key = false;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'{' => levels.push(Level::Object(String::new())),
            b'[' => levels.push(Level::Array(0)),
            b'}' | b']' => drop(levels.pop()),
            b',' => {
                if let Some(Level::Array(index)) = levels.last_mut() {
                    *index += 1;
                }
            }
            b'"' => {
                let (string, after) = string(rest);
                rest = after;
                if let Some(Level::Object(key)) = levels.last_mut().filter(|_| expects_key) {
                    *key = String::from_utf8_lossy(string).into_owned();
                }
            }
            _ => continue,
        }
        expects_key = matches!(byte, b'{' | b',');
    }
    written(&levels).chars().take(MAX_PATH).collect()
}

/// Splits the text after an opening quote into the string and the text after its closing quote.
fn string(text: &[u8]) -> (&[u8], &[u8]) {
    let mut escaped = false;
    let end = text.iter().position(|byte| {
        let ends = *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        ends
    });
    let (string, rest) = text.split_at(end.unwrap_or(text.len()));
    (string, rest.get(1..).unwrap_or_default())
}

fn written(levels: &[Level]) -> String {
    let mut path = String::new();
    for level in levels {
        match level {
            Level::Array(index) => path.push_str(&format!("[{index}]")),
            Level::Object(key) if path.is_empty() => path.push_str(key),
            Level::Object(key) => {
                path.push('.');
                path.push_str(key);
            }
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_names_its_field() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Outer {
            #[serde(default)]
            _list: Vec<Inner>,
        }
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Inner {
            _image: String,
        }
        let table = [
            (
                r#"{"_list": [{"_image": "a\\\"},{"}, {"_image": 3}]}"#,
                "_list[1]._image: invalid type",
            ),
            (
                "{\"_list\":\n [{\"_image\": \"a\"},\n  {\"_imag\": \"a\"}]}",
                "_list[1]._imag: unknown field",
            ),
            (r#"{"_list": [{}]}"#, "_list[0]: missing field"),
            (r#"{"list": 1}"#, "list: unknown field"),
            ("3", "invalid type"),
            ("", "EOF while"),
        ];
        for (text, expected) in table {
            let error = serde_json::from_slice::<Outer>(text.as_bytes()).unwrap_err();
            let Failure(body) = fault(text.as_bytes(), &error);
            let start = format!("the JSON body cannot be read: {expected}");
            assert!(body.message.starts_with(&start), "{text}: {}", body.message);
        }
    }

    #[test]
    fn only_json_is_read_as_json() {
        let is_json = |text: &str| {
            let value = text.parse().unwrap();
            is_json(&HeaderMap::from_iter([(header::CONTENT_TYPE, value)]))
        };
        assert!(is_json("application/json") && is_json("Application/JSON; charset=utf-8"));
        assert!(is_json("application/merge-patch+json"));
        assert!(!is_json("text/plain") && !is_json("application/x-www-form-urlencoded"));
        assert!(!super::is_json(&HeaderMap::new()));
    }
}
