//! Compares the answers of Warren and RabbitMQ to the same random scripts. [`migration`] moves queues from one to the other,
//! [`shovels`] compares their shovels, and [`limits`] measures their ways to keep an order for each key.
//!
//! Each run uses the same scripts, so that a failure points to a change. `WARREN_SEED` and
//! `WARREN_SCRIPTS` select other and more scripts. The test shortens a script with different
//! answers before it prints the script.

mod known;
mod limits;
mod migration;
mod player;
mod script;
mod shop;
mod shovels;
mod text;
mod values;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use player::{Addresses, Player};
use script::Step;
use warren_storage::Random;
use warren_testkit::sample::{first_seed, sample_size};
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, DataDirectory};

/// Seed of the first script. Each next script adds one.
const SEED: u64 = 1;
/// Number of scripts in a quick sample and in a full one.
const SCRIPTS: (u64, u64) = (15, 60);
/// Number of steps in a script.
const STEPS: usize = 40;

/// Permits features that RabbitMQ deprecates but still permits by default.
const CONFIG: &str = "deprecated_features.permit.transient_nonexcl_queues = true\n\
                      deprecated_features.permit.global_qos = true";

/// Time without changes after which the test considers queues stable. Queues with dead letters need
/// it.
const SETTLE_TIME: Duration = Duration::from_millis(30);
/// [`SETTLE_TIME`] for the confirmation of a difference, because a busy machine may be slower.
const LONG_SETTLE_TIME: Duration = Duration::from_secs(1);

/// Warren and RabbitMQ.
struct Brokers {
    warren: Addresses,
    rabbitmq: Addresses,
    /// Number of runs, which gives each run its own names.
    runs: u64,
}

/// Result of a comparison.
enum Verdict {
    Same,
    /// Different for a documented reason.
    Known(&'static str),
    Different {
        step: usize,
        warren: Vec<String>,
        rabbitmq: Vec<String>,
    },
}

impl Brokers {
    fn compare(&mut self, script: &[Step], settle_time: Duration) -> Result<Verdict> {
        self.runs += 1;
        let prefix = format!("run-{}-", self.runs);
        let mut warren = Player::new(self.warren, &prefix, script, settle_time)?;
        let mut rabbitmq = Player::new(self.rabbitmq, &prefix, script, settle_time)?;
        for (number, step) in script.iter().enumerate() {
            let seen = warren.perform(step)?;
            let expected = rabbitmq.perform(step)?;
            if seen != expected {
                return Ok(match known::reason(&script[..=number], &seen, &expected) {
                    Some(reason) => Verdict::Known(reason),
                    None => Verdict::Different {
                        step: number,
                        warren: seen,
                        rabbitmq: expected,
                    },
                });
            }
        }
        Ok(Verdict::Same)
    }

    /// Removes steps as long as the answers still differ, and returns the shortest script.
    fn shorten(&mut self, mut script: Vec<Step>) -> Result<Vec<Step>> {
        let mut at = script.len();
        while at > 0 {
            at -= 1;
            let mut shorter = script.clone();
            shorter.remove(at);
            if let Verdict::Different { step, .. } = self.compare(&shorter, SETTLE_TIME)? {
                shorter.truncate(step + 1);
                at = at.min(shorter.len());
                script = shorter;
            }
        }
        Ok(script)
    }

    fn describe(&mut self, script: &[Step]) -> Result<String> {
        let mut text = String::new();
        for step in script {
            writeln!(
                text,
                "  {}.{} {:?}",
                step.channel_id.connection, step.channel_id.channel, step.action
            )?;
        }
        if let Verdict::Different {
            warren, rabbitmq, ..
        } = self.compare(script, SETTLE_TIME)?
        {
            writeln!(
                text,
                "  RabbitMQ:\n    {}\n  Warren:\n    {}",
                rabbitmq.join("\n    "),
                warren.join("\n    ")
            )?;
        }
        Ok(text)
    }
}

#[test]
fn random_scripts_get_the_same_answers_as_from_rabbitmq() -> Result<()> {
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .and_then(|number| number.parse::<u64>().ok())
    };
    let seed = first_seed(SEED);
    let scripts = number("WARREN_SCRIPTS").unwrap_or_else(|| sample_size(SCRIPTS.0, SCRIPTS.1));
    println!(
        "seed {seed}; to repeat: WARREN_SEED={seed} cargo test --workspace --test differential"
    );
    let rabbitmq = Server::start_with_management_and(&Chroot::of_rabbitmq()?, CONFIG)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut pair = Brokers {
        warren: Addresses {
            amqp: broker.address,
            management: broker.management,
        },
        rabbitmq: Addresses {
            amqp: rabbitmq.address,
            management: rabbitmq.management.context("it has a management API")?,
        },
        runs: 0,
    };
    let mut known = BTreeMap::new();
    let mut different = Vec::new();
    let mut steps = 0;
    let mut unsteady = 0;
    for number in 0..scripts {
        let script = script::script(&mut Random(seed.wrapping_add(number)), STEPS);
        match pair.compare(&script, SETTLE_TIME)? {
            Verdict::Same => steps += script.len(),
            Verdict::Known(reason) => *known.entry(reason).or_insert(0) += 1,
            // Some of RabbitMQ's answers vary. Only a difference in two runs counts.
            Verdict::Different { step, .. }
                if !matches!(
                    pair.compare(&script[..=step], LONG_SETTLE_TIME)?,
                    Verdict::Different { .. }
                ) =>
            {
                unsteady += 1;
            }
            Verdict::Different { step, .. } => {
                let shortened = pair.shorten(script[..=step].to_vec())?;
                let described = pair.describe(&shortened)?;
                println!("script {number}:\n{described}");
                different.push(described);
            }
        }
    }
    println!(
        "{scripts} scripts, {steps} steps in those answered alike; {unsteady} unsteady; known differences: {known:?}"
    );
    ensure!(
        different.is_empty(),
        "{} scripts were answered differently",
        different.len()
    );
    Ok(())
}
