//! Deploys from a repository that `git daemon` serves. `tests/labs/git/` has builds, credentials and lost nodes.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::process::{Child, Stdio};

use tempfile::TempDir;

use crate::daemon::{Daemon, Said, address, base, program, said, until};

const IMAGE: &str =
    "image: 'a@sha256:0000000000000000000000000000000000000000000000000000000000000000'";

struct Server {
    home: TempDir,
    url: String,
    child: Child,
}

impl Server {
    fn start() -> Option<Self> {
        let Ok(folder) = program("git").arg("--exec-path").output() else {
            println!("skipped: needs git");
            return None;
        };
        let (home, at) = (tempfile::tempdir().expect("a directory"), address());
        fs::create_dir(home.path().join("shop")).expect("a directory");
        // `git daemon` would leave this program running when it is killed.
        let mut daemon = program(format!(
            "{}/git-daemon",
            String::from_utf8_lossy(&folder.stdout).trim()
        ));
        daemon.args([
            "--export-all",
            "--reuseaddr",
            &format!("--listen={at}"),
            &format!("--base-path={}", home.path().display()),
        ]);
        let server = Self {
            home,
            url: format!("git://{at}/shop"),
            child: daemon.stderr(Stdio::null()).spawn().expect("it starts"),
        };
        server.git("init -q");
        until("the git server", || {
            TcpStream::connect((&*at, 9418)).is_ok()
        });
        Some(server)
    }

    fn git(&self, line: &str) -> String {
        let mut git = program("git");
        git.current_dir(self.home.path().join("shop"))
            .args(["-c", "user.name=test", "-c", "user.email=test@example.org"])
            .args(line.split(' '));
        said(git).expect(0, &[]).text.trim().to_owned()
    }

    /// Commits a service with these keys, and returns the commit.
    fn push(&self, keys: &str) -> String {
        let text = format!("services: {{web: {{deploy: {{replicas: 0}}, {keys}}}}}\n");
        self.commit("compose.yaml", &text)
    }

    fn commit(&self, name: &str, text: &str) -> String {
        let path = self.home.path().join("shop").join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, text).expect("a file");
        self.git("add -A");
        self.git("commit -qm change");
        self.git("rev-parse --short=10 HEAD")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn ask(node: &Daemon, line: &str) -> Said {
    node.ask(&Vec::from_iter(line.split(' ')))
}

fn version(number: u32) -> String {
    format!("{IMAGE}, env_file: .env, environment: [VERSION=version-{number}]")
}

#[test]
fn commits_are_deployed_in_their_order_and_questions_wait() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    let first = server.push(&version(1));
    ask(&node, "git add shop /srv/shop").expect(6, &["address is https://"]);
    ask(
        &node,
        &format!("git add shop {} --every 1s -b none -e KEY=a$b", server.url),
    )
    .expect(6, &["no branch 'none'"]);
    ask(&node, "git update shop --branch=").expect(0, &[&first]);
    ask(&node, "inspect shop/web").expect(0, &["a$b", "version-1"]);
    let second = server.push(&version(2));
    until("the poll", || {
        ask(&node, "history shop/web")
            .text
            .contains(&format!("commit {second}"))
    });

    server.push("imag: a");
    ask(&node, "git sync shop").expect(6, &["imag", "error in line 1"]);
    assert!(
        ask(&node, "status")
            .text
            .contains("of shop was not deployed")
    );
    server.git(&format!("reset -q --hard {first}"));
    ask(&node, "git sync shop").expect(6, &["older than the deployed commit", &second]);
    ask(&node, "inspect shop/web").expect(0, &["version-2"]);
    ask(&node, "git approve shop").expect(0, &[]);
    ask(&node, "inspect shop/web").expect(0, &["version-1"]);
    ask(&node, "status").expect(0, &[]);
    let rows = ask(&node, "git show shop").expect(0, &["approved"]).text;
    assert!(!rows.contains("needs approval"), "{rows}");

    ask(&node, "down shop").expect(0, &[]);
    server.push(&version(3));
    ask(&node, "git sync shop").expect(6, &["the project was removed"]);
    ask(&node, "git rm shop").expect(0, &[]);
    until("the copy is gone", || {
        fs::read_dir(node.directory.join("git"))
            .expect("a folder")
            .count()
            == 0
    });
}

