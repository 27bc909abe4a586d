//! What the release of a node can do. No other code interprets a node's version or the marks of its release.

use super::{ContainerOptions, Facts, ImageRef, NodeReport};

/// An ability that some releases lack. What a host lacks, such as an engine or `git`, is in its [`Facts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Accepts registers with up to [`super::MAX_VOLUMES`] volumes.
    ManyVolumes,
    /// Exchanges images with other nodes.
    SharedImages,
    /// Finds images by their content, not by the ids of its engine.
    ImagesByContent,
    /// Takes a role without joining again, and rejects changes signed with a lowered one.
    RoleChanges,
    /// Restores and verifies sets of backups, and keeps a target's passphrase from plain nodes.
    BackupSets,
    /// Queues, gangs and the parameters of runs.
    Queues,
    Pods,
    /// Takes over the volumes of its container engine.
    Adoption,
    /// The roster, proofs of contact, provisional claims, staged updates and compressed upgrades.
    Fleet,
    /// Rights of namespaces, pools, sealed variables and relayed backups.
    Rights,
    /// One pause for a project on several nodes, the default schedule of backups, and backups before updates.
    ProjectData,
    /// Deploys from git that end with a proof and can be cancelled; given commits, sealed files and previews.
    GitRuns,
    /// Instances for sites, leaves, and labels of nodes in variables.
    Sites,
    /// Rules for calls, limits of bandwidth, identities of services, private networks and limits that follow use.
    Traffic,
    /// Projects that keep their manifests' objects, revisions that name their configuration, and containers of a pod
    /// that restart alone.
    Objects,
    /// Folders and files of hosts as volumes.
    HostVolumes,
    /// Secrets and configs of more than [`super::MAX_ITEM_BYTES`].
    LargeItems,
    /// Sites that users hold at a version, and tickets that outlive their maker.
    Holds,
    /// Names that are bound to nodes, commits that keep the rights of who chose them, and leaves that save their backups
    /// through a full node.
    Bindings,
    /// Checks of mounted paths, folders that deploys deliver, and enclosed folders.
    Paths,
    /// Takes over the data of a node that answers, but has yielded it.
    Yielding,
    /// Sends and takes the desired state in pieces, so that it may exceed one message.
    LargeState,
}

impl Feature {
    /// The level that this release reports.
    pub const LEVEL: u32 = 13;

    /// The first level that has the feature.
    fn level(self) -> u32 {
        match self {
            Self::ManyVolumes
            | Self::SharedImages
            | Self::ImagesByContent
            | Self::RoleChanges
            | Self::BackupSets
            | Self::Queues
            | Self::Pods => 1,
            Self::Adoption => 2,
            Self::Fleet => 3,
            Self::Rights => 4,
            Self::ProjectData | Self::GitRuns => 5,
            Self::Sites => 6,
            Self::Traffic | Self::Objects => 7,
            Self::HostVolumes | Self::LargeItems => 8,
            Self::Holds => 9,
            Self::Bindings => 10,
            Self::Paths => 11,
            Self::Yielding => 12,
            Self::LargeState => 13,
        }
    }
}

impl NodeReport {
    /// A report with nothing but the marks of this one's release.
    #[must_use]
    pub fn release(&self) -> Self {
        Self {
            dunlin_version: self.dunlin_version.clone(),
            feature_level: self.feature_level,
            queues: self.queues,
            ..Self::default()
        }
    }

    /// Whether the node is known to have the feature.
    pub fn supports(&self, feature: Feature) -> bool {
        match (self.feature_level, feature) {
            (0, Feature::Queues) => self.queues,
            // Late builds of 0.1.0 change roles too, but their reports do not show it.
            (0, Feature::RoleChanges | Feature::BackupSets) => self.dunlin_version == "0.2.0",
            (0, _) => self.facts.show(feature),
            (level, _) => level >= feature.level(),
        }
    }
}

impl Facts {
    /// Whether the marks that placement constraints test prove the feature. This is for clients of the API, which get
    /// no report; nodes ask [`NodeReport::supports`].
    pub fn show(&self, feature: Feature) -> bool {
        let (mark, least) = match feature {
            Feature::ManyVolumes => (ContainerOptions::FACT, 1),
            Feature::Pods => (ContainerOptions::FACT, 5),
            Feature::HostVolumes | Feature::LargeItems => (ContainerOptions::FACT, 7),
            Feature::Paths => (ContainerOptions::FACT, 8),
            Feature::SharedImages => (ImageRef::FACT, 1),
            Feature::ImagesByContent => (ImageRef::FACT, 2),
            _ => return false,
        };
        self.devices.get(mark).is_some_and(|has| *has >= least)
    }
}

#[cfg(test)]
mod tests {
    use super::Feature::*;
    use super::*;

    /// In the order of their releases.
    const ALL: [Feature; 10] = [
        ManyVolumes,
        SharedImages,
        ImagesByContent,
        RoleChanges,
        BackupSets,
        Queues,
        Pods,
        Adoption,
        Fleet,
        Rights,
    ];

    fn features(report: &NodeReport) -> Vec<Feature> {
        ALL.into_iter()
            .filter(|one| report.supports(*one))
            .collect()
    }

    #[test]
    fn a_release_without_a_level_is_known_by_its_marks() {
        for (version, options, images, queues, count) in [
            ("", 0, 0, false, 0),
            ("0.1.0", 0, 0, false, 0),
            ("0.1.0", 1, 0, false, 1),
            ("0.1.0", 2, 1, false, 2),
            ("0.1.0", 4, 2, false, 3),
            ("0.2.0", 4, 2, false, 5),
            ("0.2.0", 4, 2, true, 6),
            ("0.2.0", 5, 2, true, 7),
        ] {
            let mut report = NodeReport {
                dunlin_version: version.to_owned(),
                queues,
                ..NodeReport::default()
            };
            for (mark, value) in [("container-options", options), ("images", images)] {
                report
                    .facts
                    .devices
                    .extend((value > 0).then(|| (mark.to_owned(), value)));
            }
            assert_eq!(features(&report), ALL[..count], "{report:?}");
        }
    }

    #[test]
    fn this_level_and_later_ones_need_no_marks() {
        for feature_level in [Feature::LEVEL, Feature::LEVEL + 1] {
            let report = NodeReport {
                feature_level,
                ..NodeReport::default()
            };
            assert_eq!(features(&report), ALL);
        }
    }
}
