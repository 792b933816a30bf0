//! The results of tests and commands.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

/// The results of one step of a run: the compilation, one run of nextest, or a part with commands.
#[derive(Debug)]
pub(crate) struct StepResult {
    pub(crate) name: String,
    pub(crate) duration: Duration,
    pub(crate) tests: Vec<TestResult>,
}

/// The result of one test or command.
#[derive(Debug)]
pub(crate) struct TestResult {
    pub(crate) name: String,
    pub(crate) failure: Option<Failure>,
    pub(crate) seconds: f64,
}

/// The entry of a failed test in the summary.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// The command that runs the test again.
    pub(crate) command: Option<String>,
    /// Files and directories with the output of the test, and with the logs of its brokers and pods.
    pub(crate) logs: Vec<PathBuf>,
}

impl Failure {
    pub(crate) fn new(message: String) -> Self {
        Self {
            message,
            command: None,
            logs: Vec::new(),
        }
    }
}

impl StepResult {
    pub(crate) fn has_failed(&self) -> bool {
        self.tests.iter().any(|test| test.failure.is_some())
    }
}

impl TestResult {
    /// The result of something that could not run.
    pub(crate) fn failed(name: String, reason: String) -> Self {
        Self {
            name,
            failure: Some(Failure::new(reason)),
            seconds: 0.0,
        }
    }

    /// The result of a command whose output the user has seen.
    pub(crate) fn of_command(name: String, status: ExitStatus, seconds: f64) -> Self {
        let failure = if status.success() {
            None
        } else {
            Some(Failure::new(format!(
                "The command ended with {status}. Its output is above."
            )))
        };
        Self {
            name,
            failure,
            seconds,
        }
    }
}
