//! Checks that the command line without its feature `daemon` links no part of the daemon, which builds only for Linux.

use std::process::Command;

fn dependencies(features: &str) -> Vec<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--package=dunlin", features])
        .args(["--edges=normal", "--prefix=none"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).unwrap();
    let names = tree.lines().filter_map(|line| line.split(' ').next());
    names.map(str::to_owned).collect()
}

#[test]
fn the_client_links_no_part_of_the_daemon() {
    let full = dependencies("--features=daemon");
    let client = dependencies("--no-default-features");
    for name in ["bollard", "dunlin-node", "dunlin-runtime", "libp2p", "redb"].map(str::to_owned) {
        assert!(full.contains(&name), "the daemon no longer links {name}");
        assert!(!client.contains(&name), "the client links {name}");
    }
}
