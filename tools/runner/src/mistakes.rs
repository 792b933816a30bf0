//! Plants the bugs of `tests/simulation/mistakes.txt`, and checks that the simulation of clusters finds each of them.
//!
//! The product has no switches for them. This module changes a copy of the checkout, and compiles it for each mistake.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use warren_host::cache::{Lock, cache_directory};
use warren_testkit::release::workspace;

const LIST: &str = "tests/simulation/mistakes.txt";

/// Number of random clusters that may miss a mistake.
const SEEDS: u32 = 1_000;

/// The test with the random clusters. The other tests of clusters take seconds.
const RANDOM_TEST: &str = "clusters_lose_no_confirmed_message";

/// The files and directories that the copy needs.
const COPIED: [&str; 8] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "broker",
    "operator",
    "rust-toolchain.toml",
    "tests",
    "tools",
];

/// A package with only the simulation. The package `warren-tests` would compile the whole broker for each mistake.
const MANIFEST: &str = r#"[package]
name = "simulation"
edition.workspace = true

[dependencies]
bytes.workspace = true
warren-amqp.workspace = true
warren-amqp091.workspace = true
warren-model.workspace = true
warren-queue.workspace = true
warren-replication.workspace = true
warren-session.workspace = true
warren-sidecar-protocol.workspace = true
warren-storage.workspace = true
warren-testkit = { package = "warren-host", path = "../tools/host" }
warren-topology.workspace = true

[[test]]
name = "simulation"
path = "../tests/simulation/test.rs"
"#;

/// The end of the manifest of the workspace. The simulation runs much longer than it compiles.
const PROFILE: &str = "\n[profile.dev.package.simulation]\nopt-level = 1\ndebug = false\n";

#[derive(Debug)]
struct Mistake {
    name: String,
    /// Relative to the root of the checkout.
    file: PathBuf,
    /// Texts of the file with their replacements.
    replacements: Vec<(String, String)>,
}

impl Mistake {
    /// Returns the `source` of the file with the mistake.
    fn plant(&self, source: &str) -> Result<String> {
        let mut source = source.to_owned();
        for (correct, wrong) in &self.replacements {
            let count = source.matches(correct).count();
            ensure!(
                count == 1,
                "{} contains `{correct}` {count} times instead of once; update the mistake {} in {LIST}",
                self.file.display(),
                self.name
            );
            source = source.replace(correct, wrong);
        }
        Ok(source)
    }
}

/// Runs the simulation without a mistake, and then with each one whose name contains `filter`.
///
/// # Errors
/// The copy cannot be written or does not compile, or the simulation misses a mistake or fails without one.
pub(crate) fn run(filter: &str) -> Result<()> {
    let mut mistakes = parse(&read(&workspace().join(LIST))?)?;
    mistakes.retain(|mistake| mistake.name.contains(filter));
    ensure!(
        !mistakes.is_empty(),
        "no mistake in {LIST} has `{filter}` in its name"
    );
    let lock = cache_directory()?.join("mistakes.lock");
    let _lock = Lock::of(&lock, "another run plants mistakes")?;
    let copy = copy_checkout()?;
    if let Some(failure) = simulate(&copy)? {
        bail!("the simulation fails without a mistake: {failure}");
    }
    let mut missed = Vec::new();
    for mistake in mistakes {
        let file = copy.join(&mistake.file);
        let source = read(&file)?;
        write(&file, &mistake.plant(&source)?)?;
        let found = simulate(&copy).with_context(|| format!("plant {}", mistake.name))?;
        write(&file, &source)?;
        match found {
            Some(found) => println!("{}: {found}", mistake.name),
            None => missed.push(mistake.name),
        }
    }
    ensure!(
        missed.is_empty(),
        "{SEEDS} simulated clusters miss these mistakes: {}",
        missed.join(", ")
    );
    Ok(())
}

fn parse(list: &str) -> Result<Vec<Mistake>> {
    let mut mistakes: Vec<Mistake> = Vec::new();
    let mut lines = list.lines();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some((name, file)) = line.strip_prefix("= ").and_then(|it| it.split_once(' ')) {
            mistakes.push(Mistake {
                name: name.to_owned(),
                file: file.into(),
                replacements: Vec::new(),
            });
        } else if let Some(correct) = line.strip_prefix("- ")
            && let Some(wrong) = lines.next().and_then(|line| line.strip_prefix("+ "))
            && let Some(mistake) = mistakes.last_mut()
        {
            let replacement = (correct.to_owned(), wrong.to_owned());
            mistake.replacements.push(replacement);
        } else {
            bail!("{LIST} has the unexpected line `{line}`; its first lines describe the format");
        }
    }
    Ok(mistakes)
}

