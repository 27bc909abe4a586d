//! Commands that are run beside a workload: the same program search, environment, user and
//! directory.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::Refusal;
use super::launch::{User, give, program, set_environment, working_dir};
use super::record::{LaunchSpec, Paths, RunRecord, read_json};
use super::sys::{self, Inside};

/// How a command's environment, user and directory differ from the workload's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Difference {
    /// Variables added to the workload's environment.
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) user: Option<String>,
    pub(crate) working_dir: Option<PathBuf>,
}

/// A command that runs in a workload's environment, such as an exec.
#[derive(Debug)]
pub(crate) struct Beside {
    pub(crate) command: Command,
    /// The workload's cgroup, if it has one.
    pub(crate) cgroup: Option<super::cgroup::CgroupPlan>,
    /// The user and group to run as. Defaults to this process's own.
    pub(crate) user: Option<(u32, u32)>,
}

/// Builds the command for these words, or returns the reason why that is impossible.
pub(crate) fn beside(
    paths: &Paths,
    words: &[String],
    difference: Difference,
) -> Result<Beside, String> {
    let unreadable = |error: std::io::Error| format!("the attempt's records are gone: {error}");
    let record: RunRecord = read_json(&paths.run()).map_err(unreadable)?;
    let mut spec: LaunchSpec = read_json(&paths.spec()).map_err(unreadable)?;
    spec.argv = words.to_vec();
    spec.environment.extend(difference.environment);
    spec.user = difference.user.or(spec.user);
    spec.working_dir = difference.working_dir.or(spec.working_dir);
    let user = spec.user.as_deref().map(User::find).transpose();
    let user = user.map_err(|refusal| refusal.reason)?;
    let program = program(&spec).map_err(|refusal| refusal.reason)?;
    let directory = working_dir(paths, &spec, user.as_ref()).map_err(|refusal| refusal.reason)?;
    let mut command = Command::new(program);
    command.args(words.get(1..).unwrap_or_default());
    if let Some(name) = words.first() {
        command.arg0(name);
    }
    set_environment(&mut command, &spec, &record.ports, user.as_ref());
    let user = user.filter(|user| !user.is_self());
    let user = user.map(|user| (user.uid, user.gid));
    // The workload has its own mount namespace for its `resolv.conf`.
    let mounts = spec.resolv_conf.as_ref().and_then(|_| {
        let path = format!("/proc/{}/ns/mnt", record.workload.pid);
        File::open(path).ok()
    });
    match (mounts, CString::new(directory.as_os_str().as_bytes())) {
        (Some(mounts), Ok(directory)) => {
            let inside = Inside {
                mounts,
                directory,
                user,
            };
            sys::enter(&mut command, inside);
        }
        _ => {
            command.current_dir(directory);
            if let Some((uid, gid)) = user {
                command.uid(uid).gid(gid);
            }
        }
    }
    Ok(Beside {
        command,
        cgroup: spec.cgroup,
        user,
    })
}

/// A command without a supervisor, on volumes in scratch space. By default it runs in the first of them.
pub(crate) fn alone(spec: &LaunchSpec) -> Result<Command, Refusal> {
    let user = spec.user.as_deref().map(User::find).transpose()?;
    let mut command = Command::new(program(spec)?);
    command.args(spec.argv.iter().skip(1));
    set_environment(&mut command, spec, &[], user.as_ref());
    if let Some(directory) = spec.working_dir.as_ref().or(spec.volumes.first()) {
        command.current_dir(directory);
    }
    if let Some(user) = user.filter(|user| !user.is_self()) {
        for volume in &spec.volumes {
            give(volume, Some(&user))?;
        }
        if let Some(scratch) = spec.volumes.first().and_then(|volume| volume.parent()) {
            // As among live volumes, each folder's own mode then decides who enters it.
            fs::set_permissions(scratch, Permissions::from_mode(0o711))
                .map_err(|error| Refusal::transient(error.to_string()))?;
        }
        command.uid(user.uid).gid(user.gid);
    }
    Ok(command)
}
