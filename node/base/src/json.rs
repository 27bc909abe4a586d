//! Bounds the memory that a JSON text takes once it is parsed. Its length does not: `{}` becomes a specification of a
//! kilobyte.

use dunlin_api::ErrorCode;

use crate::Failure;

/// A deploy of a thousand ordinary services has less than half as many.
const MAX_OBJECTS: usize = 60_000;
const MAX_STRINGS: usize = 500_000;

/// Counts the objects and strings of a text, without parsing it.
pub fn check_size(text: &[u8]) -> Result<(), Failure> {
    let (mut objects, mut strings) = (0, 0);
    let (mut quoted, mut escaped) = (false, false);
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => {
                quoted = !quoted;
                strings += usize::from(quoted);
            }
            // serde also reads a structure from a list.
            b'{' | b'[' if !quoted => objects += 1,
            _ => {}
        }
        if objects > MAX_OBJECTS || strings > MAX_STRINGS {
            let text = format!(
                "the request has more than {MAX_OBJECTS} objects and lists or {MAX_STRINGS} strings; split it into several"
            );
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }
    }
    Ok(())
}
