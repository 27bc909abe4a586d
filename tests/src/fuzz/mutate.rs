//! Mutations of real encodings, the same for the same seed.

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Maximum length of a generated input, in bytes. Decoders process larger inputs in chunks.
const MAX_BYTES: usize = 256 * 1024;

/// Byte values at which lengths and counts often go wrong.
const EDGES: [u8; 8] = [0, 1, 0x7f, 0x80, 0xff, 0xfe, 0x20, 0x5f];

/// Values at which readers of JSON and YAML often go wrong.
#[rustfmt::skip]
const NUMBERS: &[&str] = &[
    "0", "-1", "0.5", "65535", "65536", "2147483647", "4294967295", "4294967296", "9223372036854775807",
    "-9223372036854775808", "18446744073709551615", "1e308",
];
#[rustfmt::skip]
const WORDS: &[&str] = &["", "null", "true", "[]", "{}", "[{}]", "é", "aéééééééééééééééééééééééééééééééé", "..", "/", "-", "$(", "{{"];

#[derive(Debug)]
pub struct Mutator {
    rng: ChaCha8Rng,
}

impl Mutator {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    /// The next input: one of the corpus with one to eight changes.
    pub fn next(&mut self, corpus: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut bytes = self.pick(corpus).to_vec();
        for _ in 0..self.rng.random_range(1..=8) {
            self.change(&mut bytes, corpus);
        }
        bytes.truncate(MAX_BYTES);
        bytes
    }

    /// One of the corpus with up to three numbers or words replaced. Unlike changed bytes, that mostly leaves JSON and
    /// YAML well-formed, so the input gets past the parser.
    pub fn reworded(&mut self, corpus: &[(String, Vec<u8>)]) -> Vec<u8> {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric();
        let seed = self.pick(corpus);
        let mut parts =
            Vec::from_iter(seed.chunk_by(|a, b| {
                is_word(a) == is_word(b) && a.is_ascii_digit() == b.is_ascii_digit()
            }));
        let is_key = |at: usize| {
            parts
                .get(at + 1)
                .is_some_and(|next| next.starts_with(b":") || next.starts_with(b"\":"))
        };
        let values =
            Vec::from_iter((0..parts.len()).filter(|at| is_word(&parts[*at][0]) && !is_key(*at)));
        for _ in 0..self.rng.random_range(1..=3).min(values.len()) {
            let at = self.choose(&values);
            let is_number = parts[at].first().is_some_and(u8::is_ascii_digit);
            parts[at] = match self.rng.random_range(0..6) {
                0 => self.choose(WORDS).as_bytes(),
                _ if is_number => self.choose(NUMBERS).as_bytes(),
                1 | 2 => parts[self.choose(&values)],
                _ => self.choose(WORDS).as_bytes(),
            };
        }
        parts.concat()
    }

    fn choose<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.random_range(0..all.len())]
    }

    /// One of the corpus, [inflated](inflate) at random lines.
    pub fn inflated(&mut self, corpus: &[(String, Vec<u8>)]) -> Vec<u8> {
        let seed = self.pick(corpus);
        let lines = seed.split(|byte| *byte == b'\n').count();
        inflate(
            seed,
            self.rng.random_range(0..lines),
            self.rng.random_range(0..lines),
        )
    }

    fn pick<'a>(&mut self, corpus: &'a [(String, Vec<u8>)]) -> &'a [u8] {
        if corpus.is_empty() {
            return &[];
        }
        &corpus[self.rng.random_range(0..corpus.len())].1
    }

    fn change(&mut self, bytes: &mut Vec<u8>, corpus: &[(String, Vec<u8>)]) {
        if bytes.is_empty() {
            bytes.push(self.rng.random());
            return;
        }
        let at = self.rng.random_range(0..bytes.len());
        let to = self.rng.random_range(at..=bytes.len().min(at + 64));
        match self.rng.random_range(0..9) {
            0 => bytes[at] ^= 1 << self.rng.random_range(0..8),
            1 => bytes[at] = EDGES[self.rng.random_range(0..EDGES.len())],
            2 => bytes[at] = self.rng.random(),
            3 => drop(bytes.drain(at..to)),
            4 => {
                let copy = bytes[at..to].to_vec();
                bytes.splice(at..at, copy);
            }
            5 => bytes.truncate(at),
            6 => {
                let edge = EDGES[self.rng.random_range(0..EDGES.len())];
                for byte in &mut bytes[at..to.min(at + 8)] {
                    *byte = edge;
                }
            }
            7 => {
                // Splices the head of this input with the tail of another.
                let other = self.pick(corpus).to_vec();
                let from = at.min(other.len());
                bytes.truncate(at);
                bytes.extend_from_slice(&other[from..]);
            }
            _ => {
                let mut noise = [0; 16];
                self.rng.fill_bytes(&mut noise);
                bytes.splice(at..at, noise);
            }
        }
    }
}

/// Makes one line long and repeats another, with a counter in place of `1`. Memory that grows with the product of the
/// two shows only on such input.
pub fn inflate(seed: &[u8], long: usize, repeated: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, line) in seed.split(|byte| *byte == b'\n').enumerate() {
        let parts: Vec<_> = line.split(|byte| *byte == b'1').collect();
        let copies = if number == repeated {
            MAX_BYTES / 8 / (line.len() + 1)
        } else {
            0
        };
        for copy in 0..copies {
            bytes.extend(parts.join((copy + 2).to_string().as_bytes()));
            bytes.push(b'\n');
        }
        bytes.extend(line);
        if number == long {
            bytes.resize(bytes.len() + MAX_BYTES / 4, b'x');
        }
        bytes.push(b'\n');
    }
    bytes
}
