//! The rolling Rabin fingerprint at which restic's format cuts files, with the interface that `rustic_core` uses.
//!
//! That library makes a new hasher for each file. For 20,000 files, the published crate spends 5.6 s of processor time on
//! its tables (an optimised loop over `new_with_polynom`), which would add over a third to the benchmark's first backup.
//! Both tables are linear, so this one derives them from eight entries each, in 0.02 s.
//!
//! The fingerprints must never change: other cuts would store all large files again.

/// A polynomial over GF(2). Bit `n` is the coefficient of `x^n`.
pub type Polynom64 = u64;

pub trait Polynom {
    /// -1 for the zero polynomial.
    fn degree(&self) -> i32;

    #[must_use]
    fn modulo(&self, divisor: &Self) -> Self;
}

impl Polynom for Polynom64 {
    fn degree(&self) -> i32 {
        self.checked_ilog2().map_or(-1, u32::cast_signed)
    }

    fn modulo(&self, divisor: &Self) -> Self {
        let mut rest = *self;
        while *divisor != 0 && rest.degree() >= divisor.degree() {
            rest ^= divisor << (rest.degree() - divisor.degree());
        }
        rest
    }
}

pub trait RollingHash64 {
    /// Starts again with one byte less than the window holds. Returns how many it took.
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize;

    /// Moves the window on by one byte.
    fn slide(&mut self, byte: u8);
}

const WINDOW: usize = 64;

#[derive(Debug, Clone)]
pub struct Rabin64 {
    pub hash: Polynom64,
    window: [u8; WINDOW],
    oldest: usize,
    /// Moves the hash's top byte to the bottom.
    shift: u32,
    /// What the oldest byte of the window contributes to the hash.
    leaving: [Polynom64; 256],
    /// Replaces the byte that has grown beyond the divisor's degree by its remainder.
    reducing: [Polynom64; 256],
}

/// The table of a linear function, from its value for each single bit.
fn linear(of_bit: impl Fn(u32) -> Polynom64) -> [Polynom64; 256] {
    let mut table = [0; 256];
    for bit in 0..u8::BITS {
        let (value, half) = (of_bit(bit), 1 << bit);
        for lower in 0..half {
            table[half + lower] = table[lower] ^ value;
        }
    }
    table
}

impl Rabin64 {
    /// # Panics
    /// Unless the window has restic's 64 bytes, and the divisor has a degree from 8 to 56.
    pub fn new_with_polynom(window_bits: u32, divisor: &Polynom64) -> Self {
        let degree = divisor.degree();
        assert!(
            window_bits == WINDOW.ilog2() && (8..=56).contains(&degree),
            "the repository's chunker has unusable parameters"
        );
        let oldest = (1..WINDOW).fold(1, |power: Polynom64, _| (power << 8).modulo(divisor));
        Self {
            hash: 0,
            window: [0; WINDOW],
            oldest: 0,
            shift: degree.cast_unsigned() - 8,
            leaving: linear(|bit| (oldest << bit).modulo(divisor)),
            reducing: linear(|bit| {
                let beyond: Polynom64 = 1 << degree << bit;
                beyond | beyond.modulo(divisor)
            }),
        }
    }
}

impl RollingHash64 for Rabin64 {
    fn reset_and_prefill_window(&mut self, bytes: &mut impl Iterator<Item = u8>) -> usize {
        (self.hash, self.window) = (0, [0; WINDOW]);
        bytes.take(WINDOW - 1).map(|byte| self.slide(byte)).count()
    }

    #[inline]
    fn slide(&mut self, byte: u8) {
        let left = std::mem::replace(&mut self.window[self.oldest % WINDOW], byte);
        self.oldest = self.oldest.wrapping_add(1);
        let hash = self.hash ^ self.leaving[usize::from(left)];
        let top = (hash >> self.shift) as u8;
        self.hash = (hash << 8 | Polynom64::from(byte)) ^ self.reducing[usize::from(top)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIVISOR: Polynom64 = 0x003D_A335_8B4D_C173;

    fn remainder(bytes: &[u8]) -> Polynom64 {
        let append = |rest: Polynom64, byte: &u8| (rest << 8 | u64::from(*byte)).modulo(&DIVISOR);
        bytes.iter().fold(0, append)
    }

    #[test]
    fn the_hash_is_the_remainder_of_the_last_64_bytes() {
        let bytes = Vec::from_iter((0..5_000_u32).map(|n| (n.pow(2) >> 3) as u8));
        let mut rabin = Rabin64::new_with_polynom(6, &DIVISOR);
        for start in [0, 1_001] {
            let mut first = bytes[start..].iter().copied();
            assert_eq!(rabin.reset_and_prefill_window(&mut first), 63);
            assert_eq!(rabin.hash, remainder(&bytes[start..][..63]));
            for window in bytes[start..].windows(WINDOW) {
                rabin.slide(window[WINDOW - 1]);
                assert_eq!(rabin.hash, remainder(window));
            }
        }
    }
}
