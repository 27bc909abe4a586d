//! A project remembers its Compose files, env files, profiles and checkouts.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::daemon::{Daemon, Said, base, program, said};

const BASE: &str = "services:
  web:
    command: [sleep, '1000']
    environment: {SITE: base, COLOUR: '${COLOUR:-none}', TAG: '${TAG:-1}'}
    x-dunlin: {runtime: process}
  mail:
    command: [sleep, '1000']
    environment: {TAG: '${TAG:-1}'}
    profiles: [mail]
    x-dunlin: {runtime: process}
";

const OVERRIDE: &str = "services: {web: {environment: {SITE: staging}}}\n";

const FIRST: &str =
    "deploy -d -p staging -f compose.yaml -f staging.yaml --env-file staging.env --profile mail";

/// A node that starts no replica, and the folders of its users.
struct Office {
    node: Daemon,
    top: tempfile::TempDir,
}

impl Office {
    fn new() -> Self {
        let node = Daemon::start("n1", &[]);
        node.ask(&["cordon", "n1"]).expect(0, &[]);
        let top = tempfile::tempdir().expect("a folder");
        Self { node, top }
    }

    /// With the project `staging`, deployed from the folder `one`.
    fn with_staging() -> Self {
        let office = Self::new();
        office.check_out("one");
        office.run("one", FIRST).expect(0, &[]);
        office
    }