// docs/operate/security.md: hostile commits
#[test]
fn a_commit_reaches_no_file_of_the_host() {
    let Some(server) = Server::start() else {
        return;
    };
    let (node, home) = (Daemon::start("n1", &[]), server.home.path());
    fs::write(home.join("outside"), "A=of-the-host").expect("a file");
    symlink(home, home.join("shop/link")).expect("a link");
    ask(&node, &format!("git add shop {}", server.url)).expect(6, &["no commit"]);
    for (keys, expected) in [
        ("env_file: link/outside", "the repository has no such file"),
        ("env_file: @/outside", "the repository has no such file"),
        (
            "extends: {file: ../../../../../../../..@/outside, service: a}",
            "the repository has no such file",
        ),
        ("build: link", "not in the repository"),
        ("build: {dockerfile: link/outside}", "not in the repository"),
        (
            "build: {dockerfile_inline: FROM a, additional_contexts: {a: @}}",
            "not in the repository",
        ),
        (
            "build: {dockerfile_inline: FROM a, network: host}",
            "has 'network'",
        ),
        ("privileged: true", "needs approval"),
        ("volumes: ['@:/host']", "needs approval"),
    ] {
        server.push(&format!(
            "{IMAGE}, {}",
            keys.replace('@', &home.display().to_string())
        ));
        let said = ask(&node, "git sync shop").expect(6, &[expected]);
        assert!(!said.text.contains("of-the-host"), "{}", said.text);
    }
    ask(&node, "inspect shop/web").expect(5, &[]);
    ask(&node, "git approve shop").expect(0, &[]);
    ask(&node, "inspect shop/web").expect(0, &["/host"]);
}

// docs/operate/security.md: borrowed rights
#[test]
fn a_repository_has_the_present_rights_of_its_owner() {
    let Some(server) = Server::start() else {
        return;
    };
    let listen = format!("{}:7443", address());
    let node = Daemon::start("n1", &["--api-listen", &listen]);
    let token = |line| ask(&node, line).expect(0, &[]).text.trim().to_owned();
    let (wide, narrow) = (
        token("token create wide --role operator"),
        token("token create narrow --role operator:shop"),
    );
    let remote = |token: &str, line: &str| {
        let mut command = base(&Vec::from_iter(line.split(' ')));
        command
            .env("DUNLIN_TOKEN", token)
            .env("DUNLIN_HOST", format!("tcp://{listen}"));
        said(command)
    };
    server.push(IMAGE);
    remote(&narrow, &format!("git add blog {}", server.url)).expect(7, &[]);
    remote(&wide, &format!("git add shop {}", server.url)).expect(0, &[]);
    ask(&node, "history shop/web").expect(0, &["for token wide"]);
    server.push(&format!("{IMAGE}, privileged: true"));
    remote(&narrow, "git sync shop").expect(6, &["needs approval"]);
    remote(&narrow, "git approve shop").expect(7, &["operator of all namespaces"]);
    ask(&node, "token rm wide").expect(0, &[]);
    ask(&node, "git sync shop").expect(6, &["token wide may no longer deploy"]);
    let local = server
        .url
        .replace("git://", "http://")
        .replace("/shop", ":9418/shop");
    remote(&narrow, &format!("git update shop --url {local}"))
        .expect(6, &["a node or a local address"]);
}

#[test]
fn manifests_are_deployed_from_a_folder() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    let web = |mood: &str| {
        format!(
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web}}\nspec:\n  replicas: 0\n  selector: {{matchLabels: {{a: b}}}}\n  template:\n    \
    metadata: {{labels: {{a: b}}}}\n    spec: {{containers: [{{name: web, {IMAGE}, args: [{mood}], envFrom: [{{secretRef: {{name: key}}}}]}}]}}\n"
        )
    };
    server.commit(
        "k8s/a.yaml",
        "apiVersion: v1\nkind: Secret\nmetadata: {name: key}\nstringData: {A: long-password}\n",
    );
    server.commit("k8s/web/all.yaml", &web("calm"));
    ask(&node, &format!("git add shop {}", server.url)).expect(6, &["give the path"]);
    ask(&node, "git update shop --path k8s -e A=1").expect(6, &["take no variables"]);
    ask(&node, "git update shop --unset A").expect(0, &[]);
    server.commit("k8s/web/all.yaml", &web("wild"));
    ask(&node, "git sync shop").expect(0, &[]);
    ask(&node, "inspect shop/web").expect(0, &["wild"]);
    ask(&node, "project rollback shop").expect(0, &[]);
    ask(&node, "inspect shop/web").expect(0, &["calm"]);
    ask(&node, "git ls").expect(0, &["superseded"]);
    ask(&node, "project history shop").expect(0, &["restored by"]);
    server.commit(
        "k8s/web/all.yaml",
        &web("wild").replace("{containers", "{hostNetwork: true, containers"),
    );
    ask(&node, "git sync shop").expect(6, &["needs access to its host"]);
    server.commit(
        "k8s/odd.yaml",
        "apiVersion: v1\nkind: Odd\nmetadata: {name: a}\n",
    );
    ask(&node, "git sync shop").expect(
        6,
        &[
            "k8s/odd.yaml has an error in line 2",
            "remove it from the manifests",
        ],
    );
}

