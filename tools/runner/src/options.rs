//! The options of a run, and the command that repeats some of its tests.

use clap::Args;
use warren_host::sample::SEED_VARIABLE;

/// The environment variables that select the inputs of tests. Their values are numbers.
const SCENARIO_VARIABLES: [&str; 6] = [
    SEED_VARIABLE,
    "WARREN_HOURS",
    "WARREN_KILLS",
    "WARREN_REPLICAS",
    "WARREN_SCRIPTS",
    "WARREN_SEEDS",
];

/// The options that apply to all parts.
#[derive(Debug, Default, Args)]
pub(crate) struct Options {
    /// Take full samples: more kills, more random scripts, whole suites of other projects.
    #[arg(long)]
    pub(crate) full: bool,
    /// Run only the test with this name, such as `module::test`, of one part. A `*` matches any text.
    #[arg(long, value_parser = test_name)]
    pub(crate) only: Option<String>,
    /// The [`SCENARIO_VARIABLES`] that are set, each as `NAME=value`.
    #[arg(skip = scenario())]
    scenario: Vec<String>,
}

impl Options {
    /// Returns the command that runs these parts, or one of their tests, with the same samples and the same seed.
    pub(crate) fn command(&self, parts: &[&str], test: Option<&str>) -> String {
        let mut words = self.scenario.clone();
        let recipe = if self.full { "test-all" } else { "test" };
        words.push(match parts {
            [part] => format!("make {recipe} PARTS={part}"),
            _ => format!("make {recipe} PARTS=\"{}\"", parts.join(" ")),
        });
        if let Some(test) = test {
            words.push(format!("ONLY={test}"));
        }
        words.join(" ")
    }
}

/// Rejects the characters that have a meaning in nextest's filters.
fn test_name(text: &str) -> Result<String, &'static str> {
    let is_valid = |character: char| character.is_alphanumeric() || "_:*".contains(character);
    if !text.chars().all(is_valid) {
        return Err(
            "the name of a test has only letters, digits, `_` and `::`; a `*` matches any text",
        );
    }
    Ok(text.to_owned())
}

fn scenario() -> Vec<String> {
    let mut assignments = Vec::new();
    for name in SCENARIO_VARIABLES {
        if let Ok(value) = std::env::var(name) {
            assignments.push(format!("{name}={value}"));
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_has_the_samples_and_the_seed_of_the_run() {
        assert_eq!(
            Options::default().command(&["unit", "broker"], None),
            "make test PARTS=\"unit broker\""
        );
        let options = Options {
            full: true,
            only: None,
            scenario: vec!["WARREN_SEED=7".to_owned()],
        };
        assert_eq!(
            options.command(&["faults"], Some("disk::fails")),
            "WARREN_SEED=7 make test-all PARTS=faults ONLY=disk::fails"
        );
    }
}
