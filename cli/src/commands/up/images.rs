//! The image options of `dunlin up`.

use std::time::Duration;

use clap::Args;
use dunlin_compose::units;
use dunlin_node::runtime::ImageSettings;

use crate::words;

/// The lowest rate between nodes in bytes per second: below it, a chunk takes so long that the receiver times out.
const MIN_RATE: u64 = 64 * 1024;

/// How images are kept and shared.
#[derive(Debug, Args)]
pub struct ImageArgs {
    /// How long to keep the images that Dunlin fetched after their last use [default: 7d]
    #[arg(long, value_name = "TIME", value_parser = words::duration)]
    pub keep_images: Option<Duration>,
    /// Remove unused images sooner when the container engine's disk is this full [default: 85%]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    pub keep_images_until: Option<u8>,
    /// Limit the total bytes per second for sending images to other nodes, such as 20mb
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub image_rate: Option<u64>,
    /// Pull every image from its registry, also when other nodes of the zone pull it too; implied by --profile wan
    #[arg(long)]
    pub no_shared_pulls: bool,
}

impl ImageArgs {
    pub(super) fn settings(&self, is_wan: bool) -> ImageSettings {
        let usual = ImageSettings::default();
        ImageSettings {
            keep: self.keep_images.unwrap_or(usual.keep),
            full: self.keep_images_until.unwrap_or(usual.full),
            rate: self.image_rate,
            share: !self.no_shared_pulls && !is_wan,
            ..usual
        }
    }
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').unwrap_or(text).parse::<u8>().ok();
    let number = number.filter(|number| (1..=100).contains(number));
    number.ok_or_else(|| "write a share of the disk from 1% to 100%".to_owned())
}

fn rate(text: &str) -> Result<u64, String> {
    let rate = units::bytes(text)?;
    match rate >= MIN_RATE {
        true => Ok(rate),
        false => Err("write at least 64kb".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_rates_that_make_no_sense_are_refused() {
        assert_eq!(percent("85"), Ok(85));
        assert_eq!(percent("100%"), Ok(100));
        for bad in ["0", "101%", "-1", "85.5", "%", "full"] {
            assert!(percent(bad).is_err(), "{bad}");
        }
        assert_eq!(rate("64k"), Ok(MIN_RATE));
        for bad in ["0", "63k", "20", "fast"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
