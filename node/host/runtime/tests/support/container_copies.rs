//! Copies files into and out of containers that have no `tar` in their image.

use std::io::Read as _;

use dunlin_runtime::{ExecInput, ExecOrder, FileAct};
use dunlin_state::model::VolumeMount;
use dunlin_workloads::{Running, WorkloadId};

use super::exec::{Ended, run};
use super::support::Lab;
use super::{CleanUp, container, docker, lab};

async fn act(lab: &Lab, id: &WorkloadId, files: FileAct, inputs: Vec<ExecInput>) -> Ended {
    let order = ExecOrder {
        command: vec!["no-such-program".to_owned()],
        files: Some(files),
        ..ExecOrder::default()
    };
    run(lab, id, &order, inputs).await
}

#[tokio::test]
async fn the_engine_copies_files() {
    let Some(mut lab) = lab().await else { return };
    let _clean = CleanUp(lab.config.node);
    let Running { id, workload, .. } = lab.start(0, container("exec sleep 1000")).await;
    let content = vec![7; 300_000];
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(300_000);
    header.set_mode(0o640);
    header.set_uid(1_234);
    archive
        .append_data(&mut header, "file", &content[..])
        .unwrap();
    let archive = archive.into_inner().unwrap();
    let pieces = archive
        .chunks(10_000)
        .map(|p| ExecInput::Bytes(p.to_vec().into()));
    let pieces: Vec<ExecInput> = pieces.chain([ExecInput::End]).collect();

    let written = act(&lab, &id, FileAct::Write("/tmp".into()), pieces.clone()).await;
    assert_eq!(written.result, Some(Ok(0)), "{written:?}");
    let stat = ["exec", &workload, "busybox", "stat", "-c%u", "/tmp/file"];
    assert_eq!(docker(&stat), "1234");
    // Podman's archives name the container's user as the owner of every file.
    let is_podman = docker(&["version"]).contains("Podman");
    let owner = if is_podman { 0 } else { 1_234 };
    let lost = act(&lab, &id, FileAct::Write("/none".into()), pieces).await;
    assert!(matches!(lost.result, Some(Err(_))), "{:?}", lost.result);
    for (path, word) in [
        ("/tmp", "directory\n"),
        ("/tmp/file", "file\n"),
        ("/bin/sh", "file\n"),
        ("/none", ""),
    ] {
        let found = act(&lab, &id, FileAct::Look(path.into()), vec![]).await;
        assert_eq!(found.result, Some(Ok(0)), "{path}");
        assert_eq!(found.text(), word, "{path}");
    }
    for path in ["/tmp/file", "/tmp/."] {
        let read = act(&lab, &id, FileAct::Read(path.into()), vec![]).await;
        assert_eq!(read.result, Some(Ok(0)), "{path}");
        let mut archive = tar::Archive::new(&read.out[..]);
        let entries = archive.entries().unwrap().map(Result::unwrap);
        let mut files = entries.filter(|entry| entry.header().entry_type().is_file());
        let mut entry = files.next().unwrap();
        // Engines differ in the `./`, which `dunlin cp` drops.
        assert!(
            matches!(&*entry.path_bytes(), b"file" | b"./file"),
            "{path}"
        );
        assert_eq!(entry.header().uid().unwrap(), owner);
        let mut found = Vec::new();
        entry.read_to_end(&mut found).unwrap();
        assert!(found == content, "{path}");
    }
    let none = act(&lab, &id, FileAct::Read("/none".into()), vec![]).await;
    assert!(matches!(none.result, Some(Err(_))), "{:?}", none.result);
    lab.stop_all().await;
}

#[tokio::test]
async fn a_file_that_is_mounted_by_itself_is_overwritten() {
    let Some(mut lab) = lab().await else { return };
    let (_clean, folder) = (CleanUp(lab.config.node), tempfile::tempdir().unwrap());
    let (file, mut spec) = (folder.path().join("site"), container("exec sleep 1000"));
    std::fs::write(&file, "the first text").unwrap();
    for (target, read_only) in [("/tmp/site", false), ("/tmp/fixed", true)] {
        spec.volumes.push(VolumeMount {
            source: file.display().to_string(),
            target: target.to_owned(),
            read_only,
            ..VolumeMount::default()
        });
    }
    let Running { id, workload, .. } = lab.start(0, spec).await;
    let copy = async |names: &[&str], text: &str| {
        let mut archive = tar::Builder::new(Vec::new());
        for name in names {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive
                .append_data(&mut header, name, text.as_bytes())
                .unwrap();
        }
        let archive = archive.into_inner().unwrap();
        let pieces = archive
            .chunks(300)
            .map(|piece| ExecInput::Bytes(piece.to_vec().into()));
        let pieces = pieces.chain([ExecInput::End]).collect();
        act(&lab, &id, FileAct::Write("/tmp".into()), pieces)
            .await
            .result
            .unwrap()
    };
    let inside = |path| docker(&["exec", &workload, "busybox", "cat", path]);

    assert_eq!(copy(&["site"], "second").await, Ok(0));
    assert_eq!(copy(&["beside"], &"x".repeat(20_000)).await, Ok(0));
    assert_eq!(inside("/tmp/beside").len(), 20_000);
    assert!(copy(&["fixed"], "third").await.is_err());
    assert!(
        copy(&["site", "beside"], "third")
            .await
            .unwrap_err()
            .contains("alone")
    );
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "second");

    std::fs::rename(&file, folder.path().join("old")).unwrap();
    std::fs::write(&file, "of an editor").unwrap();
    assert!(
        copy(&["site"], "third")
            .await
            .unwrap_err()
            .contains("restart")
    );
    assert_eq!(inside("/tmp/site"), "second");
    lab.stop_all().await;
}
