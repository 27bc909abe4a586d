//! Ranks nodes for a run while the cluster is full.
//!
//! The usual score prefers the emptiest node. That puts small runs into large gaps, and leaves remnants that no waiting
//! run can use. The queue with the largest runs pays for them.

use dunlin_state::model::Amounts;

/// The most sizes that count, since each is tried on each node.
pub(super) const MAX_SIZES: usize = 8;

pub(super) struct Packing {
    sizes: Vec<[u64; 3]>,
    total: Amounts,
    /// The index of the resource that runs out first if all sizes get equal shares.
    scarce: usize,
}

impl Packing {
    pub(super) fn of(sizes: &[Amounts], total: Amounts) -> Self {
        let demand = |resource: &usize| -> u128 {
            let relative = sizes.iter().map(|size| {
                u128::from(shares(*size, total)[*resource]) * u128::from(Amounts::MILLION)
                    / u128::from(size.share_of(total).max(1))
            });
            relative.sum()
        };
        Self {
            sizes: sizes.iter().copied().map(parts).collect(),
            total,
            scarce: (0..3).max_by_key(demand).unwrap_or(0),
        }
    }

    /// How much more of the scarce resource becomes useless, and then the room that is left. The least wins.
    pub(super) fn cost(&self, free: Amounts, need: Amounts) -> (i128, u64) {
        let left = free.minus(need);
        (
            self.remnant(left) - self.remnant(free),
            shares(left, self.total)
                .into_iter()
                .fold(0, u64::saturating_add),
        )
    }

    /// What stays of the scarce resource if the most suitable size fills this room.
    fn remnant(&self, room: Amounts) -> i128 {
        let room = parts(room);
        let used = self.sizes.iter().filter_map(|size| {
            let counts = room
                .iter()
                .zip(size)
                .filter_map(|(room, size)| room.checked_div(*size));
            Some(counts.min()? * size[self.scarce])
        });
        (room[self.scarce] - used.max().unwrap_or(0)).into()
    }
}

fn parts(amounts: Amounts) -> [u64; 3] {
    [amounts.cpu_millis, amounts.memory, amounts.gpus]
}

/// The millionths of each resource.
fn shares(amounts: Amounts, total: Amounts) -> [u64; 3] {
    let Amounts {
        cpu_millis,
        memory,
        gpus,
    } = amounts;
    let none = Amounts::default();
    [
        Amounts { cpu_millis, ..none },
        Amounts { memory, ..none },
        Amounts { gpus, ..none },
    ]
    .map(|one| one.share_of(total))
}
