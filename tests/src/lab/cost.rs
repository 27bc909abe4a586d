//! CPU and memory use of processes, as the kernel reports them.

use std::fs;

/// Ticks a second in `/proc/<pid>/stat`, on every Linux that Rust supports.
const TICKS: f64 = 100.0;

pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    // User time and system time.
    let both = after_name.split_whitespace().skip(11).take(2);
    both.filter_map(|f| f.parse::<f64>().ok()).sum::<f64>() / TICKS
}

/// Resident memory of a process, in MB of 2^20 bytes.
pub fn resident_mb(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:"));
    let kb = line.and_then(|l| l.trim().strip_suffix("kB")?.trim().parse::<f64>().ok());
    kb.unwrap_or(0.0) / 1024.0
}
