//! A new operation that writes must become a step of the sequences, or get a reason here.

use dunlin_api::{Operation, Route, op};

macro_rules! routes {
    ($($name:ident)*) => { &[$(<op::$name as Operation>::ROUTE),*] };
}

const DRAWN: &[Route] = routes! {
    Replace DeployProject EditProject RollBackProject DockerApi PutSecret PutConfig
    Stop Start Scale Update Steer Remove Teardown Undo
    ImportVolume MoveVolume BackUpVolume RestoreVolume
    AddBackupTarget UpdateBackupTarget RemoveBackupTarget ScheduleBackups RollBackData
};

const EXCUSED: &[(&str, &[Route])] = &[
    (
        "the drawn requests to Docker's API do the same",
        routes! { Deploy Availability RemoveSecret RemoveConfig },
    ),
    (
        "it writes the command of PutSecret, with a value that the stored one completes",
        routes! { AddSecretKeys },
    ),
    (
        "it writes the command of PutSecret, with a stored value, and only after a partition",
        routes! { ChooseSecret },
    ),
    (
        "they change nothing in the cluster",
        routes! {
            Plan PlanSecret Images ImageLayers CheckLogin ExportVolume VerifyBackup CheckBackupTarget TestAlert TestLogTarget
        },
    ),
    (
        "it writes the command of Remove for several services",
        routes! { RemoveServices },
    ),
    (
        "they need a git server, and then deploy as DeployProject does; `docker/swarm_move` mixes them with other fronts",
        routes! {
            SetRepository SyncRepository DeployCommit CancelDeploy SetCatalogue RepositoryWebhook RemoveRepository
        },
    ),
    (
        "they change which copy has the data, and no service; the sequences of copies are their model",
        routes! {
            CreateVolume PromoteVolume RemoveVolume RemoveBackup RekeyBackupTarget
        },
    ),
    (
        "they need a leaf, and carry only what other operations wrote; `sites/bundles` tests them",
        routes! { CreateBundle ApplyBundle },
    ),
    (
        "they need a second cluster",
        routes! { ImportState Recover RecoverCluster },
    ),
    (
        "they need programs that run, or real images",
        routes! {
            Exec AskRun CancelRun RetryRun SubmitRuns SetQueue RemoveQueue LoadImage PruneImages UseRegistryHelper
            EnablePlugin DisablePlugin SetPluginOptions
        },
    ),
    (
        "they decide where and whether replicas may run, and change no specification",
        routes! {
            Labels Maintenance Rebalance Quota PermitImages PermitAllImages SetRights FillPool Tighten
        },
    ),
    (
        "they concern hosts, people or alerts, and no project",
        routes! {
            Admit Join Leave RemoveNode Role Ticket RevokeTicket Redeem Pause Halt AddAddress RemoveAddress
            AddPrivateNetwork RemovePrivateNetwork
            StartUpgrade CancelUpgrade UploadProgram
            AddUser UpdateUser RemoveUser LogOutUser UserTicket CreateToken RemoveToken SilenceAlert DefineRole RemoveRole CheckProvider
        },
    ),
];

#[test]
fn every_writing_operation_is_drawn_or_excused() {
    let listed = DRAWN
        .iter()
        .chain(EXCUSED.iter().flat_map(|(_, routes)| *routes));
    for route in op::ALL.iter().filter(|route| route.method != "GET") {
        let times = listed.clone().filter(|known| *known == route).count();
        assert_eq!(
            times, 1,
            "{} {} needs a step in tests/sequences/src/steps.rs, or a reason",
            route.method, route.path
        );
    }
}
