//! Volumes and their backups.

use crate::*;

operation! {
    /// Lists volumes and the nodes that have their data.
    volumes: get VOLUMES in "volumes",
    params(VolumeQuery)
    => VolumeList
}

operation! {
    /// Returns a volume and the nodes that have its data.
    volume: get VOLUME in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"))
    => Volume
}

operation! {
    /// Creates an empty volume on the named node, by default the answering node. If the volume exists, returns it. With
    /// `force`, creates an empty volume even if an unreachable node has data; that data is no longer used.
    create_volume: post VOLUME in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumeCreated
}

operation! {
    /// Deletes the data of a volume that no service references.
    remove_volume: delete VOLUME in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumeRemoval
}

operation! {
    /// Exports a volume as a tar archive. The response uses exec frames: 7 a chunk of the archive; 5 a ping; 8 a note;
    /// and last 9 success (0) or 10 an error (ErrorBody), in which case the archive is incomplete. The request must
    /// stay open until the last frame.
    export_volume: post VOLUME_EXPORT in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Imports a tar archive as the data of a volume. The request uses exec frames: 2 a chunk of the archive; 5 a ping,
    /// every 3 s; 3 the end. Response frames: 5 a ping; and last 9 success (0), once the data is in effect, or 10 an
    /// error (ErrorBody), in which case nothing has changed. The request must stay open until the last frame.
    import_volume: post VOLUME_IMPORT in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Moves a volume to another node, with the services that use it and all their volumes. The services pause for a
    /// few seconds. The response uses exec frames: 5 a ping; 8 a note; 7 the result (VolumeMoved); and last 9 success
    /// (0) or 10 an error (ErrorBody), in which case nothing has changed. The request must stay open until the last
    /// frame; ending it earlier cancels the move.
    move_volume: post VOLUME_MOVE in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeMove)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Promotes a copy of a volume after its node is lost: the newest copy, or the one on the named node. All other
    /// volumes of the lost node that the volume's services need are promoted too. With `force`, promotes even if the
    /// node is reachable.
    promote_volume: post VOLUME_PROMOTE in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumePromoted
}

operation! {
    /// Backs up a point-in-time state of a volume. The response uses exec frames: 5 a ping; 8 a note; 7 the Backup in
    /// JSON; and last 9 success (0) or 10 an error (ErrorBody).
    back_up_volume: post VOLUME_BACKUP in "backups",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), BackupOrder)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Restores a volume or a part of it. The response uses the same frames as a backup; 7 is the RestoredVolume. The
    /// existing data is backed up first. Refused while a replica runs with the volume.
    restore_volume: post VOLUME_RESTORE in "backups",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), RestoreOrder)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Lists the backups found in the backup targets.
    backups: get BACKUPS in "backups",
    params(BackupQuery)
    => BackupList
}

operation! {
    /// Lists the backup targets.
    backup_targets: get BACKUP_TARGETS in "backups"
    => BackupTargetList
}

operation! {
    /// Adds a backup target, and creates a repository there unless one exists.
    add_backup_target: put BACKUP_TARGET in "backups",
    params(("target" = String, Path, description = "Its name in the cluster")),
    takes BackupTargetRequest
    => BackupTargetAdded
}

operation! {
    /// Removes a backup target from the cluster. Its backups are not deleted.
    remove_backup_target: delete BACKUP_TARGET in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"))
    => ChangeResponse
}

operation! {
    /// Checks a backup target. The response uses the same frames as a backup; 7 is the BackupChecked.
    check_backup_target: post BACKUP_CHECK in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"), BackupCheck)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Recovers a lost cluster from a backup target. The response uses the same frames as a backup; 7 is the Recovered.
    /// Objects that already exist are kept.
    recover: post BACKUP_RECOVERY in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"))
    => String "application/vnd.dunlin.exec"
}
