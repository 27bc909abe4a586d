//! Decides where the image of a service with `build:` comes from.
//!
//! The rules are Docker Compose's, with two differences. An image that no registry has is built at each deploy. And
//! this machine's copy of a tag counts only if it came after the deployed image, since others deploy too.

/// Where an image comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Build,
    /// This machine's image, as it is.
    Local,
    /// This machine's image, which its registry has.
    Pushed,
    /// The daemon resolves the tag, as for a service without `build:`.
    Tag,
    /// The image that an earlier deploy has built.
    Deployed,
    Nowhere,
}

/// A fact that costs a request to a registry, and is looked up only if it matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unknown {
    InRegistry,
    IsPushed,
}

/// The image that the service has under the name of its build.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Running {
    #[default]
    Nothing,
    /// The tag, from a registry.
    Pulled,
    /// The tag, from a node's engine.
    Loaded,
    /// The build of a deploy.
    Built,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Situation {
    pub(super) must_build: bool,
    pub(super) must_not_build: bool,
    /// Whether only a missing image is built.
    pub(super) builds_missing: bool,
    /// Whether the registry's present image is asked for.
    pub(super) wants_newest: bool,
    /// Whether the file names the image.
    pub(super) has_image: bool,
    pub(super) running: Running,
    /// Whether this machine has another image under the name, which came after the running one.
    pub(super) is_newer_here: bool,
    pub(super) is_newer_on_node: bool,
    /// Whether this machine's image was built with arguments that the file lacks.
    pub(super) has_own_arguments: bool,
    /// Whether a registry has the tag.
    pub(super) in_registry: Option<bool>,
    /// Whether that registry has this machine's image.
    pub(super) is_pushed: Option<bool>,
    /// Whether the tag names this machine's image there.
    pub(super) is_current: bool,
}

impl Situation {
    /// # Errors
    /// The fact to look up first.
    pub(super) fn origin(&self) -> Result<Origin, Unknown> {
        if self.must_build {
            return Ok(Origin::Build);
        }
        let in_registry = || self.in_registry.ok_or(Unknown::InRegistry);
        if self.has_image && self.wants_newest && in_registry()? {
            return Ok(Origin::Tag);
        }
        if self.has_image && self.is_newer_here && self.is_pushed.ok_or(Unknown::IsPushed)? {
            // With nothing deployed, only the registry can tell an old pull from a new push.
            let may_be_old = self.running == Running::Nothing && !self.is_current;
            return Ok(if may_be_old {
                Origin::Tag
            } else {
                Origin::Pushed
            });
        }
        if self.running == Running::Pulled && !self.is_newer_here {
            return Ok(Origin::Tag);
        }
        let is_there = self.is_newer_here || self.running != Running::Nothing;
        let is_kept = is_there && (self.builds_missing || self.has_own_arguments);
        let may_build = !self.must_not_build && !is_kept;
        if may_build && !(self.has_image && in_registry()?) {
            return Ok(Origin::Build);
        }
        Ok(match self.running {
            _ if self.is_newer_here => Origin::Local,
            Running::Built if !(self.has_image && self.is_newer_on_node) => Origin::Deployed,
            _ if self.has_image => Origin::Tag,
            _ => Origin::Nowhere,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Running; 4] = [
        Running::Nothing,
        Running::Pulled,
        Running::Loaded,
        Running::Built,
    ];

    /// A service with `image:`, whose registry has the tag.
    fn named(running: Running) -> Situation {
        Situation {
            has_image: true,
            running,
            in_registry: Some(true),
            is_pushed: Some(false),
            ..Situation::default()
        }
    }

    #[test]
    fn a_forced_build_and_one_without_a_name_ask_no_registry() {
        let forced = Situation {
            must_build: true,
            has_image: true,
            ..Situation::default()
        };
        assert_eq!(forced.origin(), Ok(Origin::Build));
        assert_eq!(Situation::default().origin(), Ok(Origin::Build));
    }

    #[test]
    fn a_new_build_of_the_user_wins_over_the_registry() {
        for running in ALL {
            let mut situation = named(running);
            situation.is_newer_here = true;
            assert_eq!(situation.origin(), Ok(Origin::Local), "{running:?}");
            situation.wants_newest = true;
            assert_eq!(situation.origin(), Ok(Origin::Tag), "{running:?}");
        }
    }

    #[test]
    fn a_deployed_build_does_not_go_back_to_the_registry() {
        let mut situation = named(Running::Built);
        assert_eq!(situation.origin(), Ok(Origin::Deployed));
        situation.is_newer_on_node = true;
        assert_eq!(situation.origin(), Ok(Origin::Tag));
    }

    #[test]
    fn an_image_that_no_registry_has_is_built_each_time() {
        for running in [Running::Nothing, Running::Loaded, Running::Built] {
            let mut situation = named(running);
            situation.in_registry = Some(false);
            assert_eq!(situation.origin(), Ok(Origin::Build), "{running:?}");
        }
        let mut pulled = named(Running::Pulled);
        pulled.in_registry = None;
        assert_eq!(pulled.origin(), Ok(Origin::Tag), "also while it is down");
    }

    #[test]
    fn a_pipeline_deploys_what_it_has_pushed_but_no_old_pull() {
        let pushed = |running, is_current| Situation {
            must_not_build: true,
            is_newer_here: true,
            is_pushed: Some(true),
            is_current,
            ..named(running)
        };
        assert_eq!(pushed(Running::Pulled, false).origin(), Ok(Origin::Pushed));
        assert_eq!(pushed(Running::Nothing, true).origin(), Ok(Origin::Pushed));
        assert_eq!(pushed(Running::Nothing, false).origin(), Ok(Origin::Tag));
    }

    #[test]
    fn a_one_off_run_builds_only_what_is_missing() {
        let once = |running, is_newer_here| Situation {
            builds_missing: true,
            running,
            is_newer_here,
            ..Situation::default()
        };
        assert_eq!(once(Running::Nothing, false).origin(), Ok(Origin::Build));
        assert_eq!(once(Running::Built, false).origin(), Ok(Origin::Deployed));
        assert_eq!(once(Running::Built, true).origin(), Ok(Origin::Local));
    }

    #[test]
    fn no_build_never_builds() {
        for running in ALL {
            for bits in 0..32 {
                let situation = Situation {
                    must_not_build: true,
                    has_image: bits & 1 > 0,
                    is_newer_here: bits & 2 > 0,
                    wants_newest: bits & 4 > 0,
                    in_registry: Some(bits & 8 > 0),
                    is_pushed: Some(bits & 16 > 0),
                    ..named(running)
                };
                assert_ne!(situation.origin(), Ok(Origin::Build), "{situation:?}");
            }
        }
        let unbuilt = Situation {
            must_not_build: true,
            ..Situation::default()
        };
        assert_eq!(unbuilt.origin(), Ok(Origin::Nowhere));
    }
}
