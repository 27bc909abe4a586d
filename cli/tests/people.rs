//! Users, tokens and sessions, over every way to a daemon.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::daemon::{
    Daemon, Said, address, base, can_set_apart, program, refused, said, set_apart, until, up,
};

const SHOP: &str = "
name: shop
services:
  db:
    image: x
    command: --max-connections=200
    environment: {PASSWORD: marker-1}
    post_start: [{command: [x], environment: {KEY: marker-2}}]
    deploy: {replicas: 0}
";

/// A daemon with the API on port 7443 and the HTTP proxy on 8443.
fn node(name: &str, joins: Option<(&Daemon, &str)>) -> Daemon {
    let (home, at) = (tempfile::tempdir().expect("a directory"), address());
    let mut flags = format!("--api-listen {at}:7443 --http off --https {at}:8443");
    if let Some((first, role)) = joins {
        flags = format!("{flags} --join {}", first.ticket_for(role));
    }
    let daemon = Daemon::start_in(home.path().join("d"), Some(home), name, &at, &words(&flags));
    if let Some((first, _)) = joins {
        until("the join", || first.sees(2) && daemon.sees(2));
    }
    daemon
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn admin(node: &Daemon, line: &str) -> String {
    node.ask(&words(line)).expect(0, &[]).text.trim().to_owned()
}

fn tcp(node: &Daemon) -> String {
    format!("tcp://{}:7443", node.address)
}

/// The head and the body of the published panel's answer.
fn web(node: &Daemon, path: &str, more: &[&str]) -> String {
    let mut curl = program("curl");
    curl.args([
        "-ski",
        "--http1.1",
        "--path-as-is",
        "--noproxy",
        "*",
        "--resolve",
    ]);
    curl.args([
        format!("panel.test:8443:{}", node.address),
        format!("https://panel.test:8443{path}"),
    ])
    .args(more);
    said(curl).text
}

fn is_ok(answer: &str) -> bool {
    answer.starts_with("HTTP/1.1 200")
}

fn publish(nodes: &[&Daemon]) {
    admin(nodes[0], "panel publish panel.test");
    until("the panel", || {
        nodes.iter().all(|node| is_ok(&web(node, "/login", &[])))
    });
}

/// A computer with a Compose file, and its own contexts and variables.
struct Computer {
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl Computer {
    fn new(variables: Vec<(&'static str, String)>) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        fs::write(home.path().join("compose.yaml"), SHOP).expect("a file");
        Self { home, variables }
    }

    fn logged_in(node: &Daemon, ticket: &str) -> Self {
        let computer = Self::new(vec![("DUNLIN_CONTEXT", "prod".to_owned())]);
        computer.adds(&tcp(node), ticket).expect(0, &[]);
        computer
    }

    fn adds(&self, host: &str, ticket: &str) -> Said {
        self.says(&format!("context add prod --host {host} --ticket {ticket}"))
    }

    fn command(&self, line: &str) -> Command {
        let (mut command, home) = (base(&words(line)), self.home.path());
        if home.join("hosts").exists() {
            set_apart(&mut command, &home.join("hosts"), Path::new("/etc/hosts"));
        }
        command
            .env("XDG_CONFIG_HOME", home)
            .envs(self.variables.clone())
            .current_dir(home);
        command
    }

    fn says(&self, line: &str) -> Said {
        said(self.command(line))
    }

    /// Checks that `end` cuts a stream that is open.
    fn loses_stream(&self, end: impl FnOnce()) {
        let log = self.home.path().join("events");
        let file = fs::File::create(&log).expect("a file");
        let mut child = self
            .command("events --follow")
            .stdout(file)
            .stderr(Stdio::null())
            .spawn()
            .expect("it runs");
        until("the first event", || {
            fs::metadata(&log).is_ok_and(|file| file.len() > 0)
        });
        end();
        until("the end of the stream", || {
            child.try_wait().expect("a child").is_some()
        });
        assert!(!child.wait().expect("a child").success());
    }
}

// docs/operate/security.md: logins that outlive a right
#[test]
fn a_user_has_one_name_and_role_on_all_devices_until_the_removal() {
    let a = node("a", None);
    let b = node("b", Some((&a, "node")));
    let ticket = admin(&a, "user add ann --role operator:shop --uses 2");
    let (laptop, desktop) = (
        Computer::logged_in(&a, &ticket),
        Computer::logged_in(&b, &ticket),
    );
    let host = up(&laptop.home.path().join("d"), "c", &address());
    refused(&host, &["--join", &ticket]).expect(2, &["admits no host"]);
    let third = Computer::new(Vec::new());
    third
        .adds(&tcp(&a), &ticket)
        .expect(7, &["used as often as it was made for (2)"]);
    laptop.says("deploy -d").expect(0, &[]);
    for line in ["history shop/db", "audit", "events"] {
        a.ask(&words(line)).expect(0, &["ann (operator:shop)"]);
    }
    a.ask(&["events"])
        .expect(0, &["added the user ann", "ann added a context"]);
    assert_eq!(admin(&a, "user logins ann").matches("context").count(), 2);

    admin(&a, "user add ben --role admin");
    for line in [
        "user ls",
        "user ticket ben",
        "user logout ben",
        "user rm ben",
        "user update ann --role admin",
        "token create x --role viewer",
    ] {
        laptop.says(line).expect(7, &["'operator:shop'"]);
    }
    let spare = laptop.says("user ticket ann").expect(0, &[]).text;

    laptop
        .says("inspect shop/db --json")
        .expect(0, &["marker-1", "marker-2"]);
    admin(&a, "user update ann --role viewer");
    laptop.says("stop shop/db").expect(7, &["'viewer'"]);
    until("the role on b", || {
        desktop.says("-n other ls").code == Some(0)
    });

    desktop.loses_stream(|| drop(admin(&a, "user rm ann")));
    admin(&a, "user add ann --role viewer");
    for computer in [&laptop, &desktop] {
        computer.says("ls").expect(7, &["was removed"]);
    }
    third
        .adds(&tcp(&a), spare.trim())
        .expect(7, &["was removed"]);

    b.ask(&words("user add eve --role admin"))
        .expect(7, &["may not change users"]);
    for (line, code) in [
        ("user add ann --role admin", 6),
        ("user add A/b --role viewer", 6),
        ("user add x --role node", 6),
        ("user add x --role viewer --ttl 31d", 2),
        ("user rm x", 5),
        ("token rm ann", 5),
        ("token create x --role viewer --ttl 0", 6),
    ] {
        a.ask(&words(line)).expect(code, &[]);
    }
}

#[test]
fn a_user_with_a_role_of_the_cluster_adds_a_context() {
    let a = node("a", None);
    admin(&a, "role set oncall logs,scale");
    let laptop = Computer::logged_in(&a, &admin(&a, "user add bob --role oncall:shop"));
    laptop.says("context ls").expect(0, &["oncall:shop"]);
    laptop.says("-n shop ls").expect(0, &[]);
    laptop.says("deploy -d").expect(7, &[]);
}

#[test]
fn access_outlives_the_host_that_gave_it() {
    let mut a = node("a", None);
    let b = node("b", Some((&a, "admin")));
    let ann = Computer::logged_in(&a, &admin(&a, "user add ann --role admin"));
    let unnamed = Computer::logged_in(&a, &a.ticket_for("operator"));
    let token = admin(&a, "token create ci --role viewer");
    until("the records on b", || {
        admin(&b, "token ls -q") == "ci" && admin(&b, "user ls").contains("certificate")
    });
    a.end();
    ann.says("remove a").expect(0, &[]);
    ann.says("ls").expect(0, &[]);
    unnamed.says("deploy -d").expect(0, &[]);
    Computer::new(vec![("DUNLIN_HOST", tcp(&b)), ("DUNLIN_TOKEN", token)])
        .says("ls")
        .expect(0, &["db"]);

    let names = admin(&b, "user ls -q");
    let name = names
        .lines()
        .find(|name| *name != "ann")
        .expect("a certificate");
    b.ask(&["history", "shop/db"]).expect(0, &[name]);
    admin(&b, &format!("remove --force {name}"));
    unnamed.says("ls").expect(7, &["was removed"]);
}

// docs/operate/security.md: stolen cookies
#[test]
fn a_session_opens_only_the_panel_and_ends_on_all_nodes() {
    let a = node("a", None);
    let b = node("b", Some((&a, "node")));
    publish(&[&a, &b]);
    let enter = |ticket: &str| web(&b, "/login", &["-d", &format!("ticket={ticket}")]);
    let cookie = |ticket: &str| {
        let answer = enter(ticket);
        let found = answer
            .split([' ', ';'])
            .find(|word| word.starts_with("__Host-"));
        found.unwrap_or_else(|| panic!("{answer}")).to_owned()
    };
    let opens = |cookie: &str| [&a, &b].map(|node| is_ok(&web(node, "/nodes", &["-b", cookie])));
    let (ticket, unnamed) = (
        admin(&a, "user add ann --role admin"),
        a.ticket_for("viewer"),
    );
    let (phone, laptop, guest) = (cookie(&ticket), cookie(&ticket), cookie(&unnamed));
    assert!(enter(&unnamed).contains("used as often as it was made for (1)"));
    assert!(enter(&a.ticket_for("node")).contains("for a host"));
    assert!(enter(&"x".repeat(5_000)).contains("4 KiB"));
    assert!(web(&a, "/", &["-b", &phone]).contains("ann (admin)"));
    assert!(!is_ok(&web(&a, "/v1/nodes", &["-b", &phone])));

    web(
        &b,
        "/logout",
        &["-b", &laptop, "-d", "", "-H", "Sec-Fetch-Site: same-site"],
    );
    web(&b, "/logout", &["-b", &phone, "-d", ""]);
    assert_eq!((opens(&phone), opens(&laptop)), ([false; 2], [true; 2]));
    admin(&a, "user logout ann");
    until("the end of the session", || opens(&laptop) == [false; 2]);
    assert!(enter(&ticket).contains("was removed"));
    assert_eq!(opens(&guest), [true; 2]);

    for (path, target) in [
        ("//other.test/login", "/"),
        ("/\\other.test", "/"),
        ("/.//other.test", "/"),
        ("/services/a/b", "/services/a/b"),
    ] {
        let answer = web(&a, path, &["-H", "Sec-Fetch-Site: cross-site"]);
        assert!(
            answer.contains(&format!("url={target}\"")),
            "{path}: {answer}"
        );
    }
}

// docs/operate/security.md: passwords in variables
#[test]
fn a_viewers_token_reads_no_variable_and_is_not_stored() {
    let mut a = node("a", None);
    publish(&[&a]);
    Computer::new(vec![("DUNLIN_HOST", a.host())])
        .says("deploy -d")
        .expect(0, &[]);
    let (token, brief) = (
        admin(&a, "token create ci --role viewer"),
        admin(&a, "token create brief --role viewer --ttl 1s"),
    );
    assert_eq!(admin(&a, "token ls").matches("never").count(), 2);
    let get = |path: &str, token: &str| web(&a, path, &["--oauth2-bearer", token]);
    let paths = dunlin_api::op::ALL
        .iter()
        .filter(|route| route.method == "GET" && route.tag == "services");
    for route in paths {
        let answer = get(&route.path.replace("{namespace}/{name}", "shop/db"), &token);
        assert!(
            answer.starts_with("HTTP") && !answer.contains("marker-"),
            "{answer}"
        );
    }
    assert!(get("/v1/services/shop/db", &token).contains(r#""PASSWORD":"(hidden)""#));
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("settings.php");
    fs::write(&file, "password").expect("it is written");
    for (name, label, is_shown) in [
        ("mounted", "dunlin.file-of", false),
        ("plain", "other", true),
    ] {
        let file = file.display();
        admin(
            &a,
            &format!("config create --label {label}=db shop/{name} {file}"),
        );
        let answer = get(&format!("/v1/configs/shop/{name}"), &token);
        assert_eq!(answer.contains("cGFzc3dvcmQ="), is_shown, "{answer}");
        assert!(admin(&a, &format!("config inspect shop/{name}")).contains("cGFzc3dvcmQ="));
    }
    assert!(get("/v1/nodes", &token[..60]).starts_with("HTTP/1.1 403"));
    until("the expiry", || {
        get("/v1/nodes", &brief).contains("has expired")
    });
    admin(&a, "token create brief --role viewer");

    a.upgrade(&["--http", "off", "--https", "off"]);
    until("the last use", || {
        admin(&a, "token ls").matches(" ago").count() == 1
    });
    let mut grep = program("grep");
    grep.args(["-rlF", &token[40..]])
        .arg(a.directory.join(".."));
    said(grep).expect(1, &[]);
}

#[test]
fn the_panels_name_serves_pipelines_and_contexts() {
    const SITE: &str = "https://panel.test:8443";
    if !can_set_apart() {
        return println!("skipped: needs mount namespaces");
    }
    let a = node("a", None);
    publish(&[&a]);
    let token = admin(&a, "token create ci --role operator:shop");
    let mut runner = Computer::new(vec![
        ("DUNLIN_HOST", SITE.to_owned()),
        ("DUNLIN_TOKEN", token),
    ]);
    let home = runner.home.path();
    fs::write(home.join("hosts"), format!("{} panel.test\n", a.address)).expect("a file");
    fs::write(home.join("ca.pem"), admin(&a, "routes --authority")).expect("a file");
    runner
        .says("ls")
        .expect(7, &["not trusted", "SSL_CERT_FILE"]);
    runner
        .variables
        .push(("SSL_CERT_FILE", "ca.pem".to_owned()));
    runner.says("deploy").expect(0, &[]);
    runner.says("deploy -p other").expect(7, &[]);
    runner
        .says("history db")
        .expect(0, &["token ci (operator:shop)"]);
    runner.loses_stream(|| drop(admin(&a, "token rm ci")));
    runner.says("ls").expect(7, &["was removed"]);

    runner
        .adds(SITE, &admin(&a, "user add ann --role operator"))
        .expect(0, &[]);
    a.deploy(
        "services: {w: {command: [sleep, '99'], x-dunlin: {runtime: process}}}",
        &[],
    )
    .expect(0, &[]);
    runner
        .says("--context prod exec w true")
        .expect(7, &["access to hosts"]);
    admin(&a, "namespace set default --host-access");
    runner
        .says("--context prod exec w echo hello")
        .expect(0, &["hello"]);
    let elsewhere = format!("--context prod -H https://{}:8443 ls", a.address);
    runner.says(&elsewhere).expect(7, &["no key"]);
}

#[test]
fn ssh_carries_a_deploy_with_few_logins() {
    let a = node("a", None);
    let mut computer = Computer::new(Vec::new());
    let home = computer.home.path().to_owned();
    let script = "#!/bin/sh\nwhile [ $1 != dunlin ]; do echo $1 >>asked; shift; done; shift\necho Welcome\nexec \"$PROGRAM\" \"$@\"\n";
    fs::write(home.join("ssh"), script).expect("a file");
    fs::set_permissions(home.join("ssh"), fs::Permissions::from_mode(0o755)).expect("a file");
    computer.variables = vec![
        ("PATH", home.display().to_string()),
        ("PROGRAM", env!("CARGO_BIN_EXE_dunlin").to_owned()),
    ];
    let host = a.host().replace("unix://", "ssh://ann@a:2222");
    computer
        .says(&format!("context add prod --host {host}"))
        .expect(0, &[]);
    computer.says("--context prod deploy").expect(0, &[]);
    a.ask(&["ls"]).expect(0, &["db"]);
    let asked = fs::read_to_string(home.join("asked")).expect("a file");
    assert!(
        (2..6).contains(&asked.matches("ssh://ann@a:2222\n").count()),
        "{asked}"
    );
    computer
        .says(&format!("-H {host}.absent ls"))
        .expect(3, &["did not reach a daemon"]);
}

#[test]
fn tickets_end_with_the_rights_of_the_admin_who_made_them() {
    let a = node("a", None);
    admin(&a, "user add eve --role operator");
    for (name, end) in [
        ("ann", "user rm ann"),
        ("ben", "user logout ben"),
        ("cy", "user update cy --role viewer"),
    ] {
        let laptop = Computer::logged_in(&a, &admin(&a, &format!("user add {name} --role admin")));
        let tickets = ["--json ticket --role admin", "--json user ticket eve"].map(|line| {
            let text = laptop.says(line).expect(0, &[]).text;
            let mut answers =
                serde_json::Deserializer::from_str(&text).into_iter::<dunlin_api::Ticket>();
            answers.next().expect("an answer").expect("a ticket").ticket
        });
        admin(&a, end);
        for ticket in tickets {
            Computer::new(Vec::new())
                .adds(&tcp(&a), &ticket)
                .expect(7, &["ticket"]);
        }
    }
}

#[test]
fn a_backup_target_that_a_removed_admin_has_added_is_an_open_risk() {
    let (a, place) = (node("a", None), tempfile::tempdir().expect("a directory"));
    let laptop = Computer::logged_in(&a, &admin(&a, "user add ann --role admin"));
    let add = |name: &str| format!("backup target add {name} {}/{name}", place.path().display());
    laptop.says(&add("hers")).expect(0, &[]);
    admin(&a, &add("ours"));
    admin(&a, "user rm ann");
    let status = admin(&a, "status");
    assert!(
        status.contains("user ann can read and delete all backups in hers"),
        "{status}"
    );
    assert!(!status.contains("backups in ours"), "{status}");
}

fn with_token(node: &Daemon, token: &str) -> Computer {
    Computer::new(vec![
        ("DUNLIN_HOST", tcp(node)),
        ("DUNLIN_TOKEN", token.to_owned()),
    ])
}

fn new_token(computer: &Computer, name: &str) -> String {
    let text = computer
        .says(&format!("--json token create {name} --role admin"))
        .expect(0, &[])
        .text;
    let mut answers = serde_json::Deserializer::from_str(&text).into_iter::<dunlin_api::NewToken>();
    answers.next().expect("an answer").expect("a token").token
}

#[test]
fn the_risk_of_a_removed_admin_follows_the_tokens_that_her_tokens_make() {
    let a = node("a", None);
    let laptop = Computer::logged_in(&a, &admin(&a, "user add ann --role admin"));
    let second = new_token(&with_token(&a, &new_token(&laptop, "first")), "second");
    laptop.says("token rm first").expect(0, &[]);
    admin(&a, "user rm ann");
    a.ask(&["status"])
        .expect(0, &["user ann has created the token second"]);

    new_token(&with_token(&a, &second), "third");
    admin(&a, "token rm second");
    a.ask(&["status"])
        .expect(0, &["user ann has created the token third"]);
    admin(&a, "token rm third");
    assert!(!admin(&a, "status").contains("user ann"));
}

#[test]
fn a_token_that_was_made_on_a_removed_host_is_an_open_risk() {
    let a = node("a", None);
    let b = node("b", Some((&a, "admin")));
    admin(&a, "token create ours --role admin");
    admin(&b, "token create theirs --role admin");
    until("the token has spread", || {
        admin(&a, "token ls").contains("theirs")
    });
    admin(&a, "node rm b --force");
    let status = a.ask(&["status"]).text;
    assert!(
        status.contains("`dunlin token rm theirs`") && !status.contains("token ours"),
        "{status}"
    );
}

#[test]
fn a_confined_token_does_not_choose_the_files_that_an_admin_sends() {
    let a = node("a", None);
    let computer = |line: &str| {
        let variables = vec![("DUNLIN_HOST", tcp(&a)), ("DUNLIN_TOKEN", admin(&a, line))];
        let computer = Computer::new(variables);
        for name in ["shop.env", "bank.env"] {
            fs::write(computer.home.path().join(name), "A=1\n").expect("a file");
        }
        computer
    };
    let ann = computer("token create ann --role admin");
    let ci = computer("token create ci --role operator:shop");
    ann.says("deploy -d --env-file shop.env").expect(0, &[]);
    // A deploy of the same list changes nothing about it.
    for user in [&ci, &ann] {
        user.says("deploy -d").expect(0, &["env file shop.env"]);
    }

    let both = "--env-file shop.env --env-file bank.env";
    ci.says(&format!("deploy -d {both}")).expect(0, &[]);
    ci.says("deploy -d").expect(0, &["bank.env"]);
    for line in ["deploy -d", "plan", "compose -p shop run db true"] {
        ann.says(line)
            .expect(6, &["token ci (operator:shop) has chosen", both]);
    }
    ann.says(&format!("deploy -d {both}")).expect(0, &[]);
    ann.says("deploy -d").expect(0, &["bank.env"]);
}
