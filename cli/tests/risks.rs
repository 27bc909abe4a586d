//! A deploy with several risks is refused once, with all of them, and passes with the flag that the refusal prints.

use std::fs;

use crate::daemon::{Daemon, Said, base, said};

const FILE: &str = "name: shop
services:
  db:
    command: [sleep, '1000']
    environment: {DB_PASSWORD: '${DB_PASSWORD}', KEY: '${KEY}', MOOD: '${MOOD:-}'}
    volumes: ['data:/data']
    secrets: [root_password]
    ports: [PORTS]
    x-dunlin: {runtime: process}
volumes: {data: {}}
secrets: {root_password: {external: true}}
";

const VARIABLES: [(&str, &str); 3] = [("DB_PASSWORD", "hunter2"), ("KEY", "k"), ("MOOD", "m")];

struct Shop {
    node: Daemon,
    folder: tempfile::TempDir,
}

impl Shop {
    fn new() -> Self {
        let shop = Self {
            node: Daemon::start("n1", &[]),
            folder: tempfile::tempdir().expect("a folder"),
        };
        shop.put_secret("create", "first").expect(0, &[]);
        shop
    }

    fn put_secret(&self, verb: &str, value: &str) -> Said {
        let path = self.folder.path().join("secret");
        fs::write(&path, value).expect("it is written");
        let path = path.display().to_string();
        self.node
            .ask(&["-n", "shop", "secret", verb, "root_password", &path])
    }

    fn run(&self, words: &str, ports: &str, variables: &[(&str, &str)]) -> Said {
        let file = self.folder.path().join("compose.yaml");
        fs::write(file, FILE.replace("PORTS", ports)).expect("it is written");
        let mut command = base(&["-H", &self.node.host()]);
        command
            .args(words.split(' '))
            .current_dir(self.folder.path())
            .envs(variables.iter().copied());
        let answer = said(command);
        // A plan's lines of changed variables have their values.
        let lines = answer.text.lines();
        let mut others = lines.filter(|line| !line.contains(" environment.DB_PASSWORD: "));
        let has_value = others.any(|line| line.contains("hunter"));
        assert!(!has_value, "{}", answer.text);
        answer
    }
}

#[test]
fn a_first_deploy_asks_only_for_an_empty_password() {
    let shop = Shop::new();
    let refused = shop.run("deploy", "", &[]);
    let refused = refused.expect(6, &["DB_PASSWORD of shop/db gets an empty password"]);
    assert!(!refused.text.contains("KEY of"), "{}", refused.text);
    shop.run("deploy --accept empty-variable:DB_PASSWORD", "", &[])
        .expect(0, &["KEY is not set"]);
    shop.run("deploy", "", &[]).expect(0, &[]);
}

#[test]
fn one_refusal_has_all_risks_and_their_flag() {
    let shop = Shop::new();
    let own = crate::daemon::address();
    let local = format!("'{own}:28431:80', '{own}:28432:81'");
    // The volume gets its data here: a replica with ports is never ready, since `sleep` does not listen.
    shop.run("deploy", "", &VARIABLES).expect(0, &[]);
    shop.run("deploy -d", &local, &VARIABLES).expect(0, &[]);

    let public = "'28431:80'";
    let other = [("DB_PASSWORD", "hunter3")];
    let risks = [
        "no longer only on 127.",
        "no longer answers at port 28432",
        "KEY of shop/db loses its value",
        "DB_PASSWORD changes, but the data of shop/db",
    ];
    shop.run("plan", public, &other).expect(0, &risks);
    let refused = shop.run("deploy", public, &other).expect(6, &risks);
    assert!(!refused.text.contains("MOOD of"), "{}", refused.text);
    let flag = refused
        .text
        .split('`')
        .find(|part| part.starts_with("--accept"));
    let flag = flag.expect("the flag");
    shop.run(
        "deploy --accept open-route,closed-route,password",
        public,
        &other,
    )
    .expect(6, &["KEY of shop/db"]);
    // None of the refusals has changed anything.
    shop.run("deploy -d", &local, &VARIABLES).expect(0, &[]);

    shop.run(&format!("deploy -d {flag}"), public, &other)
        .expect(0, &risks);
    shop.run("deploy -d", public, &other).expect(0, &[]);
}

#[test]
fn a_command_that_names_its_change_is_its_own_consent() {
    let shop = Shop::new();
    shop.run("deploy", "", &VARIABLES).expect(0, &[]);
    shop.put_secret("update", "second")
        .expect(0, &["may still have the old password"]);
}
