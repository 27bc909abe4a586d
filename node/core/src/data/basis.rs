//! Lets a request name the state of the volumes that its caller saw, so that an old page replaces no data in use.

use dunlin_state::model::VolumeId;

use super::{VolumeError, history, remove};
use crate::cluster::liveness::NodeHealth;
use crate::engine::Engine;
use crate::hashing::text_hash;

/// A word that changes when other data becomes active, when the data's node is lost or returns, and when a service that
/// uses the volume is started or stopped.
pub fn of(engine: &Engine, volume: &VolumeId) -> String {
    let line = history::active(engine, volume).map(|active| active.line);
    let home = engine.cluster().atlas().home(volume);
    let answers = home.is_some_and(|(node, _)| engine.health(node) == NodeHealth::Alive);
    let services = &engine.desired().services;
    let mut started = remove::users(engine, volume);
    started.retain(|user| services.get(user).is_some_and(|service| service.running));
    let state = format!("{volume} {line:?} {answers} {started:?}");
    format!("{:016x}", text_hash(&state))
}

/// `seen` has the words of one or more volumes, separated by commas. A request without it accepts any state.
pub fn check(engine: &Engine, volume: &VolumeId, seen: Option<&str>) -> Result<(), VolumeError> {
    let Some(seen) = seen else {
        return Ok(());
    };
    let present = of(engine, volume);
    if seen.split(',').any(|word| word == present) {
        Ok(())
    } else {
        Err(VolumeError::Changed(volume.clone()))
    }
}
