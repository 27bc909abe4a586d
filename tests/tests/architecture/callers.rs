//! Checks that only the places that authenticate a caller give it rights.

use std::collections::BTreeSet;

use super::workspace::{root, sources};
use super::{code, of_tests};

/// The only places that may make a caller with rights: each has authenticated it, or acts for a stored trigger.
const CALLERS: &[(&str, &[&str])] = &[
    (
        "Caller::local(",
        &[
            // Removes the record of awaited volumes once all of them have data.
            "node/operations/data/src/backup.rs",
            // Creates an automatic target on this host, and removes those of former hosts.
            "node/operations/data/src/operations/backups/targets.rs",
            // Writes a backup to a target of the cluster, and gives the deployer no data.
            "node/operations/data/src/operations/backups/updates.rs",
            "node/fronts/docker/src/migration.rs",
            // Publishes the authority with which an admin's node signs identities, and withdraws those of former admins.
            "node/operations/ingress/src/identities/signer.rs",
            // Binds the names of new nodes, with the rights of an admin's node.
            "node/operations/members/src/names.rs",
            "node/operations/members/src/migration.rs",
            "node/fronts/server/src/local.rs",
            // Writes a secret again with the value that all of its concurrent versions have.
            "node/operations/services/src/disputes.rs",
            // Adds and removes previews. Their files are deployed with the owner's rights, within one namespace.
            "node/operations/services/src/git/previews.rs",
            // Renews a stored registry login.
            "node/operations/services/src/helpers.rs",
            // Removes the jobs of one-off runs whose clients have left.
            "node/operations/services/src/one_off/leftovers.rs",
            // Writes a rollback that the engine has decided, with configs that the service's own project has made.
            "node/operations/services/src/projects/automatic.rs",
            // Deploys objects that were applied at the same time, as an operator of their namespace.
            "node/operations/services/src/projects/merger.rs",
        ],
    ),
    ("Caller::absent(", &["node/operations/base/src/owner.rs"]),
    (
        "Caller::git_records(",
        &["node/operations/services/src/git/records.rs"],
    ),
    (
        "Caller::permitted(",
        &[
            "node/operations/base/src/access.rs",
            "node/operations/members/src/access/roles.rs",
        ],
    ),
    (
        "Caller::certified(",
        &["node/operations/base/src/streams/admission.rs"],
    ),
    (
        ".key_holder(",
        &[
            "node/operations/base/src/authority.rs",
            "node/operations/plugins/src/replicas/token.rs",
        ],
    ),
    (
        "Caller::image_trigger(",
        &[
            "node/operations/base/src/streams/admission.rs",
            "node/operations/services/src/tags.rs",
        ],
    ),
    (
        "Caller::login(",
        &[
            "node/operations/members/src/access/logins.rs",
            "node/operations/members/src/access/upkeep.rs",
            "node/operations/members/src/access/users.rs",
        ],
    ),
    (
        "Caller::viewer(",
        &[
            "node/operations/monitor/src/alerts/rules.rs",
            "node/fronts/server/src/scrape.rs",
        ],
    ),
];

#[test]
fn callers_are_made_only_where_they_are_checked() {
    let sources = sources("node");
    for (constructor, places) in CALLERS {
        let found = sources
            .iter()
            .filter(|(path, text)| !of_tests(path) && code(text).contains(constructor));
        let found: BTreeSet<_> = found.map(|(path, _)| path.clone()).collect();
        assert_eq!(
            found,
            places.iter().map(|place| root().join(place)).collect()
        );
    }
}
