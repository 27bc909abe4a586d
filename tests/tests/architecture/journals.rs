//! Keeps operations of several steps in one journal. A second one would need durable writes of its own.

use super::releases::files_with;
use super::{assert_same, set};

const JOURNALS: &[&str] = &[
    "node/operations/base/src/operations/journal.rs",
    // The exchange of volumes is undone before anything else reads them.
    "node/host/storage/src/archive/exchange.rs",
    // The start of a replica finishes the replacement of its folder, without a caller.
    "node/host/storage/src/volumes/records.rs",
    // Two releases read the record of an upgrade's trial.
    "node/operations/members/src/upgrade/record.rs",
];

/// Files that save keys, settings, programs, or the state of a thing. None of them saves a list of steps.
const STATES: &[&str] = &[
    "cli/src/commands/backup/recovery_file.rs",
    "cli/src/commands/install.rs",
    "cli/src/commands/volume/backup.rs",
    "cli/src/contexts.rs",
    "node/operations/base/src/commands.rs",
    "node/operations/base/src/host/data_disk.rs",
    "node/operations/base/src/identity.rs",
    "node/operations/data/src/adoption.rs",
    "node/operations/data/src/ages.rs",
    "node/host/files/src/durable.rs",
    "node/operations/ingress/src/http_proxy/certificates/store.rs",
    "node/operations/ingress/src/identities/store.rs",
    "node/operations/members/src/access/upkeep.rs",
    "node/operations/members/src/clones.rs",
    "node/operations/members/src/cluster.rs",
    "node/operations/members/src/cluster/earlier_tickets.rs",
    "node/operations/members/src/lan/search.rs",
    "node/operations/members/src/rejoin.rs",
    "node/operations/members/src/upgrade/files.rs",
    "node/operations/members/src/upgrade/installation.rs",
    "node/host/storage/src/archive/removed.rs",
    "node/host/runtime/src/docker/kept.rs",
    "node/host/runtime/src/secrets/keyfile.rs",
    "node/host/storage/src/transfer/copies.rs",
    "node/src/store/database.rs",
];

#[test]
fn an_operation_of_several_steps_is_a_procedure() {
    let writes = ["write_durably(", "write_with_mode(", "durable::replace("];
    let found = files_with(|code| writes.iter().any(|write| code.contains(write)));
    assert_same(
        "durable writing",
        &found,
        &set(&[JOURNALS, STATES].concat()),
    );
}
