//! Time as an argument.

/// The current time, as passed to a state machine. It holds both clocks, so that no pure code reads either.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Milliseconds of a monotonic clock with an arbitrary zero. All timers use it.
    pub mono: u64,
    /// Milliseconds since the Unix epoch. It may jump; it is shown to users and breaks ties, and no timer depends on
    /// it.
    pub wall: u64,
}