    fn path(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("it is made");
        fs::write(path, text).expect("it is written");
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).expect("it is there");
    }

    fn check_out(&self, folder: &str) {
        self.write(&format!("{folder}/compose.yaml"), BASE);
        self.write(&format!("{folder}/staging.yaml"), OVERRIDE);
        self.write(&format!("{folder}/staging.env"), "COLOUR=blue\nUNUSED=1\n");
    }

    fn git(&self, folder: &str, words: &str) {
        let mut git = program("git");
        git.args(["-c", "user.name=Ann", "-c", "user.email=ann@shop.test"])
            .args(words.split(' '))
            .current_dir(self.path(folder));
        said(git).expect(0, &[]);
    }

    fn commit(&self, repository: &str) {
        self.git(repository, "init");
        self.git(repository, "add --all");
        self.git(repository, &format!("commit -m {repository}"));
    }

    /// Runs a line in a folder. Words such as `TAG=2` are variables of the shell.
    fn run(&self, folder: &str, line: &str) -> Said {
        let mut command = base(&["-H", &self.node.host()]);
        for word in line.split(' ') {
            match word.split_once('=') {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command.current_dir(self.path(folder));
        said(command)
    }

    /// The values of a deployed service's variables, in the order of their names.
    fn values(&self, service: &str) -> String {
        let said = self.node.ask(&["--json", "inspect", service]);
        let shown: Value = serde_json::from_str(&said.text).expect("JSON");
        let variables = shown[0]["spec"]["environment"].clone();
        let variables: BTreeMap<String, String> =
            serde_json::from_value(variables).expect("variables");
        variables.into_values().collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn the_name_of_a_project_brings_its_files_in_any_checkout() {
    let office = Office::with_staging();
    office.check_out("two");
    office.write("two/staging.env", "COLOUR=green\nTAG=2\n");
    office.write("two/.env", "COLOUR=mine\n");
    office.write("two/compose.override.yaml", "services: {web: {scale: x}}");
    let line =
        "project staging uses compose.yaml, staging.yaml; env file staging.env; profile mail\n";
    office
        .run("two", "plan -p staging")
        .expect(0, &[line, "green"]);
    office
        .run("two", "compose -p staging config")
        .expect(0, &[line, "\"SITE\": \"staging\""]);
    office.run("two", "deploy -d -p staging").expect(0, &[line]);
    assert_eq!(office.values("staging/web"), "green staging 2");
    assert_eq!(office.values("staging/mail"), "2");

    // Each kind is used again on its own, also from a folder below the project's.
    office.write("one/src/main.c", "");
    office
        .run("one/src", "TAG=3 deploy -d -p staging --profile mail")
        .expect(0, &[]);
    assert_eq!(office.values("staging/web"), "blue staging 3");

    office.run("one", "down staging --detach").expect(0, &[]);
    office.run("one", "deploy -d -p staging").expect(0, &[line]);
    assert_eq!(office.values("staging/web"), "blue staging 1");
}

#[test]
fn a_dropped_file_or_profile_needs_consent_once() {
    let office = Office::with_staging();
    office.write("one/other.env", "COLOUR=red\n");
    let less = "deploy -d -p staging -f compose.yaml --env-file other.env COMPOSE_PROFILES=";
    let names = ["staging.yaml", "env file staging.env", "profile mail"];
    office
        .run("one", less)
        .expect(6, &names)
        .expect(6, &["--accept", "dropped-file"]);
    office
        .run("one", &format!("{less} --accept dropped-file:staging.yaml"))
        .expect(6, &names[1..]);
    assert_eq!(office.values("staging/web"), "blue staging 1");

    office
        .run("one", &format!("{less} --accept dropped-file"))
        .expect(0, &[]);
    office.run("one", "TAG=2 deploy -d -p staging").expect(
        0,
        &["project staging uses compose.yaml; env file other.env\n"],
    );
    assert_eq!(office.values("staging/web"), "red base 2");
    assert_eq!(office.values("staging/mail"), "1");
}

#[test]
fn a_rollback_returns_to_the_earlier_list() {
    let office = Office::with_staging();
    let less = "deploy -d -p staging -f compose.yaml --accept dropped-file";
    office.run("one", less).expect(0, &[]);
    office
        .run("one", "project rollback staging --detach")
        .expect(0, &[]);
    office
        .run("one", "TAG=2 deploy -d -p staging")
        .expect(0, &[]);
    assert_eq!(office.values("staging/web"), "blue staging 2");
}

#[test]
fn a_missing_env_file_needs_no_consent_if_its_variables_are_set() {
    let office = Office::with_staging();
    office.check_out("ci");
    office.remove("ci/staging.env");
    office.write("ci/.env", "COLOUR=mine\n");
    office
        .run("ci", "deploy -d -p staging")
        .expect(6, &["staging.env", "nothing else sets COLOUR"]);
    office
        .run("ci", "COLOUR=green deploy -d -p staging")
        .expect(0, &["without staging.env (missing here)"]);
    assert_eq!(office.values("staging/web"), "green staging 1");
    // The file is still the project's.
    office
        .run("ci", "deploy -d -p staging")
        .expect(6, &["COLOUR"]);
    office.run("one", "deploy -d -p staging").expect(0, &[]);
    assert_eq!(office.values("staging/web"), "blue staging 1");

    office.remove("ci/staging.yaml");
    office
        .run("ci", "COLOUR=blue deploy -d -p staging")
        .expect(6, &["deployed with staging.yaml"]);
}

#[test]
fn files_outside_the_checkout_are_not_read_unasked() {
    let office = Office::new();
    office.check_out("code/shop");
    office.write("keys/shop.env", "COLOUR=blue\n");
    let outside = office.path("keys/shop.env");
    let named = format!("deploy -d --env-file {}", outside.display());
    office.run("code/shop", &named).expect(0, &[]);
    office
        .run("code/shop", "deploy -d")
        .expect(6, &["outside this checkout", &named["deploy -d ".len()..]]);
    office.check_out("builds/7/shop");
    office.run("builds/7/shop", &named).expect(0, &[]);
    assert_eq!(office.values("shop/web"), "blue base 1");
}

#[test]
fn compose_gives_the_result_of_docker_compose_or_fails() {
    let office = Office::new();
    office.check_out("shop");
    let files = "-f compose.yaml -f staging.yaml";
    office
        .run("shop", &format!("deploy -d {files} --profile mail"))
        .expect(0, &[]);
    office
        .run("shop", "compose up -d")
        .expect(6, &["deployed with staging.yaml"]);
    office.node.ask(&["uncordon", "n1"]).expect(0, &[]);
    office
        .run("shop", &format!("TAG=2 compose {files} up -d"))
        .expect(0, &[]);
    assert_eq!(office.values("shop/web"), "none staging 2");
    assert_eq!(office.values("shop/mail"), "1");
    // The folder names the project, and the profile is still on record.
    office.run("shop", "TAG=3 deploy -d").expect(0, &[]);
    assert_eq!(office.values("shop/web"), "none staging 3");
    assert_eq!(office.values("shop/mail"), "3");
}

#[test]
fn files_with_the_usual_names_are_found_anew() {
    let office = Office::new();
    office.write("shop/docker-compose.yml", BASE);
    office.run("shop", "deploy -d").expect(0, &[]);
    office.remove("shop/docker-compose.yml");
    office.write("shop/compose.yaml", BASE);
    office.run("shop", "deploy -d").expect(0, &[]);
    office.commit("shop");

    // An override that only a developer's clone has does not reach the project unasked.
    office.git(".", "clone shop laptop/shop");
    office.write("laptop/shop/compose.override.yaml", OVERRIDE);
    office
        .run("laptop/shop", "deploy -d")
        .expect(6, &["`-f compose.yaml` leaves it out"]);

    office.write("shop/compose.override.yaml", OVERRIDE);
    office.write("shop/.env", "COLOUR=blue\n");
    office
        .run("shop", "deploy -d")
        .expect(0, &["uses compose.yaml, compose.override.yaml"]);
    assert_eq!(office.values("shop/web"), "blue staging 1");
    office.remove("shop/compose.override.yaml");
    office.remove("shop/.env");
    office.run("shop", "deploy -d").expect(
        6,
        &["with compose.override.yaml", "nothing else sets COLOUR"],
    );
}

#[test]
fn another_file_replaces_the_only_one_if_the_command_names_it() {
    let office = Office::new();
    office.write("shop/live.yaml", &BASE.replace("base", "live"));
    office.write("shop/compose.yaml", BASE);
    office.write(
        "shop/tools.yaml",
        &BASE.replace("web", "tool").replace("mail", "post"),
    );
    office.run("shop", "deploy -d live.yaml").expect(0, &[]);
    office
        .run("shop", "deploy -d")
        .expect(6, &["`-f live.yaml`"]);
    office.run("shop", "deploy -d compose.yaml").expect(0, &[]);
    assert_eq!(office.values("shop/web"), "none base 1");
    office.run("shop", "deploy -d live.yaml").expect(0, &[]);
    office.run("shop", "deploy -d tools.yaml").expect(0, &[]);
    office.run("shop", "TAG=2 deploy -d -p shop").expect(0, &[]);
    assert_eq!(office.values("shop/web"), "none live 2");

    fs::rename(office.path("shop/live.yaml"), office.path("shop/prod.yaml")).expect("it moves");
    office
        .run("shop", "deploy -d -p shop")
        .expect(6, &["live.yaml"]);
    office.run("shop", "deploy -d prod.yaml").expect(0, &[]);
}

#[test]
fn the_list_outlasts_files_that_are_too_large_to_store() {
    let office = Office::new();
    office.check_out("one");
    for (name, text) in [("compose.yaml", BASE), ("staging.yaml", OVERRIDE)] {
        let noise = (0..12_000).map(|line| {
            let hash = dunlin_state::model::ContentId::of(format!("{name} {line}").as_bytes());
            format!("# {hash}\n")
        });
        office.write(&format!("one/{name}"), &(noise.collect::<String>() + text));
    }
    office.run("one", FIRST).expect(0, &[]);
    office
        .run("one", "project export staging exported")
        .expect(6, &["too large"]);
    office
        .run("one", "TAG=2 deploy -d -p staging")
        .expect(0, &[]);
    assert_eq!(office.values("staging/web"), "blue staging 2");
}

#[test]
fn a_clone_is_a_checkout_and_another_repository_is_none() {
    let office = Office::new();
    for repository in ["shop", "blog"] {
        office.write(&format!("{repository}/docker/compose.yaml"), BASE);
        office.write(&format!("{repository}/admin/docker/compose.yaml"), BASE);
        office.commit(repository);
    }
    office.run("shop/docker", "deploy -d").expect(0, &[]);
    // Not even the same Compose file makes these the project's.
    for folder in ["blog/docker", "shop/admin/docker"] {
        office
            .run(folder, "deploy -d")
            .expect(6, &["shop/docker", "not one of its checkouts"]);
    }
    office.git(".", "clone shop build-7");
    office.write("build-7/docker/compose.yaml", &BASE.replace("base", "new"));
    office.run("build-7/docker", "deploy -d").expect(0, &[]);
    assert_eq!(office.values("docker/web"), "none new 1");
    // From the top of the repository, the name finds the folder.
    office
        .run("shop", "deploy -d -p docker")
        .expect(0, &["uses docker/compose.yaml\n"]);
    assert_eq!(office.values("docker/web"), "none base 1");
}

#[test]
fn a_renamed_clone_does_not_start_with_empty_data() {
    let office = Office::new();
    let file = |seconds: u32| {
        format!(
            "services: {{db: {{command: [sleep, '{seconds}'], volumes: ['data:/data'], x-dunlin: {{runtime: process}}}}}}\n\
             volumes: {{data: {{}}}}\n"
        )
    };
    for repository in ["shop", "shop-2"] {
        office.write(&format!("{repository}/compose.yaml"), &file(1000));
        office.commit(repository);
        // Another repository is another project, however alike.
        office.run(repository, "deploy -d").expect(0, &[]);
    }
    office.git(".", "clone shop store");
    office.write("store/compose.yaml", &file(2000));
    office
        .run("store", "deploy -d")
        .expect(6, &["`-p shop` updates it with its data", "`-p store`"]);
    office.run("store", "deploy -d -p store").expect(0, &[]);
}
