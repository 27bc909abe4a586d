//! The target for Kubernetes' manifests.

use std::path::PathBuf;

use dunlin_compose::{Asked, Packed, PackedFiles, RegularFile, folded};
use dunlin_state::desired::check_spec;

pub(super) const SEEDS: [&str; 5] = [
    include_str!("../../../fuzz/corpus/kubernetes/seed-0"),
    include_str!("../../../fuzz/corpus/kubernetes/seed-1"),
    include_str!("../../../fuzz/corpus/kubernetes/seed-2"),
    include_str!("../../../fuzz/corpus/kubernetes/seed-3"),
    include_str!("../../../fuzz/corpus/kubernetes/seed-4"),
];

/// Reads one file of manifests. The error has its faults as a user sees them.
pub fn read(bytes: &[u8]) -> Result<(), String> {
    let (mut files, paths) = (PackedFiles::new("/shop"), [PathBuf::from("shop.yaml")]);
    let file = RegularFile {
        bytes: bytes.to_vec(),
        ..RegularFile::default()
    };
    files.insert(&paths[0], Packed::File(file));
    let _recognized = dunlin_kubernetes::are_manifests(&files, &paths);
    let project = dunlin_kubernetes::load(&files, &paths, &Asked::default(), &[])
        .map_err(|faults| String::from_iter(faults.iter().map(|fault| format!("{fault}\n"))))?;
    for service in folded(&project.services) {
        let fault = check_spec(&service.spec);
        assert!(fault.is_ok(), "{fault:?} is found by the cluster only");
    }
    Ok(())
}
