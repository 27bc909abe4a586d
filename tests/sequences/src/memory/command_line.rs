//! Sends files as `dunlin deploy` does, for a user on the daemon's host.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use dunlin_api::{SubmissionAnswer, op};
use dunlin_base::Upload;
use dunlin_compose::{DiskRecorder, Files as _};
use dunlin_deploy::{NamedFiles, OnDisk, Options, Source, Submission};
use dunlin_services::projects::submit::submit;
use futures::{StreamExt as _, stream};
use serde_json::json;

use super::{Memory, caller};
use crate::cluster::{Said, text_of, typed};
use crate::file::File;
use crate::fronts::notes;

fn read(folder: &Path, file: &File, accept: &str) -> Submission {
    let disk = DiskRecorder::default();
    fs::create_dir_all(folder).expect("the folder is made");
    disk.exists(folder);
    for (name, text) in file.texts() {
        fs::write(folder.join(name), text).expect("the file is written");
        disk.read_bytes(&folder.join(name))
            .expect("the file is read");
    }
    let files = NamedFiles {
        paths: vec![folder.join("compose.yaml")],
        project: Some(file.project.clone()),
        ..NamedFiles::default()
    };
    let options = Options {
        is_named: true,
        remove_orphans: true,
        accept: accept.to_owned(),
        ..Options::default()
    };
    Submission {
        is_node: true,
        ..Submission::new(
            Source::Files(files),
            options,
            disk.finish(),
            Default::default(),
        )
    }
}

pub(super) async fn deploy(cluster: &Memory, file: &File, accept: &[&str]) -> Said {
    let accept = accept.join(",");
    let mut sent = read(&cluster.folder.join("checkout"), file, &accept);
    loop {
        let query = typed(json!({"step": "write", "remove_orphans": true, "accept": accept}));
        let body = stream::iter([Ok(Bytes::from(json!(sent).to_string()))]);
        let call = Upload::<op::Submit>::new(caller(), (), query, body.boxed()).map_err(text_of)?;
        match cluster
            .ticking(submit(&cluster.services(), call))
            .await
            .map_err(text_of)?
        {
            SubmissionAnswer::Paths(paths) => sent.paths.extend(paths.into_iter().map(|path| {
                let found = if Path::new(&path).is_dir() {
                    OnDisk::Folder
                } else {
                    OnDisk::LargeFile
                };
                (path, found)
            })),
            SubmissionAnswer::Written(project) => return Ok(notes(project)),
            other => return Err(format!("{other:?}")),
        }
    }
}
