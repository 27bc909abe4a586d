//! The operations on secrets, images, configs, volumes and backups.

#[doc(hidden)]
#[macro_export]
macro_rules! data_rows { ($($before:tt)*) => { $crate::operations! { $($before)*
    /// Lists secrets without their content.
    Secrets: GET "/v1/secrets" in "secrets" needs Read,
        json(query ItemQuery) -> ItemList,
        by dunlin_services::items::secrets::list;

    /// Returns a secret in full, except for its value.
    Secret: GET "/v1/secrets/{namespace}/{name}" in "secrets" needs ReadIn,
        json(target ItemKey) -> ItemDetail,
        by dunlin_services::items::secrets::inspect;

    /// Creates a secret, or changes its content or labels.
    PutSecret: PUT "/v1/secrets/{namespace}/{name}" in "secrets" needs WriteIn to Secrets,
        json(target ItemKey body ItemRequest) -> ChangeReport,
        by dunlin_services::items::secrets::put;

    /// Says whether this value would change a secret, and changes nothing. Needs the right to change the secret.
    PlanSecret: POST "/v1/secrets/{namespace}/{name}/plan" in "secrets" needs WriteIn to Secrets,
        json(target ItemKey body ItemRequest) -> ChangeResponse,
        by dunlin_services::items::plan_secret, client plan_secret;

    /// Adds the keys that a secret with keys lacks. Its stored keys keep their values.
    AddSecretKeys: POST "/v1/secrets/{namespace}/{name}/keys" in "secrets" needs WriteIn to Secrets,
        json(target ItemKey body ItemRequest) -> ChangeReport,
        by dunlin_services::items::add_keys, client add_secret_keys;

    /// Chooses between the values that several nodes have written to a secret at the same time.
    ChooseSecret: POST "/v1/secrets/{namespace}/{name}/choice" in "secrets" needs WriteIn to Secrets,
        json(target ItemKey body SecretChoice) -> ChangeReport,
        by dunlin_services::disputes::choose, client choose_secret;

    /// Removes a secret that no service uses.
    RemoveSecret: DELETE "/v1/secrets/{namespace}/{name}" in "secrets" needs WriteIn to Secrets,
        json(target ItemKey) -> ChangeResponse,
        by dunlin_services::items::secrets::remove;

    /// Resolves image tags to digests for services of a namespace, on the answering node or in the registries.
    Images: POST "/v1/images/{namespace}/contents" in "images" needs WriteIn,
        json(target String body ImagesRequest) -> ImageList,
        by dunlin_images::operations::contents;

    /// Loads an image into the engine of the answering node. The request uses exec frames: 2 a chunk of the archive; 5
    /// a ping, every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the image is loaded, or 10
    /// an error (ErrorBody). Tags in the archive are ignored.
    LoadImage: POST "/v1/images/{namespace}/archive" in "images" needs WriteIn,
        frames(target String) -> String,
        by dunlin_images::operations::load, client load_image;

    /// Counts the layers of an image that the answering node's engine already has. An archive of the image may omit
    /// them.
    ImageLayers: POST "/v1/images/{namespace}/layers" in "images" needs WriteIn,
        json(target String body LayersRequest) -> LayersFound,
        by dunlin_images::operations::layers;

    /// Lists the images on the disks of all nodes.
    StoredImages: GET "/v1/images" in "images" needs ReadAll,
        json() -> StoredImageList,
        by dunlin_images::operations::stored;

    /// Removes unused images that Dunlin pulled or loaded, on all nodes, and returns them.
    PruneImages: POST "/v1/images" in "images" needs Everywhere to Nodes,
        json(body PruneImages) -> StoredImageList,
        by dunlin_images::operations::prune;

    /// Checks a login against a registry without storing it.
    CheckLogin: POST "/v1/images/{namespace}/login" in "images" needs WriteIn to Secrets,
        json(target String body LoginCheck) -> LoginVerdict,
        by dunlin_images::operations::check_login;

    /// Lists configs without their content.
    Configs: GET "/v1/configs" in "configs" needs Read,
        json(query ItemQuery) -> ItemList,
        by dunlin_services::items::configs::list;

    /// Returns a config with its content.
    Config: GET "/v1/configs/{namespace}/{name}" in "configs" needs ReadIn,
        json(target ItemKey) -> ItemDetail,
        by dunlin_services::items::configs::inspect;

    /// Creates a config, or changes its content or labels.
    PutConfig: PUT "/v1/configs/{namespace}/{name}" in "configs" needs WriteIn to Secrets,
        json(target ItemKey body ItemRequest) -> ChangeReport,
        by dunlin_services::items::configs::put;

    /// Removes a config that no service uses.
    RemoveConfig: DELETE "/v1/configs/{namespace}/{name}" in "configs" needs WriteIn to Secrets,
        json(target ItemKey) -> ChangeResponse,
        by dunlin_services::items::configs::remove;

    /// Lists volumes and the nodes that have their data.
    Volumes: GET "/v1/volumes" in "volumes" needs Read,
        json(query VolumeQuery) -> VolumeList,
        by dunlin_data::operations::volumes::list;

    /// Returns a volume and the nodes that have its data.
    Volume: GET "/v1/volumes/{namespace}/{volume}" in "volumes" needs ReadIn,
        json(target VolumeId) -> Volume,
        by dunlin_data::operations::volumes::inspect, client volume;

    /// Lists every copy of a volume: active and older data, standby copies, removed data and backups.
    VolumeHistory: GET "/v1/volumes/{namespace}/{volume}/history" in "volumes" needs ReadIn,
        json(target VolumeId) -> VolumeHistory,
        by dunlin_data::operations::history::list, client volume_history;

    /// Creates an empty volume on the named node, by default one that can run its services. If the volume exists, returns it. With
    /// `force`, creates an empty volume even if an unreachable node has data; that data is no longer used.
    CreateVolume: POST "/v1/volumes/{namespace}/{volume}" in "volumes" needs WriteIn to Data,
        json(target VolumeId query VolumeTarget) -> VolumeCreated,
        by dunlin_data::operations::volumes::create, client create_volume;

    /// Deletes the data of a volume that no service references.
    RemoveVolume: DELETE "/v1/volumes/{namespace}/{volume}" in "volumes" needs WriteIn to Data,
        json(target VolumeId query VolumeTarget) -> VolumeRemoval,
        by dunlin_data::operations::volumes::remove, client remove_volume;

    /// Exports a volume as a tar archive. The response uses exec frames: 7 a chunk of the archive; 5 a ping; 8 a note;
    /// and last 9 success (0) or 10 an error (ErrorBody), in which case the archive is incomplete. The request must
    /// stay open until the last frame.
    ExportVolume: POST "/v1/volumes/{namespace}/{volume}/export" in "volumes" needs WriteIn to Data,
        frames(target VolumeId query VolumeTarget) -> String,
        by dunlin_data::operations::volumes::export, client export_volume;

    /// Imports a tar archive as the data of a volume. The request uses exec frames: 2 a chunk of the archive; 5 a ping,
    /// every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the data is in effect, or 10 an
    /// error (ErrorBody), in which case nothing has changed. The request must stay open until the last frame.
    ImportVolume: POST "/v1/volumes/{namespace}/{volume}/import" in "volumes" needs WriteIn to Data,
        frames(target VolumeId query VolumeTarget) -> String,
        by dunlin_data::operations::volumes::import, client import_volume;

    /// Exports all volumes of a project, as they are at one moment, as one tar archive. The frames are those of a
    /// volume's export.
    ExportData: POST "/v1/projects/{namespace}/{name}/data/export" in "volumes" needs WriteIn to Data,
        frames(target ProjectKey) -> String,
        by dunlin_data::project::export, client export_data;

    /// Fills a project's volumes from the archive of a project, and restarts its services. The frames are those of a
    /// volume's import; 7 is the DataCopyReport.
    ImportData: POST "/v1/projects/{namespace}/{name}/data/import" in "volumes" needs WriteIn to Data,
        frames(target ProjectKey query DataImportOrder) -> String,
        by dunlin_services::projects::copy::import, client import_data;

    /// Fills a project's volumes with those of another project, as they are at one moment, and restarts its services.
    /// Needs the same right in both projects, and goes on if the client leaves. The response uses the same frames as a
    /// backup; 7 is the DataCopyReport.
    CopyData: POST "/v1/projects/{namespace}/{name}/data/copy" in "volumes" needs WriteIn to Data,
        frames(target ProjectKey query DataCopyOrder) -> String,
        by dunlin_services::projects::copy::copy, client copy_data;

    /// Makes a signed file with the state and the images of a site of leaves. The frames are those of a volume's export.
    CreateBundle: POST "/v1/bundles" in "nodes" needs Admin,
        frames(query BundleOrder) -> String,
        by dunlin_data::bundle::create, client create_bundle;

    /// Gives this leaf the state and the images of a bundle. The frames are those of a volume's import.
    ApplyBundle: POST "/v1/bundles/apply" in "nodes" needs Admin,
        frames() -> String,
        by dunlin_data::bundle::apply, client apply_bundle;

    /// Moves a volume to another node, with the services that use it and all their volumes. The services pause for a
    /// few seconds. The response uses exec frames: 5 a ping; 8 a note; 7 the result (VolumeMoved); and last 9 success
    /// (0) or 10 an error (ErrorBody), in which case nothing has changed. The request must stay open until the last
    /// frame; ending it earlier cancels the move.
    MoveVolume: POST "/v1/volumes/{namespace}/{volume}/move" in "volumes" needs WriteIn to Data,
        frames(target VolumeId query VolumeMove) -> String,
        by dunlin_data::operations::volumes::relocate, client move_volume;

    /// Promotes a copy of a volume after its node is lost: the newest copy, or the one on the named node. All other
    /// volumes of the lost node that the volume's services need are promoted too. With `force`, promotes even if the
    /// node is reachable.
    PromoteVolume: POST "/v1/volumes/{namespace}/{volume}/promote" in "volumes" needs WriteIn to Data,
        json(target VolumeId query VolumeTarget) -> VolumePromoted,
        by dunlin_data::operations::volumes::promote, client promote_volume;

    /// Backs up a volume and the others of its services, at one moment. The response uses exec frames: 5 a ping; 8 a
    /// note; 7 the Backup in JSON, with the rest of its set in `others`; and last 9 success (0) or 10 an error
    /// (ErrorBody).
    BackUpVolume: POST "/v1/volumes/{namespace}/{volume}/backup" in "backups" needs WriteIn to Data,
        frames(target VolumeId query BackupOrder) -> String,
        by dunlin_data::operations::backups::save, client back_up;

    /// Restores a volume, its set or a part of it. The response uses the same frames as a backup; 7 is the
    /// RestoredVolume, with `others`. The existing data is kept. Refused while a replica runs with the volume.
    RestoreVolume: POST "/v1/volumes/{namespace}/{volume}/restore" in "backups" needs WriteIn to Data,
        frames(target VolumeId query RestoreOrder) -> String,
        by dunlin_data::operations::backups::restore, client restore;

    /// Restores a set into scratch space, runs a command on it, and records the result. The response uses the same
    /// frames as a backup; 7 is the BackupVerified.
    VerifyBackup: POST "/v1/volumes/{namespace}/{volume}/backup/verification" in "backups" needs WriteIn to Data,
        frames(target VolumeId query VerifyOrder) -> String,
        by dunlin_data::operations::backups::verify, client verify_backup;

    /// Deletes a backup and the rest of its set, and lists them.
    RemoveBackup: DELETE "/v1/backups" in "backups" needs Everywhere,
        json(query BackupRemoval) -> BackupList,
        by dunlin_data::operations::backups::delete, client remove_backup;

    /// Lists the backups found in the backup targets.
    Backups: GET "/v1/backups" in "backups" needs Read,
        json(query BackupQuery) -> BackupList,
        by dunlin_data::operations::backups::list, client backups;

    /// Lists the backup targets.
    BackupTargets: GET "/v1/backup-targets" in "backups" needs Read,
        json() -> BackupTargetList,
        by dunlin_data::operations::backups::targets;

    /// Adds a backup target, and creates a repository there unless one exists.
    AddBackupTarget: PUT "/v1/backup-targets/{target}" in "backups" needs Everywhere,
        json(target String body BackupTargetRequest) -> BackupTargetAdded,
        by dunlin_data::operations::backups::add, client add_backup_target;

    /// Removes a backup target from the cluster. Its backups are not deleted.
    RemoveBackupTarget: DELETE "/v1/backup-targets/{target}" in "backups" needs Everywhere,
        json(target String) -> ChangeResponse,
        by dunlin_data::operations::backups::remove, client remove_backup_target;

    /// Gives a backup target a new passphrase, which plain nodes do not get.
    RekeyBackupTarget: POST "/v1/backup-targets/{target}/passphrase" in "backups" needs Admin,
        json(target String) -> BackupTargetAdded,
        by dunlin_data::operations::backups::rekey, client rekey_backup_target;

        /// Moves a backup target to a new repository with a new key. The old repository stays as it is.
        ReplaceBackupTarget: POST "/v1/backup-targets/{target}/repository" in "backups" needs Admin,
            json(target String body BackupTargetRequest) -> BackupTargetReplaced,
            by dunlin_data::operations::backups::replace, client replace_backup_target;

        /// Replaces the credentials of a backup target, once they have opened its repository. An empty address stays.
        UpdateBackupTarget: POST "/v1/backup-targets/{target}/credentials" in "backups" needs Admin,
            json(target String body BackupTargetRequest) -> BackupTargetAdded,
            by dunlin_data::operations::backups::update, client update_backup_target;

        /// Gives the default copies and backups to the services from before them.
        ProtectData: POST "/v1/protection" in "volumes" needs Admin,
            json(body ProtectRequest) -> Protected,
            by dunlin_data::operations::protect::protect, client protect_data;

        /// Sets the backups of all volumes that have no schedule of their own.
        ScheduleBackups: PUT "/v1/backup-schedule" in "backups" needs Admin,
            json(body DefaultBackups) -> ChangeResponse,
            by dunlin_data::operations::backups::schedule, client schedule_backups;

        /// Stores the login that a credential helper on this node returns, for all namespaces, and keeps it fresh.
        UseRegistryHelper: POST "/v1/registry-helpers" in "images" needs Admin,
            json(body RegistryHelper) -> ChangeResponse,
            by dunlin_services::helpers::set, client use_registry_helper;

    /// Checks a backup target. The response uses the same frames as a backup; 7 is the BackupChecked.
    CheckBackupTarget: POST "/v1/backup-targets/{target}/check" in "backups" needs Everywhere,
        frames(target String query BackupCheck) -> String,
        by dunlin_data::operations::backups::check, client check_backup_target;

    /// Recovers a lost cluster from a backup target. The response uses the same frames as a backup; 7 is the Recovered.
    /// Objects that already exist are kept. It ends with an error if anything lacks.
    Recover: POST "/v1/backup-targets/{target}/recovery" in "backups" needs Admin,
        frames(target String) -> String,
        by dunlin_data::operations::backups::recover_from, client recover_from;

    /// Recovers a lost cluster from all backup targets. The response uses the same frames as a backup; 7 is the
    /// Recovered, which lists what lacks. Objects that already exist are kept.
    RecoverCluster: POST "/v1/recovery" in "backups" needs Admin,
        frames(query RecoverOrder) -> String,
        by dunlin_data::operations::backups::recover, client recover;
} } }
