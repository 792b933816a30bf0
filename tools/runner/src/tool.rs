//! The pinned tools that lints and tests need. They are installed once, in the cache.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use warren_host::cache::{Lock, cache_directory};
use warren_host::command::output_of;
use warren_host::conda::CondaPackage;
use warren_testkit::release::workspace;

const ACTIONLINT: CondaPackage = CondaPackage {
    name: "actionlint",
    version: "1.7.12",
    program: "actionlint",
};

const BIOME: CondaPackage = CondaPackage {
    name: "biome",
    version: "2.4.10",
    program: "biome",
};

const DENY: CondaPackage = CondaPackage {
    name: "cargo-deny",
    version: "0.19.0",
    program: "cargo-deny",
};

const LYCHEE: CondaPackage = CondaPackage {
    name: "lychee",
    version: "0.23.0",
    program: "lychee",
};

const MDBOOK: CondaPackage = CondaPackage {
    name: "mdbook",
    version: "0.5.2",
    program: "mdbook",
};

const NEXTEST: CondaPackage = CondaPackage {
    name: "cargo-nextest",
    version: "0.9.132",
    program: "cargo-nextest",
};

const NODE: CondaPackage = CondaPackage {
    name: "nodejs",
    version: "26.10.0",
    program: "npx",
};

const SHELLCHECK: CondaPackage = CondaPackage {
    name: "shellcheck",
    version: "0.11.0",
    program: "shellcheck",
};

/// From npm, because conda-forge's package is two major versions behind.
const TYPESCRIPT: &str = "typescript@7.1.2";

/// Runs `program` in the root of the checkout.
///
/// # Errors
/// The tool is unknown, cannot be installed, or fails.
pub(crate) fn run(program: &str, arguments: &[String]) -> Result<()> {
    let status = command(program)?
        .args(arguments)
        .current_dir(workspace())
        .status()
        .with_context(|| format!("start {program}"))?;
    ensure!(status.success(), "{program} ended with {status}");
    Ok(())
}

fn command(program: &str) -> Result<Command> {
    if program == "tsc" {
        return tsc();
    }
    if program == ACTIONLINT.program {
        // Without shellcheck, actionlint silently skips the scripts in a workflow.
        let mut command = Command::new(ACTIONLINT.install()?);
        command.arg("-shellcheck").arg(SHELLCHECK.install()?);
        return Ok(command);
    }
    let package = [BIOME, DENY, LYCHEE, MDBOOK, SHELLCHECK]
        .into_iter()
        .find(|package| package.program == program)
        .with_context(|| format!("{program} is not one of the pinned tools"))?;
    Ok(Command::new(package.install()?))
}

/// Returns the TypeScript compiler, which npx downloads on first use.
fn tsc() -> Result<Command> {
    let npx = NODE.install()?;
    // npx and tsc are scripts that look for `node` on the PATH.
    let mut path = vec![npx.with_file_name("")];
    path.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let mut command = Command::new(npx);
    command.env("PATH", env::join_paths(path)?);
    command.args(["--yes", "--prefer-offline", "--ignore-scripts"]);
    command.args(["--package", TYPESCRIPT, "--", "tsc"]);
    Ok(command)
}

/// Returns cargo-nextest. The system tests need it, so it is compiled if no ready-made binary is available.
///
/// # Errors
/// The installation fails.
pub(crate) fn nextest() -> Result<PathBuf> {
    if NEXTEST.is_available() {
        let binary = NEXTEST.install()?;
        // A binary on the PATH can be older than `.config/nextest.toml` requires.
        let mut check = Command::new(&binary);
        check.args(["nextest", "show-config", "version"]);
        if output_of(check.current_dir(workspace())).is_ok() {
            return Ok(binary);
        }
    }
    compile(NEXTEST.name, NEXTEST.version)
}

/// Returns the binary of the crate `name`, which cargo compiles unless the cache has it.
///
/// The build has no optimisations, because compiling them takes longer than they save.
///
/// # Errors
/// The crate cannot be downloaded or compiled.
pub(crate) fn compile(name: &str, version: &str) -> Result<PathBuf> {
    let tools = cache_directory()?.join("tools");
    let root = tools.join(format!("{name}-{version}"));
    let reason = format!("another run compiles {name}");
    let _lock = Lock::of(&tools.join(format!("{name}.lock")), &reason)?;
    let binary = root.join("bin").join(name);
    if binary.exists() {
        return Ok(binary);
    }
    println!(
        "compiling {name} {version}, because this version is not installed; this is done once"
    );
    let build = root.join("build");
    let status = Command::new("cargo")
        .args(["install", name, "--version", version, "--locked", "--debug"])
        .arg("--root")
        .arg(&root)
        .env("CARGO_TARGET_DIR", &build)
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .status()
        .context("start cargo install")?;
    ensure!(
        status.success(),
        "cannot install {name} {version}: cargo install ended with {status}"
    );
    fs::remove_dir_all(&build).with_context(|| format!("remove {}", build.display()))?;
    Ok(binary)
}
