//! `blkio_config`: a service's share of the host's disks.

use std::collections::BTreeMap;

use dunlin_state::model::BlkioConfig;
use serde_json::{Map, Value, json};

use super::read::View;
use super::report::Report;
use super::support::{BLKIO, BLKIO_RATE, BLKIO_WEIGHT, Section};
use crate::units::bytes;

pub(super) fn read(report: &mut Report, view: &View<'_>) -> BlkioConfig {
    let mut config = BlkioConfig::default();
    for (key, field) in report.section(view, &BLKIO) {
        match key {
            "weight" => {
                let weight = report.number(&field, 0, 1000);
                config.weight = weight.and_then(|weight| u16::try_from(weight).ok());
            }
            "weight_device" => config.weight_device = devices(report, &field, &BLKIO_WEIGHT),
            "device_read_bps" => config.device_read_bps = devices(report, &field, &BLKIO_RATE),
            "device_write_bps" => config.device_write_bps = devices(report, &field, &BLKIO_RATE),
            "device_read_iops" => config.device_read_iops = devices(report, &field, &BLKIO_RATE),
            "device_write_iops" => config.device_write_iops = devices(report, &field, &BLKIO_RATE),
            _ => report.unhandled(&field),
        }
    }
    config
}

/// Reads the weight or rate of each device, keyed by the device's path.
fn devices(report: &mut Report, view: &View<'_>, section: &Section) -> BTreeMap<String, u64> {
    let mut devices = BTreeMap::new();
    for item in report.list(view) {
        let (mut path, mut number) = (None, None);
        for (key, field) in report.section(&item, section) {
            match key {
                "path" => path = report.given(&field).map(str::to_owned),
                "weight" | "rate" => number = report.parsed(&field, bytes),
                _ => report.unhandled(&field),
            }
        }
        match path.zip(number) {
            Some((path, number)) => drop(devices.insert(path, number)),
            None => {
                let [path, value] = [0, 1].map(|at| section.keys[at].key);
                report.fault(&item, format!("a device needs '{path}' and '{value}'"));
            }
        }
    }
    devices
}

/// Formats `blkio_config` as Docker Compose prints it.
pub(super) fn canonical(config: &BlkioConfig) -> Value {
    let BlkioConfig {
        weight,
        weight_device,
        device_read_bps,
        device_write_bps,
        device_read_iops,
        device_write_iops,
    } = config;
    let mut out = Map::new();
    out.extend(weight.map(|weight| ("weight".to_owned(), json!(weight))));
    let weights = weight_device.iter();
    let weights = weights.map(|(path, weight)| json!({"Path": path, "Weight": weight}));
    let lists = [
        ("device_read_bps", device_read_bps),
        ("device_write_bps", device_write_bps),
        ("device_read_iops", device_read_iops),
        ("device_write_iops", device_write_iops),
    ];
    let lists = lists.map(|(name, rates)| {
        let rates = rates.iter();
        let rate = |(path, rate): (&String, &u64)| json!({"Path": path, "Rate": rate.to_string()});
        (name, rates.map(rate).collect::<Vec<Value>>())
    });
    let lists = [("weight_device", weights.collect())]
        .into_iter()
        .chain(lists);
    let lists = lists.filter(|(_, list)| !list.is_empty());
    out.extend(lists.map(|(name, list)| (name.to_owned(), Value::Array(list))));
    Value::Object(out)
}
