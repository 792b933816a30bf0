//! RabbitMQ's client for Java, and Spring AMQP. Their own tests are not published and need
//! rabbitmqctl, so the suites run programs from this repository.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::java;
use warren_testkit::third_party::suite::{Quick, Run, Suite, cases_of};

pub(crate) const CLIENT: Suite = Suite {
    name: "java-client",
    version: "5.32.0",
    covers: "the six tutorials, confirms and returns, exceptions, exchange to exchange, quorum queues, recovery",
    rabbitmq: CaseCounts {
        passed: 14,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::None,
    manages: false,
    install: |to| java::compile(to.directory, CLIENT_POM, "Tutorials", TUTORIALS),
    recipe: &[CLIENT_POM, TUTORIALS],
    run: |run| launch(run, "Tutorials"),
};

pub(crate) const SPRING: Suite = Suite {
    name: "spring-rabbit",
    version: "3.2.8",
    covers: "RabbitAdmin, RabbitTemplate, both kinds of listener container, correlated confirms, retries and dead letters",
    rabbitmq: CaseCounts {
        passed: 6,
        failed: 0,
        skipped: 0,
    },
    left_out: &[],
    limit: Duration::from_secs(300),
    quick: Quick::None,
    manages: false,
    install: |to| java::compile(to.directory, SPRING_POM, "Spring", LISTENERS),
    recipe: &[SPRING_POM, LISTENERS],
    run: |run| launch(run, "Spring"),
};

const TUTORIALS: &str = include_str!("../programs/java/Tutorials.java");
const LISTENERS: &str = include_str!("../programs/java/Spring.java");
const CLIENT_POM: &str = include_str!("../programs/java/client.xml");
const SPRING_POM: &str = include_str!("../programs/java/spring.xml");

fn launch(run: &Run<'_>, program: &str) -> Result<Vec<Case>> {
    cases_of(
        Command::new("java")
            .args(["-cp", "jars/*:.", program])
            .current_dir(run.directory),
    )
}
