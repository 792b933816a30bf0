//! Command line of the operator.

use std::io::{ErrorKind, Write};

use anyhow::Context;
use clap::{Parser, Subcommand};
use warren_operator::platform::logging;
use warren_operator::run;
use warren_operator::run::config::Config;

/// Kubernetes operator for the Warren message queue.
#[derive(Parser)]
#[command(name = "warren-operator", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the operator until SIGTERM or SIGINT.
    Run(Box<Config>),
    /// Print the CustomResourceDefinitions as YAML.
    Crds,
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        Command::Run(config) => {
            logging::start(&config.log, config.log_format).context("invalid filter in --log")?;
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .enable_all()
                .build()?;
            Ok(runtime.block_on(run::run(*config))?)
        }
        Command::Crds => print(&warren_crds::crds_yaml()?),
    }
}

/// Prints to standard output. A reader such as `head` may close it early, which is no error.
fn print(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("failed to write to standard output"),
    }
}
