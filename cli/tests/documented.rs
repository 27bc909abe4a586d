//! Runs the commands of the README and the manual exactly as written, or checks them against the command line's
//! grammar.
//!
//! The words after `sh` in a fenced block say how it is treated. `sh on a` is run on the node `a`, which the page
//! itself starts with `dunlin up`. `sh shown` needs something that tests lack (root, Docker, systemd), so it is only
//! checked against the grammar, as are commands within sentences. `sh lab a` is checked in the same way, and
//! `tests/labs/manual/` runs it. Any other block fails the test. A small wrapper
//! script around the real program gives each daemon on this machine its own name, address and folder.
//!
//! A block marked `yaml file NAME` is written to that file, and `diff file NAME` changes it. A `text output` block is
//! compared with what the block before it printed: see [`Kind`] and [`output`].
//!
//! Pages for operators find the nodes `a` and `b` running, with the service `hello`. Guides find the node `a`. A
//! page that shows output has a cluster of its own. A `yaml` block with services must be a valid Compose file.

mod advice;
mod fences;
mod links;
mod output;
mod reference;
mod spelling;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use clap::CommandFactory as _;
use dunlin_cli::args::Cli;

use self::fences::{Block, Kind, blocks, patched};
use crate::daemon::{base, program};

/// Longest wait for something that should take a few seconds.
const PATIENCE: Duration = Duration::from_secs(60);

/// Programs that pages show, and whose arguments are not checked.
const OTHER_PROGRAMS: &[&str] = &[
    "cargo", "cat", "cd", "curl", "docker", "export", "helm", "install", "printf", "rm", "tar",
];

/// The wrapper script that pages run as `dunlin`. Daemons write to a log file, because a test waits for every process
/// that holds its pipes.
const STAND_IN: &str = r#"#!/bin/sh
if [ "$1" = up ]; then
  shift
  echo $$ >>"$PAGE/pids"
  exec "$REAL" up --name "$NODE" --advertise "$ADDRESS" --dns "$ADDRESS:5300" --profile local \
    --no-mdns --runtime process "$@" >>"$PAGE/$NODE.log" 2>&1
fi
n=0
until "$REAL" nodes >/dev/null 2>&1; do
  n=$((n + 1)); [ $n -lt 600 ] || break
done
# What waits for ever is to fail, and to say what it waited for.
exec timeout 120 "$REAL" "$@"
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A page without its fenced blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Commands of `dunlin` within sentences.
fn within_sentences(page: &str) -> Vec<String> {
    let outside = prose(page);
    let spans = outside.split('`').skip(1).step_by(2);
    let commands = spans.filter(|span| span.starts_with("dunlin "));
    commands.map(str::to_owned).collect()
}

/// Checks that the command line accepts these words. `--help` excuses the arguments that a sentence leaves out.
fn check_words(words: &[&str]) {
    let mut line = vec!["dunlin"];
    line.extend(words.iter().copied().take_while(|word| *word != "--"));
    if words.first() == Some(&"help") {
        // Groups of commands are not part of the grammar, so the program itself is asked.
        let output = base(words).output().expect("it runs");
        return assert!(output.status.success(), "{}", said(&output));
    }
    line.push("--help");
    if let Err(error) = Cli::command().try_get_matches_from(line) {
        assert!(!error.use_stderr(), "dunlin {}: {error}", words.join(" "));
    }
}

/// Splits a line into words as a shell does: spaces within single quotes belong to the word.
fn words_of(line: &str) -> Vec<&str> {
    let mut quoted = false;
    let words = line.split(|c: char| {
        quoted ^= c == '\'';
        !quoted && c.is_whitespace()
    });
    let bare = words.map(|word| word.trim_matches('\''));
    bare.filter(|word| !word.is_empty()).collect()
}

const SCRIPTS: [&str; 3] = ["scripts/", "tests/", ".ci/"];

/// Expands usage notation into commands: optional parts are included, and `a|b` gives one command each.
fn spelled_out(line: &str) -> Vec<String> {
    let mut all = vec![String::new()];
    for word in line.replace(['[', ']'], "").split_whitespace() {
        let longer = |start: &String| {
            let one_each = word.split('|').map(|one| format!("{start}{one} "));
            one_each.collect::<Vec<String>>()
        };
        all = all.iter().flat_map(longer).collect();
    }
    all
}

/// The `yaml` blocks of a page that are whole Compose files.
fn compose_files(page: &str) -> Vec<&str> {
    let fenced = page.split("```").skip(1).step_by(2);
    let yaml = fenced.filter_map(|block| block.strip_prefix("yaml\n"));
    yaml.filter(|text| text.lines().any(|line| line == "services:"))
        .collect()
}

