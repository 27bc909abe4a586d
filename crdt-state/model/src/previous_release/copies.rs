//! What 0.5.0 needs to hear from the receiver of a standby copy or a move.

use serde::Serialize;

/// Fields at the end of a copy's listing. Without them, 0.5.0 leaves named pipes and privileged attributes out of the
/// copy, sends renamed files again, and sends an empty update in place of a confirmation.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct CopyAbilities {
    renames: bool,
    is_exact: bool,
    confirms: bool,
}

impl Default for CopyAbilities {
    fn default() -> Self {
        Self {
            renames: true,
            is_exact: true,
            confirms: true,
        }
    }
}