#[test]
fn submodules_and_lfs_files_are_refused_where_they_are_used() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    server.commit(
        "www/logo",
        &format!(
            "version https://git-lfs.github.com/spec/v1\noid sha256:{:064}\nsize 9\n",
            0
        ),
    );
    server.git("clone -q . theme");
    server.push(IMAGE);
    ask(&node, &format!("git add shop {}", server.url))
        .expect(0, &["warning: theme is a submodule", "2 such paths"]);
    server.commit(".dockerignore", "theme/\n");
    for (keys, expected) in [
        ("volumes: ['./www:/www:ro']", "www/logo is in Git LFS"),
        (
            "volumes: ['./theme/css:/www:ro']",
            "cannot mount ./theme/css: theme is a submodule",
        ),
        (
            "env_file: [{path: theme/env, required: false}]",
            "theme/env: theme is a submodule",
        ),
        ("build: theme", "lacks files: theme is a submodule"),
        ("build: .", "lacks files: www/logo is in Git LFS"),
    ] {
        server.push(&format!("{IMAGE}, {keys}"));
        ask(&node, "git sync shop").expect(6, &[expected]);
    }
}

#[test]
fn a_commit_waits_before_it_undoes_what_people_rely_on() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    let commit = |name: &str, volume: &str| {
        server.commit("compose.yaml",
&format!("services: {{{name}: {{deploy: {{replicas: 0}}, {IMAGE}, volumes: ['{volume}:/data']}}}}\nvolumes: {{{volume}: {{}}}}\n"))
    };
    let waits = |line: &str, why: &str| {
        ask(&node, line).expect(6, &["needs approval", why]);
        ask(&node, "git approve shop").expect(0, &[]);
    };
    commit("db", "rows");
    ask(
        &node,
        &format!(
            "deploy -d {}/shop/compose.yaml",
            server.home.path().display()
        ),
    )
    .expect(0, &[]);
    commit("web", "data");
    waits(&format!("git add shop {}", server.url), "would remove db");
    ask(&node, "git log shop").expect(0, &["removed shop/db"]);
    ask(&node, "stop shop/web").expect(0, &[]);
    waits("git sync shop", "shop/web is stopped");
    commit("web", "dat");
    waits("git sync shop", "stays behind in shop_data");
}

#[test]
fn a_checkout_has_submodules_sealed_files_and_the_hash_of_a_given_tag() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    server.commit("colour", "COLOUR=from-the-submodule\n");
    server.git("clone -q . theme");
    server.commit(
        ".gitmodules",
        "[submodule \"theme\"]\npath = theme\nurl = ../shop\n",
    );
    server.commit(".gitattributes", "prod.env filter=git-crypt\n");
    server.commit("prod.env", "KEY=ciphertext\n");
    let tagged = server.push(&format!(
        "{IMAGE}, env_file: [theme/colour, prod.env], environment: ['AT=at-$SOURCE_COMMIT']"
    ));
    server.git("tag v1");
    ask(&node, &format!("git add shop {} --every 1s", server.url))
        .expect(6, &["prod.env is stored through a filter"]);
    let plain = server.home.path().join("plain");
    fs::write(&plain, "KEY=deciphered\n").expect("a file");
    server.push(IMAGE);
    ask(
        &node,
        &format!("git update shop --file prod.env={}", plain.display()),
    )
    .expect(0, &[]);
    ask(&node, "git sync shop --commit v2").expect(6, &["no tag or commit"]);
    ask(&node, "git sync shop --commit v1").expect(0, &[]);
    ask(&node, "git update shop -e OTHER=1").expect(0, &[&tagged]);
    ask(&node, "inspect shop/web --json").expect(
        0,
        &["from-the-submodule", "deciphered", &format!("at-{tagged}")],
    );
}

