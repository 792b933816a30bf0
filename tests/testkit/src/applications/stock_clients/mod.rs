//! An image with a program for each of three stock AMQP clients: amqplib for Node, and RabbitMQ's
//! clients for Java and Go.
//!
//! The programs connect to localhost without credentials, and have no code for lost connections.
//! Their arguments are two queues. A program publishes the numbers from 1 to both queues, and
//! consumes the first queue until another program publishes `stop` there. It prints `running`, and at
//! its end the number of publishes for each queue, of redelivered messages, and of repeated messages
//! that were not marked as redelivered.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use warren_images::{Configuration, Image};

use crate::applications::debian::{remove_if_there, unpack_packages};
use crate::cache::{Lock, cache_directory};
use crate::machine::nodejs;
use crate::third_party::suite::put;
use crate::third_party::{go, java};

/// Name of the image, which has no entrypoint.
pub const NAME: &str = "warrenmq/clients:test";

/// The command line of each program, without the queues.
pub const PROGRAMS: [(&str, &[&str]); 3] = [
    ("node", &["/usr/bin/node", "/clients/client.mjs"]),
    (
        "java",
        &[
            "/opt/java/bin/java",
            "-cp",
            "/clients/jars/*:/clients",
            "Client",
        ],
    ),
    ("go", &["/clients/client"]),
];

/// The client for Node, with its version.
pub const NODE_PACKAGE: &str = "amqplib@2.4.6";
const NODE_PROGRAM: &str = include_str!("client.mjs");
const JAVA_POM: &str =
    include_str!("../../../../compatibility/conformance/programs/java/client.xml");
const JAVA_PROGRAM: &str = include_str!("Client.java");
/// The `go.mod` of a program with RabbitMQ's client for Go.
pub const GO_MODULE: &str =
    "module client\n\ngo 1.27\n\nrequire github.com/rabbitmq/amqp091-go v1.17.0\n";
const GO_PROGRAM: &str = include_str!("client.go");

/// Returns the archive in the cache. Builds it in about two minutes if it is missing or outdated.
///
/// # Errors
/// This machine is no Debian, or a package cannot be fetched.
pub fn archive() -> Result<PathBuf> {
    let directory = cache_directory()?.join("clients-image");
    let archive = directory.join("clients.tar");
    let marker = directory.join("recipe");
    let _lock = Lock::of(
        &directory.join("lock"),
        "another run makes the clients' image",
    )?;
    let recipe = [
        NODE_PACKAGE,
        NODE_PROGRAM,
        JAVA_POM,
        JAVA_PROGRAM,
        GO_MODULE,
        GO_PROGRAM,
    ]
    .concat();
    if !std::fs::read_to_string(&marker).is_ok_and(|built| built == recipe) {
        eprintln!("making the image {NAME}");
        let root = directory.join("root");
        unpack_packages(&["nodejs"], &root)?;
        install_clients(&root.join("clients"))?;
        java::add_runtime(&root)?;
        Image::of_tree(NAME, &root, Configuration::default())?.write(&archive)?;
        remove_if_there(&root)?;
        std::fs::write(&marker, recipe).context("write the recipe of the image")?;
    }
    Ok(archive)
}

fn install_clients(directory: &Path) -> Result<()> {
    put(directory, "client.mjs", NODE_PROGRAM)?;
    nodejs::install(directory, NODE_PACKAGE)?;
    java::compile(directory, JAVA_POM, "Client", JAVA_PROGRAM)?;
    go::build(directory, GO_MODULE, GO_PROGRAM, "client")
}
