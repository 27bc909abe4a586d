//! A new operation that writes must become a step of the sequences, or get a reason here.

use dunlin_api::{Operation, Route, op};

macro_rules! routes {
    ($($name:ident)*) => { &[$(<op::$name as Operation>::ROUTE),*] };
}

const DRAWN: &[Route] = routes! {
    Submit DeployProject EditProject RollBackProject DockerApi PutSecret PutConfig
    Stop Start Scale Update Steer Remove Teardown Undo RollBack
    ImportVolume MoveVolume BackUpVolume RestoreVolume CopyData
    AddBackupTarget UpdateBackupTarget RemoveBackupTarget ScheduleBackups RollBackData
    SetRepository SyncRepository PromoteVolume RecoverCluster CreateBundle ApplyBundle Leave SetRights
    RunOneOff AskRun RetryRun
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
            Plan PlanSecret Images ImageLayers CheckLogin ExportVolume ExportData VerifyBackup CheckBackupTarget TestAlert TestLogTarget
        },
    ),
    (
        "it writes the command of Remove for several services",
        routes! { RemoveServices },
    ),
    (
        "they ask for a deploy as SyncRepository does, or change no service",
        routes! {
            DeployCommit CancelDeploy SetCatalogue RepositoryWebhook RemoveRepository
        },
    ),
    (
        "they change which copy has the data, and no service; the sequences of copies are their model",
        routes! {
            CreateVolume RemoveVolume ProtectData RemoveBackup RekeyBackupTarget ReplaceBackupTarget
        },
    ),
    (
        "it does what CopyData does, with an archive as the source",
        routes! { ImportData },
    ),
    (
        "they are parts of RecoverCluster",
        routes! { ImportState Recover },
    ),
    (
        "they need programs that run, or real images",
        routes! {
            Exec AttachOneOff SignalOneOff CancelRun SubmitRuns SetQueue RemoveQueue LoadImage PruneImages UseRegistryHelper
            EnablePlugin DisablePlugin SetPluginOptions
        },
    ),
    (
        "they decide where and whether replicas may run, and change no specification",
        routes! {
            Labels Maintenance Rebalance Quota PermitImages PermitAllImages FillPool Tighten
        },
    ),
    (
        "they concern hosts, people or alerts, and no project",
        routes! {
            Admit Join RemoveNode AcceptName ReleaseNodes ForgetNode ForgetUser Role Ticket RevokeTicket Redeem Pause Halt AddAddress RemoveAddress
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
