//! A scheduler that hangs, fails, declines, answers late, and accepts what was not offered.

use dunlin_core::io::Input;
use dunlin_core::schedulers::{Answer, Offer};
use rand::RngExt as _;

use super::{Next, SECOND, Simulation};

impl Simulation {
    pub(super) fn answer_offer(&mut self, host: usize, id: u64, offer: Offer) {
        let mut nodes = Vec::from_iter(offer.bids.into_keys());
        let (mood, mut after) = (
            self.rng.random_range(0..20),
            self.rng.random_range(1_000..50_000),
        );
        match mood {
            0 => return,
            1 => after += 3 * SECOND,
            2 => nodes = self.hosts.iter().map(|host| host.id).collect(),
            _ => {}
        }
        let accepted = offer
            .slots
            .into_iter()
            .filter_map(|slot| Some((slot, *nodes.get(self.rng.random_range(0..=nodes.len()))?)))
            .collect();
        let input = Box::new(Input::Scheduled(Answer {
            id,
            service: offer.service,
            accepted: (mood != 3).then_some(accepted),
        }));
        let boot = self.hosts[host].boot;
        self.queue
            .push(self.now + after, Next::Answered { host, boot, input });
    }
}
