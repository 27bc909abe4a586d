//! Changes the limits of a running process.

use std::io;

use dunlin_state::model::Resources;

use crate::supervisor::{LaunchSpec, Paths, read_json, write_json};

pub(super) fn resize(paths: &Paths, revision: String, limit: Resources) -> io::Result<()> {
    let mut launch: LaunchSpec = read_json(&paths.spec())?;
    if let Some(group) = &mut launch.cgroup {
        group.resize(limit)?;
    }
    launch.revision = revision;
    write_json(&paths.spec(), &launch)
}
