//! Prints the plan before a run, and the summary after it.

use std::process::ExitCode;

use crate::need::Need;
use crate::part::Part;
use crate::plan::{Plan, Skipped};
use crate::result::{Failure, StepResult};

/// Prints each part with its group and its needs.
pub(crate) fn print_parts(parts: &[Part]) {
    for part in parts {
        println!(
            "{:<19} {:<6} {}",
            part.name,
            part.group.name(),
            part.purpose
        );
        if !part.needs.is_empty() {
            println!("{:<26} needs {}", "", list(part.needs));
        }
    }
}

/// Prints the parts that run, and those that are skipped.
pub(crate) fn print_plan(plan: &Plan) {
    println!("\nThese parts run:");
    for part in &plan.parts {
        println!("  {:<19} {}", part.name, part.purpose);
    }
    print_skipped(&plan.skipped);
}

fn print_skipped(skipped: &[Skipped]) {
    if !skipped.is_empty() {
        println!("\nThese parts are skipped on this machine:");
    }
    for Skipped { part, missing, .. } in skipped {
        println!("  {:<19} needs {}", part.name, list(missing));
    }
}

fn list(needs: &[Need]) -> String {
    let needs: Vec<_> = needs.iter().map(Need::to_string).collect();
    needs.join("; and ")
}

/// Prints durations, skipped parts, failures, and the last line `<N> passed, <M> failed`. Returns the exit code.
pub(crate) fn print_summary(steps: &[StepResult], skipped: &[Skipped]) -> ExitCode {
    println!("\nDuration of each step:");
    for step in steps {
        println!("{:>6} s  {}", step.duration.as_secs(), step.name);
    }
    let mut tests: Vec<_> = steps.iter().flat_map(|step| &step.tests).collect();
    tests.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
    println!("\nThe slowest tests:");
    for test in tests.iter().take(10) {
        println!("{:>6.0} s  {}", test.seconds, test.name);
    }
    print_skipped(skipped);

    let mut passed = 0;
    let mut failed = 0;
    for test in tests {
        if let Some(failure) = &test.failure {
            print_failure(&test.name, failure);
            failed += 1;
        } else {
            passed += 1;
        }
    }
    for skipped in skipped.iter().filter(|skipped| skipped.is_failure) {
        println!(
            "\nFAILED  {}\nThis part may not be skipped. It needs {}.",
            skipped.part.name,
            list(&skipped.missing)
        );
        failed += 1;
    }
    println!("\n{passed} passed, {failed} failed");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn print_failure(name: &str, failure: &Failure) {
    println!("\nFAILED  {name}");
    for line in failure.message.lines() {
        println!("    {line}");
    }
    if let Some(command) = &failure.command {
        println!("  Run again: {command}");
    }
    for path in &failure.logs {
        println!("  Logs:      {}", path.display());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::part;
    use crate::result::TestResult;

    fn step(failure: Option<&str>) -> StepResult {
        StepResult {
            name: "unit".to_owned(),
            duration: Duration::ZERO,
            tests: vec![TestResult {
                name: "test".to_owned(),
                failure: failure.map(|message| Failure::new(message.to_owned())),
                seconds: 0.0,
            }],
        }
    }

    fn skipped(is_failure: bool) -> Skipped {
        Skipped {
            part: &part::ALL[0],
            missing: vec![Need::Go],
            is_failure,
        }
    }

    #[test]
    fn failed_test_fails_the_run() {
        let steps = [step(None), step(Some(&"ä".repeat(2_000)))];
        assert_eq!(print_summary(&steps, &[]), ExitCode::FAILURE);
    }

    #[test]
    fn skipped_part_fails_the_run_only_if_it_was_required() {
        let steps = [step(None)];
        assert_eq!(print_summary(&steps, &[skipped(false)]), ExitCode::SUCCESS);
        assert_eq!(print_summary(&steps, &[skipped(true)]), ExitCode::FAILURE);
    }
}
