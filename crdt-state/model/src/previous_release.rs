//! What release 0.5.0 sends, and needs to receive.
//!
//! It is the only release that runs beside this one. The next release replaces this module. What any release has
//! *stored* is read in the modules named `migration`.

mod copies;
mod gate;
mod marks;
mod phrase;

pub use copies::CopyAbilities;
pub use gate::{UPGRADE_FIRST, is_too_old};
pub use marks::{FEATURE_LEVEL, knows_electorate};
pub use phrase::Phrase;
