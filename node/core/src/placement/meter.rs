//! Learns what a replica uses at each hour of the day, from one sample a minute.

use dunlin_state::model::DailyUse;

const HOUR_MS: u64 = 3_600_000;

/// Differences that are never reported: thousandths of a core, MiB and Mbit/s. An idle cluster must stay silent.
const NOISE: [u32; 3] = [15, 16, 5];

/// Minutes after which a higher use replaces what earlier days have shown. Short bursts count in part.
const RISE_MINUTES: u64 = 15;

/// The same for a lower use. As an hour is shorter, a peak that does not return halves each day.
const FALL_MINUTES: u64 = 120;

/// A replica's mean use in one minute.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    pub cpu_millis: u64,
    /// Bytes.
    pub memory: u64,
    /// Bytes a second in the busier direction.
    pub network: u64,
}

#[derive(Debug)]
pub(crate) struct Meter {
    expected: DailyUse,
    /// What was expected when this hour began; `None` if nothing was.
    before: Option<DailyUse>,
    hour: usize,
    minutes: u64,
    sums: [u64; 3],
}

impl Meter {
    pub(crate) fn new(inherited: Option<&DailyUse>) -> Self {
        let before = inherited.cloned();
        Self {
            expected: before.clone().unwrap_or_default(),
            before,
            hour: 0,
            minutes: 0,
            sums: [0; 3],
        }
    }

    pub(crate) fn expected(&self) -> &DailyUse {
        &self.expected
    }

    pub(crate) fn add(&mut self, sample: Sample, wall: u64) {
        let hour = (wall / HOUR_MS % 24) as usize;
        // The few minutes of a start say little about their hour, so they count for the next.
        if hour != self.hour && self.minutes >= RISE_MINUTES {
            self.expected.measured |= 1 << self.hour;
            (self.before, self.minutes, self.sums) = (Some(self.expected.clone()), 0, [0; 3]);
        }
        self.hour = hour;
        self.minutes += 1;
        let measured = self.expected.measured;
        let is_measured = |hour: usize| measured >> hour & 1 == 1;
        let amounts = [
            sample.cpu_millis,
            sample.memory >> 20,
            sample.network / 125_000,
        ];
        for (kind, row) in self.expected.rows_mut().into_iter().enumerate() {
            self.sums[kind] = self.sums[kind].saturating_add(amounts[kind].min(u32::MAX.into()));
            let mean = self.sums[kind] / self.minutes;
            let old = self
                .before
                .as_ref()
                .map_or(mean, |before| before.rows()[kind][hour].into());
            let whole = if mean < old && is_measured(hour) {
                FALL_MINUTES
            } else {
                RISE_MINUTES
            };
            let part = self.minutes.min(whole);
            row[hour] = ((mean * part + old * (whole - part)) / whole) as u32;

            let (known, unknown): (Vec<usize>, Vec<usize>) =
                (0..24).partition(|other| *other == hour || is_measured(*other));
            let usual =
                known.iter().map(|hour| u64::from(row[*hour])).sum::<u64>() / known.len() as u64;
            unknown
                .into_iter()
                .for_each(|hour| row[hour] = usual as u32);
        }
    }

    /// Whether the difference is worth a message to all nodes.
    pub(crate) fn differs_from(&self, reported: Option<&DailyUse>) -> bool {
        let nothing = DailyUse::default();
        let rows = self
            .expected
            .rows()
            .into_iter()
            .zip(reported.unwrap_or(&nothing).rows());
        let has_learned_day = reported.is_some_and(|old| old.measured != self.expected.measured)
            && self.expected.measured.count_ones() == 24;
        has_learned_day
            || rows.zip(NOISE).any(|((new, old), noise)| {
                new.iter()
                    .zip(old)
                    .any(|(new, old)| new.abs_diff(*old) > noise.max(old / 8))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how often the node would report.
    fn live(meter: &mut Meter, days: std::ops::Range<u64>, cpu: impl Fn(u64, u64) -> u64) -> usize {
        let mut reported = meter.expected().clone();
        let reports = (days.start * 1_440..days.end * 1_440).filter(|minute| {
            meter.add(
                Sample {
                    cpu_millis: cpu(minute / 60 % 24, minute % 60),
                    ..Sample::default()
                },
                minute * 60_000,
            );
            meter
                .differs_from(Some(&reported))
                .then(|| reported = meter.expected().clone())
                .is_some()
        });
        reports.count()
    }

    #[test]
    fn a_nightly_peak_is_expected_at_its_hour_and_fades_when_it_ends() {
        let mut meter = Meter::new(None);
        let nightly = |hour, minute| {
            if hour == 3 {
                2_000
            } else {
                80 + minute % 2 * 40
            }
        };
        live(&mut meter, 0..1, nightly);
        assert_eq!(meter.expected().cpu[2..5], [100, 2_000, 100]);
        assert_eq!(
            live(&mut meter, 1..3, nightly),
            1,
            "only that the day is complete"
        );
        let mut moved = Meter::new(Some(meter.expected()));
        live(&mut moved, 3..5, |_, _| 0);
        assert_eq!(moved.expected().cpu[3], 500);
    }
}