/// Copies the sources to the cache, and adds the package with the simulation. Returns the root of the copy.
fn copy_checkout() -> Result<PathBuf> {
    let copy = cache_directory()?.join("mistakes/checkout");
    if copy.exists() {
        fs::remove_dir_all(&copy).with_context(|| format!("remove {}", copy.display()))?;
    }
    fs::create_dir_all(copy.join("simulation"))
        .with_context(|| format!("create {}", copy.display()))?;
    for name in COPIED {
        copy_sources(&workspace().join(name), &copy.join(name))
            .with_context(|| format!("copy {name} to {}", copy.display()))?;
    }
    write(&copy.join("simulation/Cargo.toml"), MANIFEST)?;
    let root = copy.join("Cargo.toml");
    let manifest = read(&root)?.replacen("\nmembers = [", "\nmembers = [\"simulation\",", 1);
    write(&root, &(manifest + PROFILE))?;
    Ok(copy)
}

fn copy_sources(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if name != "target" {
            copy_sources(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// Runs the simulations of clusters until one fails. Returns its seed and its message.
fn simulate(copy: &Path) -> Result<Option<String>> {
    let mut short = cargo_test(copy);
    short.args(["cluster::", "--skip", RANDOM_TEST]);
    let mut long = cargo_test(copy);
    long.arg(RANDOM_TEST).env("WARREN_SEEDS", SEEDS.to_string());
    for mut command in [short, long] {
        let output = command.output().context("start cargo")?;
        if output.status.success() {
            continue;
        }
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let failure = failed_simulation(&stdout);
        ensure!(
            failure.is_some(),
            "the test fails, but no seed does:\n{stderr}{stdout}"
        );
        return Ok(failure);
    }
    Ok(None)
}

fn cargo_test(copy: &Path) -> Command {
    let mut command = Command::new("cargo");
    command
        .current_dir(copy)
        .args(["test", "--package", "simulation", "--"])
        .env("CARGO_TARGET_DIR", copy.with_file_name("target"))
        // With fixed seeds, a missed mistake points to a change.
        .env_remove("WARREN_SEED")
        .env_remove("WARREN_SEEDS")
        .env_remove("WARREN_HOURS");
    command
}

/// Returns the first failed simulation in the output of the tests. A compiler error or too few events are none.
fn failed_simulation(output: &str) -> Option<String> {
    let (_, command) = output.split_once("repeat with: WARREN_SEED=")?;
    let (seed, _) = command.split_once(' ')?;
    let (_, panic) = output.split_once("panicked at ")?;
    let message = panic.lines().nth(1)?;
    Some(format!("seed {seed}: {message:.120}"))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

fn write(path: &Path, content: &str) -> Result<()> {
    fs::write(path, content).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(file: impl AsRef<Path>) -> String {
        read(&workspace().join(file)).expect("the file exists")
    }

    #[test]
    fn each_mistake_applies_to_the_current_source() {
        for mistake in parse(&source(LIST)).expect("the list is valid") {
            let correct = source(&mistake.file);
            let wrong = mistake.plant(&correct).expect("the mistake applies");
            assert!(wrong != correct, "{} changes nothing", mistake.name);
        }
    }

    #[test]
    fn each_switch_of_the_specification_has_a_mistake() {
        let mistakes = parse(&source(LIST)).expect("the list is valid");
        let rules = source("broker/consensus/spec/src/rules.rs");
        let lines = rules.lines();
        let switches: Vec<&str> = lines
            .filter_map(|it| it.trim().strip_suffix(": true,"))
            .collect();
        assert!(!switches.is_empty());
        for switch in switches {
            let has_mistake = mistakes.iter().any(|mistake| mistake.name == switch);
            assert!(has_mistake, "{LIST} lacks {switch}");
        }
    }

    #[test]
    fn only_a_failed_seed_finds_a_mistake() {
        let panic = "thread 'test' panicked at rules.rs:7:9:\nterm 3 has two leaders\n";
        assert_eq!(failed_simulation(panic), None);
        let output = format!("{panic}repeat with: WARREN_SEED=12 WARREN_SEEDS=1 cargo test\n");
        let found = failed_simulation(&output);
        assert_eq!(found.as_deref(), Some("seed 12: term 3 has two leaders"));
    }
}
