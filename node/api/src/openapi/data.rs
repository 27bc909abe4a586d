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
    /// Begins an empty volume on a node: the one that is asked unless another is named. One that is
    /// there already is answered with. `force` begins anew although a node that does not answer has
    /// data, which does not count from then on.
    create_volume: post VOLUME in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumeCreated
}

operation! {
    /// Deletes the data of a volume that no service names.
    remove_volume: delete VOLUME in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumeRemoval
}

operation! {
    /// Sends the data of a volume as a tar archive, in frames as those of a command: 7 a piece of the
    /// archive; 5 a ping; 8 a note; 9 the end (0); or 10 why it is not whole (ErrorBody). The request
    /// stays open until then.
    export_volume: post VOLUME_EXPORT in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Takes a tar archive as the data of a volume, in frames as those of a command: 2 a piece of the
    /// archive; 5 a ping, every 3 s; 3 the end. The answer's frames: 5 a ping; 9 the end (0), when the
    /// data counts; or 10 why nothing was changed (ErrorBody). The request stays open until then.
    import_volume: post VOLUME_IMPORT in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Brings a volume to another node, with the services that use it and all their volumes. They stand still for
    /// seconds. The answer's frames are as those of a command: 5 a ping; 8 a note; 7 what has moved (VolumeMoved); 9
    /// the end (0); or 10 why all is as it was (ErrorBody). The request stays open until then; ending it earlier gives
    /// the move up.
    move_volume: post VOLUME_MOVE in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeMove)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Goes on with a copy of a volume whose node is lost: the newest, or that of the node named. The same happens to
    /// all volumes of that node that its services need. With `force` also when the node answers.
    promote_volume: post VOLUME_PROMOTE in "volumes",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), VolumeTarget)
    => VolumePromoted
}

operation! {
    /// Saves the data of a volume as it is at one moment, in frames as those of a command: 5 a ping; 8 a note; 7 the
    /// Backup in JSON; 9 the end (0); or 10 why there is none (ErrorBody).
    back_up_volume: post VOLUME_BACKUP in "backups",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), BackupOrder)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Restores a volume or a part of it, in frames as above; 7 is the RestoredVolume. What was there is backed up
    /// before. Refused while a replica runs with the volume.
    restore_volume: post VOLUME_RESTORE in "backups",
    params(("namespace" = String, Path, description = "Its namespace"), ("volume" = String, Path, description = "Its name, with @service.slot for a per-replica volume"), RestoreOrder)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Lists backups, as the places with them have them.
    backups: get BACKUPS in "backups",
    params(BackupQuery)
    => BackupList
}

operation! {
    /// Lists the places with backups.
    backup_targets: get BACKUP_TARGETS in "backups"
    => BackupTargetList
}

operation! {
    /// Adds a place for backups, with a new repository unless there is one.
    add_backup_target: put BACKUP_TARGET in "backups",
    params(("target" = String, Path, description = "Its name in the cluster")),
    takes BackupTargetRequest
    => BackupTargetAdded
}

operation! {
    /// Forgets a place with backups. What is there stays.
    remove_backup_target: delete BACKUP_TARGET in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"))
    => ChangeResponse
}

operation! {
    /// Checks a place with backups, in frames as above; 7 is the BackupChecked.
    check_backup_target: post BACKUP_CHECK in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"), BackupCheck)
    => String "application/vnd.dunlin.exec"
}

operation! {
    /// Takes up where a lost cluster has ended, in frames as above; 7 is the Recovered. What there is already stays.
    recover: post BACKUP_RECOVERY in "backups",
    params(("target" = String, Path, description = "Its name in the cluster"))
    => String "application/vnd.dunlin.exec"
}
