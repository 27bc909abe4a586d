//! Plants bugs and checks that the simulator or the sequences find them, since a model that finds nothing proves nothing.
//!
//! `tests/faults.txt` lists the faults. All are built into one program from a copy of the sources, each behind a
//! switch that an environment variable turns on, so thirty faults cost one build. A seed that finds a fault must pass
//! without it.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;

/// The environment variable that names the active fault.
const SWITCH: &str = "DUNLIN_FAULT";

/// What `FAULT` becomes. It needs only the standard library, so a fault can be in any crate.
const IS_ON: &str = r#"({
    static ON: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *ON.get_or_init(|| std::env::var("DUNLIN_FAULT").as_deref() == Ok("NAME"))
})"#;

/// The beginning of a scenario that is an ending of the sequences.
const ENDING: &str = "ending ";

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Plant faults and check that the simulator finds them.
#[derive(Debug, Parser)]
#[command(name = "faults")]
struct Args {
    /// Only these faults; all by default.
    names: Vec<String>,
    /// Cargo's target directory. The copy is kept in its folder `faults`.
    #[arg(long, env = "CARGO_TARGET_DIR", default_value = "target")]
    target: PathBuf,
}

#[derive(Debug, Default)]
struct Fault {
    name: String,
    what: String,
    file: String,
    scenario: String,
    seeds: (u64, u64),
    from: Vec<String>,
    to: Vec<String>,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(args: &Args) -> Result<bool, String> {
    let root = Path::new(ROOT);
    let list = read(&root.join("tests/faults.txt"))?;
    let mut faults = parse(&list)?;
    let is_known = |name: &String| faults.iter().any(|fault| fault.name == *name);
    if let Some(name) = args.names.iter().find(|name| !is_known(name)) {
        return Err(format!("tests/faults.txt has no fault '{name}'"));
    }
    let tree = args.target.join("faults");
    copy(root, &tree, &faults)?;
    faults.retain(|fault| args.names.is_empty() || args.names.contains(&fault.name));
    let mut all_found = true;
    println!("| fault | scenario, seed | what it said |\n|---|---|---|");
    for fault in &faults {
        let program = match fault.scenario.starts_with(ENDING) {
            true => build(&args.target, &tree, "sequences")?,
            false => build(&args.target, &tree, "sim")?,
        };
        let (found, line) = judge(&program, fault)?;
        all_found &= found;
        println!("{line}");
    }
    Ok(all_found)
}

/// Tries seeds until one finds the fault, then checks that this seed passes without it.
fn judge(simulator: &Path, fault: &Fault) -> Result<(bool, String), String> {
    let (what, scenario) = (&fault.what, &fault.scenario);
    for seed in fault.seeds.0..=fault.seeds.1 {
        let Some(said) = simulate(simulator, fault, seed, true)? else {
            continue;
        };
        return Ok(match simulate(simulator, fault, seed, false)? {
            None => (true, format!("| {what} | `{scenario}`, {seed} | {said} |")),
            Some(said) => {
                let line = format!("| {what} | `{scenario}`, {seed} | **also without**: {said} |");
                (false, line)
            }
        });
    }
    let (first, last) = fault.seeds;
    let line = format!("| {what} | `{scenario}`, {first} to {last} | **not found** |");
    Ok((false, line))
}

/// Runs the simulator and returns its first violation.
fn simulate(path: &Path, fault: &Fault, seed: u64, on: bool) -> Result<Option<String>, String> {
    let mut command = Command::new(path);
    match fault.scenario.strip_prefix(ENDING) {
        Some(ending) => command.args(["--steps", "1", "--ending", ending]),
        None => command.args([
            "--nodes",
            "9",
            "--services",
            "6",
            "--scenario",
            &fault.scenario,
        ]),
    };
    command.args(["--seed", &seed.to_string()]);
    command.env_remove(SWITCH).stderr(Stdio::null());
    if on {
        command.env(SWITCH, &fault.name);
    }
    let output = command.output().map_err(|e| format!("{path:?}: {e}"))?;
    if output.status.success() {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let rule = |line| str::strip_prefix(line, '"')?.split('"').next();
    let first = text
        .lines()
        .find_map(|line| line.trim().strip_prefix("! ").or_else(|| rule(line)));
    Ok(Some(first.unwrap_or("it panicked").to_owned()))
}

fn parse(list: &str) -> Result<Vec<Fault>, String> {
    let mut faults: Vec<Fault> = Vec::new();
    let lines = list.lines().enumerate();
    for (number, line) in lines.filter(|(_, l)| !l.trim().is_empty() && !l.starts_with('#')) {
        let bad = || format!("tests/faults.txt, line {}: '{line}'", number + 1);
        let (word, rest) = line.split_once(' ').ok_or_else(bad)?;
        if word == "fault" {
            let (name, what) = rest.split_once(": ").ok_or_else(bad)?;
            faults.push(Fault {
                name: name.to_owned(),
                what: what.to_owned(),
                ..Fault::default()
            });
            continue;
        }
        let fault = faults.last_mut().ok_or_else(bad)?;
        match word {
            "-" => fault.from.push(rest.to_owned()),
            "+" => fault.to.push(rest.to_owned()),
            "in" => {
                let (file, tries) = rest.split_once(", ").ok_or_else(bad)?;
                let (scenario, seeds) = tries.rsplit_once(' ').ok_or_else(bad)?;
                let (first, last) = seeds.split_once('-').ok_or_else(bad)?;
                let number = |text: &str| text.parse().map_err(|_not_a_number| bad());
                fault.seeds = (number(first)?, number(last)?);
                fault.file = file.to_owned();
                fault.scenario = scenario.to_owned();
            }
            _ => return Err(bad()),
        }
    }
    Ok(faults)
}

/// Copies the sources and plants the faults. Unchanged files are not rewritten, so that a second build is
/// quick.
fn copy(root: &Path, tree: &Path, faults: &[Fault]) -> Result<(), String> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "-co", "--exclude-standard"])
        .current_dir(root)
        .output();
    let listed = listed.map_err(|e| format!("git ls-files: {e}"))?.stdout;
    for name in String::from_utf8_lossy(&listed).split_terminator('\0') {
        let Ok(mut content) = fs::read(root.join(name)) else {
            continue;
        };
        for fault in faults.iter().filter(|fault| fault.file == name) {
            content = plant(fault, &content)?;
        }
        let path = tree.join(name);
        if fs::read(&path).is_ok_and(|known| known == content) {
            continue;
        }
        let written = fs::create_dir_all(path.parent().unwrap_or(tree))
            .and_then(|()| fs::File::create(&path)?.write_all(&content));
        written.map_err(|e| format!("{}: {e}", path.display()))?;
    }
    Ok(())
}

