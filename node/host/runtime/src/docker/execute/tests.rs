use std::os::unix::process::ExitStatusExt as _;

use axum::{Json, Router};
use bollard::{API_DEFAULT_VERSION, Docker};

use super::*;

#[tokio::test]
async fn a_process_that_is_not_of_the_container_is_spared() {
    let mut bystander = std::process::Command::new("sleep")
        .arg("1000")
        .spawn()
        .unwrap();
    let answer = serde_json::json!({
        "Running": true, "Pid": bystander.id(), "ContainerID": "ab".repeat(32),
    });
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("docker.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let router = Router::new().fallback(move || std::future::ready(Json(answer.clone())));
    let server = tokio::spawn(async move { axum::serve(listener, router).await });
    let place = socket.display().to_string();
    let engine = Engine {
        limits_memory: true,
        has_selinux: false,
        pools: Vec::new(),
        client: Docker::connect_with_socket(&place, 60, API_DEFAULT_VERSION).unwrap(),
        place,
        version: String::new(),
        rootless: false,
        is_podman: false,
        remote: false,
        default_log: crate::docker::log_driver::DefaultLog::new(None, false),
        given_names: crate::docker::given_names::GivenNames::read(directory.path()),
    };
    kill(&engine, "check").await;
    // If `kill` had sent SIGKILL, the process would report that signal instead of SIGTERM.
    rustix::process::kill_process(Pid::from_child(&bystander), Signal::TERM).unwrap();
    let ended = bystander.wait().unwrap();
    assert_eq!(ended.signal(), Some(Signal::TERM.as_raw()));
    server.abort();
}