/// Checks a documented line without running it.
fn check_line(line: &str) {
    let line = line.split(" #").next().unwrap_or_default();
    let words: Vec<&str> = words_of(line)
        .into_iter()
        .filter(|word| *word != "&")
        .collect();
    for command in words.split(|word| ["|", "&&"].contains(word)) {
        let end = command.iter().position(|word| ["<", ">"].contains(word));
        check_command(&command[..end.unwrap_or(command.len())], line);
    }
}

fn check_command(words: &[&str], line: &str) {
    match words {
        [] => {}
        [first, rest @ ..] if *first == "sudo" || first.contains('=') => check_command(rest, line),
        ["dunlin" | "./dunlin" | "target/release/dunlin", words @ ..]
        | ["cargo", "run", "--", words @ ..]
        | ["cargo", "run", "--release", "--", words @ ..] => check_words(words),
        [program, ..] if OTHER_PROGRAMS.contains(program) => {}
        ["apt", "install", package] => assert!(package.ends_with(".deb"), "{line}"),
        [script] if script.ends_with("/install.sh") => {
            assert!(
                root().join("scripts/packaging/install.sh").exists(),
                "{line}"
            );
        }
        ["systemctl", words @ ..] => assert!(
            matches!(words, ["daemon-reload"]) || words.last() == Some(&"dunlin"),
            "{line}"
        ),
        ["pytest", .., lab] => {
            let file = lab.split("::").next().unwrap_or_default();
            assert!(root().join(file).exists(), "{line}");
        }
        [script, ..] if SCRIPTS.iter().any(|folder| script.starts_with(folder)) => {
            assert!(root().join(script).exists(), "{line}");
        }
        _ => panic!("no rule for a command that is shown: {line}"),
    }
}

/// A page under test; dropping it stops its daemons and replicas.
struct Page {
    folder: tempfile::TempDir,
    nodes: Vec<String>,
    number: u8,
}