fn plant(fault: &Fault, content: &[u8]) -> Result<Vec<u8>, String> {
    let text = String::from_utf8_lossy(content);
    let from = fault.from.join("\n");
    let count = text.matches(&from).count();
    if count != 1 {
        let (name, file) = (&fault.name, &fault.file);
        return Err(format!(
            "{name}: '{from}' stands {count} times in {file}; it has to be there once"
        ));
    }
    let switch = IS_ON.replace("NAME", &fault.name);
    let to = fault.to.join("\n").replace("FAULT", &switch);
    Ok(text.replacen(&from, &to, 1).into_bytes())
}

/// Builds a program of the copy with the dependencies of the project's release build.
fn build(target: &Path, tree: &Path, program: &str) -> Result<PathBuf, String> {
    let target = std::path::absolute(target).map_err(|e| e.to_string())?;
    let tree = std::path::absolute(tree).map_err(|e| e.to_string())?;
    let status = Command::new("cargo")
        .args([
            "build",
            "--release",
            "--locked",
            "--quiet",
            "--workspace",
            "--bin",
            program,
        ])
        .arg("--manifest-path")
        .arg(tree.join("Cargo.toml"))
        .env("CARGO_TARGET_DIR", tree.join("target"))
        .env("CARGO_BUILD_BUILD_DIR", target)
        // Cargo keeps apart the crates that it builds through a wrapper. Without one it would take the copy's crates
        // for the project's, and build the faults into release binaries.
        .env("RUSTC_WORKSPACE_WRAPPER", "/usr/bin/env")
        // In the copy, cargo would add its flags to those of the project around it, and build everything again.
        .current_dir(ROOT)
        .status();
    match status {
        Ok(status) if status.success() => {}
        Ok(status) => return Err(format!("the copy with the faults does not build: {status}")),
        Err(error) => return Err(format!("cargo: {error}")),
    }
    Ok(tree.join("target/release").join(program))
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Faults of one file are planted on top of each other, as in a real run.
    #[test]
    fn every_fault_matches_the_sources() {
        let source = |name: &str| read(&Path::new(ROOT).join(name)).unwrap();
        let faults = parse(&source("tests/faults.txt")).unwrap();
        assert!(!faults.is_empty());
        let (mut files, mut stale) = (BTreeMap::new(), Vec::new());
        for fault in &faults {
            assert!(fault.to.concat().contains("FAULT"), "{fault:?}");
            let content = files
                .entry(&fault.file)
                .or_insert_with(|| source(&fault.file).into_bytes());
            match plant(fault, content) {
                Ok(planted) => *content = planted,
                Err(error) => stale.push(error),
            }
        }
        assert!(stale.is_empty(), "update tests/faults.txt: {stale:#?}");
    }

    #[test]
    fn a_pattern_has_to_match_exactly_once() {
        let faults = parse("fault x: y\nin a.rs, calm 1-2\n- ready\n+ ready || FAULT").unwrap();
        for (source, matches) in [("up", false), ("ready", true), ("ready && ready", false)] {
            assert_eq!(plant(&faults[0], source.as_bytes()).is_ok(), matches);
        }
    }
}
