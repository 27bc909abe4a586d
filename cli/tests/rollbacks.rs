//! `dunlin rollback NAME` undoes the last operation, and nothing else.

mod data;
mod deploys;
mod removals;

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::daemon::{Daemon, Said, program, said, until};

/// The project `shop` on one node.
struct Shop {
    node: Daemon,
    folder: TempDir,
}

fn service(version: &str) -> Value {
    json!({
        "command": ["sleep", "999"],
        "environment": {"VERSION": version},
        "deploy": {"update_config": {"monitor": "1s"}},
        "x-dunlin": {"runtime": "process"},
    })
}

fn database(volume: &str) -> Value {
    let mut db = service("1");
    db["volumes"] = json!([format!("{volume}:/data")]);
    db
}

fn run(node: &Daemon, line: &str) -> Said {
    node.ask(&line.split(' ').collect::<Vec<_>>())
}

impl Shop {
    fn new() -> Self {
        Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
        }
    }

    fn run(&self, line: &str) -> Said {
        run(&self.node, line)
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        fs::write(&path, text).expect("it is written");
        path.display().to_string()
    }

    fn deploy_file(&self, file: &Value, flags: &str) -> Said {
        let path = self.write("compose.yaml", &format!("{file:#}"));
        self.run(format!("deploy -p shop -f {path} {flags}").trim_end())
    }

    fn deploy(&self, services: &Value, flags: &str) -> Said {
        let volumes = json!({"data": {}, "data2": {}});
        self.deploy_file(&json!({"services": services, "volumes": volumes}), flags)
    }

    fn services(&self) -> String {
        let listed = self.run("ls -q").expect(0, &[]).text;
        let names = listed.lines().map(|line| line.trim_start_matches("shop/"));
        names.collect::<Vec<_>>().join(" ")
    }

    /// The value that the service's running replica has.
    fn variable(&self, service: &str, name: &str) -> String {
        let said = self.run(&format!("exec shop/{service} printenv {name}"));
        said.expect(0, &[]).text.trim().to_owned()
    }

    fn versions(&self, services: &[&str]) -> String {
        let each = services.iter().map(|name| self.variable(name, "VERSION"));
        each.collect::<Vec<_>>().join(" ")
    }

    fn file(&self, volume: &str) -> PathBuf {
        let path = format!("volumes/shop/shop_{volume}/rows");
        self.node.directory.join(path)
    }

    fn fill(&self, volume: &str, rows: &str) {
        fs::write(self.file(volume), rows).expect("the volume exists");
    }

    fn rows(&self, volume: &str) -> String {
        fs::read_to_string(self.file(volume)).unwrap_or_default()
    }

    /// A second node, which has heard of the project's volume.
    fn other_node(&self) -> Daemon {
        let other = Daemon::start("n2", &["--join", &self.node.ticket_for("admin")]);
        until("the other node's state", || {
            other.sees(2) && run(&other, "volume ls").text.contains("shop_data")
        });
        other
    }

    fn curl(&self, socket: &str, words: &[&str]) -> String {
        let mut curl = program("curl");
        curl.args(["-s", "--noproxy", "*", "--unix-socket"]);
        curl.arg(self.node.directory.join(socket)).args(words);
        said(curl).expect(0, &[]).text
    }

    /// Submits a form of the project's page.
    fn press(&self, form: &str) -> String {
        let cookie = format!("dunlin-panel={}", "a".repeat(32));
        let page = ["-b", &cookie, "http://localhost/panel/projects/shop/shop"];
        let token = field(&self.curl("api.sock", &page), "token");
        let form = format!("token={token}&{form}");
        self.curl("api.sock", &[&["-d", &form], &page[..]].concat())
    }
}

fn field(page: &str, name: &str) -> String {
    let start = format!("name=\"{name}\" value=\"");
    let rest = page.split(&start).nth(1).expect(page);
    rest.split('"').next().unwrap_or_default().to_owned()
}