impl Page {
    fn open(number: u8) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let bin = folder.path().join("bin");
        fs::create_dir_all(&bin).expect("a folder");
        let stand_in = bin.join("dunlin");
        fs::write(&stand_in, STAND_IN).expect("it is written");
        fs::set_permissions(&stand_in, fs::Permissions::from_mode(0o755)).expect("it is ours");
        let hello = folder.path().join("examples/hello");
        fs::create_dir_all(&hello).expect("a folder");
        fs::copy(
            root().join("examples/hello/compose.yaml"),
            hello.join("compose.yaml"),
        )
        .expect("it is copied");
        let own = "services:\n  web:\n    command: dunlin whoami\n    ports: ['80']\n    x-dunlin: {runtime: process}\n";
        fs::write(folder.path().join("compose.yaml"), own).expect("it is written");
        Self {
            folder,
            nodes: Vec::new(),
            number,
        }
    }

    fn follow(&mut self, page: &str) {
        for block in blocks(page).into_iter().filter(|block| !block.in_lab) {
            for [language, name, text] in &block.files {
                let path = self.folder.path().join(name);
                let text = match language.as_str() {
                    "diff" => patched(&fs::read_to_string(&path).expect("the file"), text),
                    _ => format!("{text}\n"),
                };
                fs::write(path, text).expect("it is written");
            }
            if let Some(node) = &block.on {
                self.check(node, &block);
            }
        }
    }

    fn run(&mut self, node: &str, text: &str) {
        let block = Block {
            text: text.to_owned(),
            ..Block::default()
        };
        self.check(node, &block);
    }

    fn check(&mut self, node: &str, block: &Block) {
        let text = &block.text;
        if self.nodes.iter().any(|known| known == node) {
            self.wait_until_all_agree(node);
        } else {
            assert!(
                text.starts_with("dunlin up"),
                "{node} is not started by: {text}"
            );
            self.nodes.push(node.to_owned());
        }
        let socket = self.folder.path().join(node).join("api.sock");
        let text = text.replace("/run/dunlin/api.sock", &socket.display().to_string());
        let text = text.replace("127.0.0.1", &self.address(node));
        let script = format!("exec 2>&1\nset -eu\n{text}");
        let (shown, reads) = (block.output.as_deref(), block.kind == Kind::Reads);
        let start = Instant::now();
        loop {
            let ended = self.command(node, "sh").args(["-c", &script]).output();
            let ended = ended.expect("it runs");
            let printed = said(&ended);
            if ended.status.success() != (block.kind == Kind::Fails)
                && shown.is_none_or(|shown| output::matches(shown, &printed, reads))
            {
                return;
            }
            assert!(
                reads && start.elapsed() < PATIENCE,
                "on {node}:\n{text}\n--- the page shows\n{}\n--- printed, with {}\n{printed}{}",
                shown.unwrap_or_default(),
                ended.status,
                self.logs()
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Waits until a node sees all others and their services, as a user would before continuing.
    fn wait_until_all_agree(&self, node: &str) {
        let first = self.nodes.first().expect("there is one");
        let start = Instant::now();
        loop {
            let alive = said(&self.ask(node, &["nodes"])).matches(" alive ").count();
            let known = said(&self.ask(node, &["ls", "--quiet"]));
            if alive == self.nodes.len() && known == said(&self.ask(first, &["ls", "--quiet"])) {
                return;
            }
            assert!(
                start.elapsed() < PATIENCE,
                "{node} sees {alive} nodes{}",
                self.logs()
            );
        }
    }

    fn ask(&self, node: &str, words: &[&str]) -> Output {
        let real = env!("CARGO_BIN_EXE_dunlin");
        self.command(node, real)
            .args(words)
            .output()
            .expect("it runs")
    }

    fn address(&self, node: &str) -> String {
        let at = self
            .nodes
            .iter()
            .position(|known| known == node)
            .unwrap_or(0)
            + 1;
        // The address is unique to this process and page, since test processes run concurrently.
        let process = std::process::id();
        format!(
            "127.{}.{}.{}",
            192 + (process >> 8) % 8,
            process % 256,
            self.number + at as u8
        )
    }

    fn command(&self, node: &str, program: &str) -> Command {
        let page = self.folder.path();
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = self::program(program);
        command
            .current_dir(page)
            .env("PATH", format!("{}:{path}", page.join("bin").display()))
            .env("REAL", env!("CARGO_BIN_EXE_dunlin"))
            .env("PAGE", page)
            .env("no_proxy", "*")
            .env("NODE", node)
            .env("ADDRESS", self.address(node))
            .env("DUNLIN_DATA_DIR", page.join(node))
            .env(
                "DUNLIN_HOST",
                format!("unix://{}", page.join(node).join("api.sock").display()),
            );
        command
    }

    fn logs(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let log = self.folder.path().join(format!("{node}.log"));
            let log = fs::read_to_string(log).unwrap_or_default();
            text.push_str(&format!("\n--- {node}'s log\n{log}"));
        }
        text
    }

    /// Removes all services and waits until their replicas have ended.
    fn clean(&self) {
        let Some(first) = self.nodes.first() else {
            return;
        };
        let listed = said(&self.ask(first, &["ls", "--quiet"]));
        let names: Vec<&str> = listed.lines().collect();
        if !names.is_empty() {
            self.ask(first, &[&["rm"][..], &names].concat());
        }
        let start = Instant::now();
        while !said(&self.ask(first, &["ps", "--quiet"])).is_empty() && start.elapsed() < PATIENCE {
            std::thread::yield_now();
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.clean();
        let pids = fs::read_to_string(self.folder.path().join("pids")).unwrap_or_default();
        for pid in pids.lines() {
            // The daemon may have exited already.
            let _ = Command::new("kill").args(["-9", pid]).output();
        }
    }
}

fn said(output: &Output) -> String {
    let text = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8_lossy(&text).into_owned()
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).expect("the page")
}

/// All files below a folder of the repository, by their paths from its root.
fn files(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).expect("a folder") {
        let entry = entry.expect("it is read");
        let name = format!("{folder}/{}", entry.file_name().display());
        if !entry.path().is_dir() {
            found.push(name);
        } else if entry.file_name() != "target" {
            found.extend(files(&name));
        }
    }
    found.sort();
    found
}

fn pages() -> Vec<String> {
    let mut names = files("docs");
    names.retain(|name| Path::new(name).extension().is_some_and(|end| end == "md"));
    names.extend(
        [
            "README.md",
            "CHANGELOG.md",
            "CONTRIBUTING.md",
            "SECURITY.md",
            "examples/README.md",
        ]
        .map(str::to_owned),
    );
    names
}

#[test]
fn the_readme_works() {
    Page::open(1).follow(&page("README.md"));
}

#[test]
fn the_quickstart_works() {
    Page::open(11).follow(&page("docs/start/quickstart.md"));
}

/// The cluster that a page for operators finds.
fn two_hosts(number: u8) -> Page {
    let mut cluster = Page::open(number);
    cluster.run("a", "dunlin up &\ndunlin ticket > ticket");
    cluster.run("b", "dunlin up --join ticket &");
    cluster.run("a", "dunlin deploy examples/hello/compose.yaml");
    cluster
}

#[test]
fn operations_work() {
    let mut cluster = two_hosts(21);
    for name in files("docs/operate") {
        if !shows_output(&name) {
            cluster.follow(&page(&name));
        }
    }
}

#[test]
fn the_guides_work() {
    let mut cluster = Page::open(31);
    cluster.run("a", "dunlin up &");
    for name in files("docs/guides") {
        if !shows_output(&name) {
            cluster.follow(&page(&name));
        }
    }
}

