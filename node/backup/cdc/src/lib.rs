//! The Rabin fingerprint with which restic's format cuts files into chunks.
//!
//! This crate replaces `rustic_cdc` (MIT), and has the part of its interface that `rustic_core` uses. `rustic_core`
//! builds the fingerprint's tables again for each file, and the published crate computes each entry on its own: a sixth
//! of the time of a first backup. The tables are linear, so eight entries determine the others.

/// A polynomial over GF(2), one bit for each coefficient.
pub type Polynom64 = u64;

pub trait Polynom {
    /// -1 for the zero polynomial.
    fn degree(&self) -> i32;

    #[must_use]
    fn modulo(&self, divisor: &Self) -> Self;
}

impl Polynom for Polynom64 {
    fn degree(&self) -> i32 {
        63 - self.leading_zeros().cast_signed()
    }

    fn modulo(&self, divisor: &Self) -> Self {
        let mut rest = *self;
        while rest.degree() >= divisor.degree() {
            rest ^= divisor << (rest.degree() - divisor.degree());
        }
        rest
    }
}

pub trait RollingHash64 {
    /// Starts again with one byte less than a window. Returns the number of bytes read.
    fn reset_and_prefill_window<I: Iterator<Item = u8>>(&mut self, bytes: &mut I) -> usize;

    /// Adds a byte to the window, and drops the oldest one.
    fn slide(&mut self, byte: u8);
}

#[derive(Debug, Clone)]
pub struct Rabin64 {
    /// The fingerprint of the window.
    pub hash: Polynom64,
    /// A ring buffer; its length is a power of two.
    window: Vec<u8>,
    oldest: usize,
    /// The position of the fingerprint's top byte.
    shift: i32,
    /// The part of the fingerprint that the oldest byte contributes.
    dropped: [Polynom64; 256],
    /// The reduction for each top byte.
    reduced: [Polynom64; 256],
}

impl Rabin64 {
    pub fn new_with_polynom(window_bits: u32, divisor: &Polynom64) -> Self {
        let size = 1 << window_bits;
        let next = |hash: Polynom64, _| (hash << 8).modulo(divisor);
        Self {
            hash: 0,
            window: vec![0; size],
            oldest: 0,
            shift: divisor.degree() - 8,
            dropped: linear_table(|bit| (1..size).fold(bit.modulo(divisor), next)),
            reduced: linear_table(|bit| {
                let top = bit << divisor.degree();
                top.modulo(divisor) | top
            }),
        }
    }
}

/// Tabulates a linear function of a byte from its values for single bits.
fn linear_table(of_bit: impl Fn(Polynom64) -> Polynom64) -> [Polynom64; 256] {
    let mut table = [0; 256];
    for bit in 0..8 {
        let value = of_bit(1 << bit);
        for lower in 0..1 << bit {
            table[1 << bit | lower] = table[lower] ^ value;
        }
    }
    table
}

impl RollingHash64 for Rabin64 {
    fn reset_and_prefill_window<I: Iterator<Item = u8>>(&mut self, bytes: &mut I) -> usize {
        self.hash = 0;
        self.window.fill(0);
        let mut count = 0;
        for byte in bytes.take(self.window.len() - 1) {
            self.slide(byte);
            count += 1;
        }
        count
    }

    #[inline]
    fn slide(&mut self, byte: u8) {
        let oldest = std::mem::replace(&mut self.window[self.oldest], byte);
        self.oldest = (self.oldest + 1) & (self.window.len() - 1);
        let hash = self.hash ^ self.dropped[usize::from(oldest)];
        let [top, ..] = (hash >> self.shift).to_le_bytes();
        self.hash = (hash << 8 | Polynom64::from(byte)) ^ self.reduced[usize::from(top)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other fingerprints would cut files elsewhere, and existing repositories would store all data again.
    #[test]
    fn fingerprints_are_those_of_the_published_crate() {
        for (divisor, expected) in [
            (0x003D_A335_8B4D_C173, 0xe04537e49430eb17_u64),
            (0x0026_4F1A_9C2B_7E11, 0xd96931670c031e10),
        ] {
            let mut rabin = Rabin64::new_with_polynom(6, &divisor);
            let mut bytes = (0_u32..).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[2]);
            let mut all = 0_u64;
            for _ in 0..3 {
                assert_eq!(rabin.reset_and_prefill_window(&mut bytes), 63);
                for byte in bytes.by_ref().take(10_001) {
                    rabin.slide(byte);
                    all = all.rotate_left(1) ^ rabin.hash;
                }
            }
            assert_eq!(all, expected);
        }
    }
}
