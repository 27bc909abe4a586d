#![no_main]

use dunlin_tests::fuzz::{MAX_MEMORY, run_contained, target};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Some(target) = target("swarm") {
        let heap = allocation_counter::measure(|| run_contained(target, bytes));
        assert!(heap.bytes_max <= MAX_MEMORY);
    }
});
