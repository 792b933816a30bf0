//! A machine on which shell scripts stand in for the installed programs.

use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

/// A machine: a directory with the only programs on the search path, and a cache.
pub(crate) struct Machine(TempDir);

impl Machine {
    /// `programs` are names and bodies of shell scripts. Each call is recorded with its arguments.
    pub(crate) fn with(programs: &[(&str, &str)]) -> Self {
        let machine = Self(TempDir::new().unwrap());
        for (name, body) in programs {
            let path = machine.0.path().join(name);
            let calls = machine.0.path().join("calls").display().to_string();
            let script = format!("#!/bin/sh\necho \"{name} $*\" >> {calls}\n{body}\n");
            // If this process wrote the file, another test's child could inherit it while open and keep it from running.
            let written = Command::new("sh")
                .args(["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#])
                .arg(path)
                .arg(script)
                .status();
            assert!(written.unwrap().success());
        }
        machine
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn up(&self) -> Output {
        Command::new(env!("CARGO_BIN_EXE_kubernetes"))
            .arg("up")
            .env_clear()
            .env("PATH", self.path())
            .env("WARREN_CACHE", self.path().join("cache"))
            .output()
            .unwrap()
    }

    /// The recorded calls, with `CACHE` in place of the cache directory.
    pub(crate) fn calls(&self) -> Vec<String> {
        let cache = self.path().join("cache").display().to_string();
        let calls = std::fs::read_to_string(self.path().join("calls")).unwrap();
        calls
            .lines()
            .map(|call| call.replace(&cache, "CACHE"))
            .collect()
    }
}