#[test]
fn previews_and_an_egress_ceiling_exclude_each_other() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    server.push(IMAGE);
    server.git("branch try/a");
    let previews = "--every 1s --previews try/* --preview-domain preview.test";
    ask(&node, &format!("git add shop {} {previews}", server.url)).expect(0, &[]);
    let runs = |start: &str| ask(&node, "ls").text.contains(start);
    until("the preview", || runs("shop-try-a-"));
    let ceiling = "namespace set shop --max-egress none";
    ask(&node, ceiling).expect(6, &["its preview shop-try-a-", "turn previews off first"]);

    server.git("branch -D try/a");
    until("the end of the preview", || {
        !ask(&node, "git ls").text.contains("shop-try-a-")
    });
    ask(&node, ceiling).expect(0, &[]);
    server.git("branch try/b");
    until("the refusal of the next preview", || {
        let listed = ask(&node, "git ls").text;
        let name = listed
            .split_whitespace()
            .find(|word| word.starts_with("shop-try-b-"));
        name.is_some_and(|name| {
            let shown = ask(&node, &format!("git show {name}")).text;
            shown.contains("would not bind a preview")
        })
    });
    assert!(!runs("shop-try-b-"));
}

#[test]
fn a_preview_has_only_its_own_variables_and_goes_with_its_branch() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    server.commit(
        "compose.override.yaml",
        "{services: {web: {networks: [proxy]}}, networks: {proxy: {external: true}}}",
    );
    server.push(&format!(
        "{IMAGE}, ports: ['8080:80'], environment: ['KEY=${{KEY:-harmless}}']"
    ));
    for branch in ["try/a", "try/b", "other"] {
        server.git(&format!("branch {branch}"));
    }
    ask(&node, &format!("git add shop {} --every 1s -e KEY=production --previews try/* --preview-domain preview.test --max-previews 1", server.url)).expect(0, &[]);
    let previews = || {
        Vec::from_iter(
            ask(&node, "ls")
                .text
                .split_whitespace()
                .filter(|word| word.starts_with("shop-"))
                .map(|word| word.trim_end_matches("/web").to_owned()),
        )
    };
    let is_only = |start: &str| matches!(&previews()[..], [only] if only.starts_with(start));
    until("the first preview", || is_only("shop-try-a-"));
    let name = previews().remove(0);
    ask(&node, &format!("inspect {name}/web --json")).expect(0, &["harmless"]);
    ask(&node, &format!("git update {name} --host-access")).expect(6, &["is a preview"]);
    let shares = |project| {
        ask(&node, &format!("inspect {project}/web --json"))
            .text
            .contains("*/proxy")
    };
    assert!(shares("shop") && !shares(&name));
    server.git("config uploadpack.hideRefs refs");
    until("the empty list of branches", || {
        ask(&node, &format!("git show {name}"))
            .text
            .contains("no reliable list")
    });
    assert!(is_only("shop-try-a-"));
    server.git("config --unset uploadpack.hideRefs");
    server.git("branch -D try/a");
    until("the next preview", || is_only("shop-try-b-"));
    ask(&node, "git rm shop").expect(0, &["preview shop-try-b-"]);
    until("the end of all previews", || previews().is_empty());
}

#[test]
fn a_repository_with_sha_256_and_an_unusual_branch_is_deployed() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    fs::remove_dir_all(server.home.path().join("shop/.git")).expect("it is removed");
    server.git("init -q --object-format=sha256 -b größe/#1+$x");
    let first = server.push(IMAGE);
    ask(
        &node,
        &format!("git add shop {} -b größe/#1+$x", server.url),
    )
    .expect(0, &[&first]);
}

#[test]
fn each_rollback_removes_the_service_that_its_commit_has_added() {
    let Some(server) = Server::start() else {
        return;
    };
    let node = Daemon::start("n1", &[]);
    server.push(IMAGE);
    ask(&node, &format!("git add shop {}", server.url)).expect(0, &[]);
    let extra = format!("services: {{extra: {{deploy: {{replicas: 0}}, {IMAGE}}}}}");
    fs::write(server.home.path().join("shop/compose.override.yaml"), extra).expect("a file");
    for round in 0..3 {
        server.push(&format!("{IMAGE}, environment: [ROUND={round}]"));
        ask(&node, "git sync shop").expect(0, &[]);
        ask(&node, "ls").expect(0, &["extra"]);
        ask(&node, "project rollback shop").expect(0, &[]);
        assert!(!ask(&node, "ls").text.contains("extra"), "round {round}");
    }
}
