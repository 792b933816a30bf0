//! `image`: writes the container images of tests without a container engine. `make image` builds those of Warren.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use warren_tools::earlier_release::broker_image;
use warren_tools::image::{Architecture, Image, pika};

/// Write container images for `docker load`, `ctr images import` and `kind load image-archive`.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Build the broker's image of an earlier commit, which tests of upgrades use.
    Earlier {
        /// The commit, as for git.
        commit: String,
    },
    /// Build the image of Python with pika, warrenmq/pika:test.
    Pika {
        /// Archive to write.
        #[arg(long)]
        out: PathBuf,
    },
    /// Build an image of any static binary.
    Program(Program),
}

#[derive(Args)]
struct Program {
    /// Static binary, which becomes the entrypoint.
    #[arg(long)]
    binary: PathBuf,
    /// Repository and tag, such as warrenmq/broker:0.1.0.
    #[arg(long)]
    name: String,
    /// Archive to write.
    #[arg(long)]
    out: PathBuf,
    /// First arguments of the binary.
    #[arg(long = "argument", value_name = "WORD", allow_hyphen_values = true)]
    arguments: Vec<String>,
    /// Environment variables.
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Labels.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = name_and_value)]
    labels: Vec<(String, String)>,
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        Command::Earlier { commit } => print(broker_image(&commit)?.display()),
        Command::Pika { out } => {
            std::fs::copy(pika::archive()?, &out)
                .with_context(|| format!("write {}", out.display()))?;
            Ok(())
        }
        Command::Program(program) => of_program(program),
    }
}

fn of_program(program: Program) -> Result<()> {
    let Program {
        binary,
        name,
        out,
        arguments,
        env,
        labels,
    } = program;
    let mut image = Image::of_binary(&name, &binary, Architecture::host()?)?;
    image.configuration.entrypoint.extend(arguments);
    image.configuration.env = env;
    image.configuration.labels = labels.into_iter().collect();
    let digest = image.write(&out)?;
    print(format_args!("{name} {digest}"))
}

fn print(line: impl std::fmt::Display) -> Result<()> {
    writeln!(std::io::stdout(), "{line}").context("write to standard output")
}

fn name_and_value(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}
