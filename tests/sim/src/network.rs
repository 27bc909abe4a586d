//! The virtual network: delay, loss and duplication of packets between nodes.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

/// Properties of all links.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    /// Smallest one-way delay in microseconds.
    pub delay_min: u64,
    /// Largest one-way delay in microseconds; a spread reorders packets.
    pub delay_max: u64,
    /// Share of datagrams that vanish.
    pub loss: f64,
    /// Share of datagrams that arrive twice.
    pub duplicated: f64,
}

impl Weather {
    pub const FAIR: Self = Self {
        delay_min: 200,
        delay_max: 2_000,
        loss: 0.0,
        duplicated: 0.0,
    };
    pub const FOUL: Self = Self {
        delay_min: 1_000,
        delay_max: 40_000,
        loss: 0.2,
        duplicated: 0.05,
    };
}

#[derive(Debug)]
pub struct Network {
    weather: Weather,
    /// Directed links that carry nothing.
    cut: BTreeSet<(usize, usize)>,
    /// Where hosts are along a line, in microseconds that packets take from the start of it.
    pub places: BTreeMap<usize, u64>,
}

impl Network {
    pub fn new(weather: Weather) -> Self {
        Self {
            weather,
            cut: BTreeSet::new(),
            places: BTreeMap::new(),
        }
    }

    pub fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }

    /// Whether packets get from one node to the other at all.
    pub fn carries(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Whether packets pass in both directions.
    pub fn connects(&self, a: usize, b: usize) -> bool {
        self.carries(a, b) && self.carries(b, a)
    }

    /// Cuts one direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Delays in microseconds after which copies of a datagram arrive: none, one or two.
    pub fn datagram(&self, from: usize, to: usize, rng: &mut ChaCha8Rng) -> Vec<u64> {
        // The random draws do not depend on the cut, so that healing a link does not shift the random sequence.
        let lost = rng.random_bool(self.weather.loss);
        let twice = rng.random_bool(self.weather.duplicated);
        let (first, second) = (self.delay(rng), self.delay(rng));
        let far = self.distance(from, to);
        match (self.carries(from, to) && !lost, twice) {
            (false, _) => Vec::new(),
            (true, false) => vec![first + far],
            (true, true) => vec![first + far, second + far],
        }
    }

    /// Delay of a message on a live connection: a lost packet is sent again after a round trip or
    /// so. `None` while the link is cut.
    pub fn message(&self, from: usize, to: usize, rng: &mut ChaCha8Rng) -> Option<u64> {
        let far = self.distance(from, to);
        let mut delay = self.delay(rng) + far;
        let mut again = 0;
        while again < 8 && rng.random_bool(self.weather.loss) {
            delay += 3 * (self.weather.delay_max + far) + 25_000;
            again += 1;
        }
        self.connects(from, to).then_some(delay)
    }

    fn distance(&self, from: usize, to: usize) -> u64 {
        let place = |host| self.places.get(&host).copied().unwrap_or(0);
        place(from).abs_diff(place(to))
    }

    fn delay(&self, rng: &mut ChaCha8Rng) -> u64 {
        rng.random_range(self.weather.delay_min..=self.weather.delay_max)
    }
}