/// Whether a page shows output that this test compares.
fn shows_output(name: &str) -> bool {
    let mut blocks = blocks(&page(name)).into_iter();
    blocks.any(|block| block.output.is_some() && !block.in_lab)
}

/// Follows each page of a folder that shows output, in a cluster of its own. `numbers` keeps their addresses apart.
fn follow_each(folder: &str, numbers: Range<u8>, open: fn(u8, &str) -> Page) {
    let mut names = files(folder);
    names.retain(|name| shows_output(name));
    let numbers = numbers.step_by(4);
    assert!((2..=numbers.len()).contains(&names.len()), "{names:?}");
    // The pages mostly wait, so they run side by side.
    std::thread::scope(|scope| {
        for (name, number) in names.iter().zip(numbers) {
            let follow = move || {
                let page = page(name);
                open(number, &page).follow(&page);
            };
            let thread = std::thread::Builder::new().name(name.clone());
            thread.spawn_scoped(scope, follow).expect("a thread");
        }
    });
}

#[test]
fn guides_show_the_real_output() {
    follow_each("docs/guides", 41..181, |number, page| {
        let mut cluster = Page::open(number);
        if !page.contains("```sh on a\ndunlin up") {
            cluster.run("a", "dunlin up &");
        }
        cluster
    });
}

#[test]
fn pages_for_operators_show_the_real_output() {
    follow_each("docs/operate", 181..249, |number, _| two_hosts(number));
}

#[test]
fn commands_of_all_pages_are_understood() {
    let mut lines = std::collections::BTreeSet::new();
    // Generated pages have tests of their own.
    let is_written = |name: &String| !name.contains("benchmarks") && !name.contains("/commands.");
    for name in pages().into_iter().filter(is_written) {
        let page = page(&name);
        for block in blocks(&page) {
            let is_checked =
                |line: &&str| block.on.is_none() || (block.in_lab && line.starts_with("dunlin "));
            lines.extend(block.text.lines().filter(is_checked).map(str::to_owned));
        }
        let mut commands = within_sentences(&page);
        // Text with an ellipsis is a pattern, not a command.
        commands.retain(|command| !command.contains('…'));
        lines.extend(commands.iter().flat_map(|command| spelled_out(command)));
    }
    assert!(lines.len() > 100, "{lines:?}");
    for line in &lines {
        check_line(line);
    }
}

#[test]
fn compose_files_of_all_pages_are_understood() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut seen = 0;
    for name in pages() {
        let page = page(&name);
        for text in compose_files(&page) {
            fs::write(folder.path().join("compose.yaml"), text).expect("it is written");
            let mut command = base(&["deploy", "-p", "shop", "--dry-run", "--format", "compose"]);
            let output = command
                .current_dir(folder.path())
                .output()
                .expect("it runs");
            assert!(output.status.success(), "{name}: {}", said(&output));
            seen += 1;
        }
    }
    assert!(seen > 5, "{seen}");
}

#[test]
fn notation_is_read() {
    let text = "```yaml\nvolumes:\n```\n```yaml\nservices:\n```\n";
    assert_eq!(compose_files(text), ["services:\n"]);
    assert_eq!(spelled_out("ls [n3] a|b"), ["ls n3 a ", "ls n3 b "]);
    assert_eq!(words_of("a --at '1 2'  b"), ["a", "--at", "1 2", "b"]);
}

#[test]
fn distinguishes_blocks() {
    let text = "```sh on a\ndunlin up &\n```\ntext `dunlin ls`, `other`\n```sh shown\nx\ny\n```\n```\nplain\n```\n";
    let read = blocks(text);
    let shell = |on: Option<&str>, text: &str| Block {
        on: on.map(str::to_owned),
        text: text.to_owned(),
        ..Block::default()
    };
    assert_eq!(read, [shell(Some("a"), "dunlin up &"), shell(None, "x\ny")]);
    assert_eq!(within_sentences(text), ["dunlin ls"]);
}

#[test]
fn files_and_output_belong_to_their_commands() {
    let page =
        "```diff file x\n a\n-b\n+c\n```\n```sh on a reads\ncat x\n```\n```text output\nc\n```\n";
    let [block] = &blocks(page)[..] else {
        panic!("one block")
    };
    assert_eq!(
        (block.kind, block.output.as_deref()),
        (Kind::Reads, Some("c"))
    );
    assert_eq!(patched("a\nb\nb\n", &block.files[0][2]), "a\nc\nb\n");
}

#[test]
#[should_panic(expected = "unexpected argument")]
fn a_flag_that_does_not_exist_is_found() {
    check_line("sudo dunlin ps --no-such-flag");
}
