//! The container image without a container engine: the program runs with the settings of the Dockerfile, and clients
//! have an address that is not a loopback address, as through a published port.

mod sidecar;

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::thread;

use anyhow::{Context, Result, ensure};
use rustix::fs::{XattrFlags, setxattr};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;
use warren_amqp::ToClient;
use warren_images::{Configuration, USER, capability_attribute};
use warren_testkit::machine::packages::install_missing;
use warren_testkit::release::{VOLUME, VOLUME_CAPABILITIES, workspace};
use warren_testkit::{Broker, Connection, HANG, test_logs, to_queue, wait_until};

/// An address of the container that is not a loopback address. Clients that connect to it have it as their own.
const ADDRESS: &str = "192.0.2.1";

/// Prepares the network, the root directory `$1` and the volume `$VOLUME`, and runs the program as the user `$0`.
const START: &str = "if [ \"$VOLUME\" ]; then \
                         mkdir -p \"$1/$VOLUME\" && \
                         mount -t tmpfs -o uid=65532,gid=65532 tmpfs \"$1/$VOLUME\" && \
                         mkdir \"$1/$VOLUME/mnesia\"; \
                     fi && \
                     ip link set lo up && ip address add 192.0.2.1/32 dev lo && \
                     mount --rbind /proc \"$1/proc\" && mount --rbind /dev \"$1/dev\" && \
                     exec chroot --userspec=\"$0\" \"$@\"";

/// The image has no shell. A command that begins with this one gets it from this machine, and replaces the entry point.
const SHELL: &str = "/bin/bash-static";

/// A running container.
struct Container {
    /// The root directory with the volume.
    root: TempDir,
    image: Configuration,
    process: Child,
    log: PathBuf,
}

impl Container {
    /// Starts the image as `docker run -e VARIABLES IMAGE ARGUMENTS`, and waits for the broker.
    fn start(variables: &[(&str, &str)], arguments: &[&str]) -> Result<Self> {
        let container = Self::spawn(variables, arguments, USER)?;
        // The port is open before the broker has started.
        let greet = |address| Connection::raw(address)?.greet();
        wait_until(HANG, || Ok(container.inside(greet).is_ok()))
            .context("the broker does not answer")?;
        Ok(container)
    }

    /// Starts the image with a volume that belongs to the user `owner`.
    fn spawn(variables: &[(&str, &str)], arguments: &[&str], owner: u32) -> Result<Self> {
        let image = Configuration::of_dockerfile(&workspace().join("deploy/Dockerfile"), "broker")?;
        let root = TempDir::with_prefix("warren-container-")?;
        for directory in ["proc", "dev"] {
            std::fs::create_dir(root.path().join(directory))?;
        }
        let program = Broker::command(&["serve"])?;
        let entrypoint = root
            .path()
            .join(image.entrypoint[0].trim_start_matches('/'));
        std::fs::hard_link(program.get_program(), &entrypoint)
            .or_else(|_| std::fs::copy(program.get_program(), &entrypoint).map(drop))?;
        let volume = root.path().join(VOLUME);
        std::fs::copy(
            Path::new(program.get_program()).with_file_name(VOLUME),
            &volume,
        )?;
        let capabilities = capability_attribute(VOLUME_CAPABILITIES);
        setxattr(
            &volume,
            "security.capability",
            &capabilities,
            XattrFlags::empty(),
        )?;
        for link in [
            "usr/sbin/rabbitmq-diagnostics",
            "usr/sbin/rabbitmq-server",
            "usr/sbin/rabbitmqctl",
        ] {
            let link = root.path().join(link);
            std::fs::create_dir_all(link.parent().context("it is in a directory")?)?;
            symlink(&image.entrypoint[0], link)?;
        }
        for volume in &image.volumes {
            let directory = root.path().join(volume.trim_start_matches('/'));
            std::fs::create_dir_all(&directory)?;
            chown(&directory, Some(owner), Some(owner))?;
        }
        // `chroot` as the image's user has to pass the directory.
        chown(root.path(), Some(USER), Some(USER))?;
        let mut command = image.entrypoint.clone();
        if arguments.is_empty() {
            command.extend(image.command.clone());
        } else if arguments[0] == SHELL {
            install_missing(&[(SHELL, "bash-static")])?;
            std::fs::create_dir(root.path().join("bin"))?;
            std::fs::copy(SHELL, root.path().join(&SHELL[1..]))?;
            command.clear();
        }
        let log = test_logs::next_path("broker")?.unwrap_or_else(|| root.path().join("broker.log"));
        let mut container = Command::new("unshare");
        container
            .args(["--net", "--mount", "sh", "-c", START, &image.user])
            .arg(root.path())
            .args(command)
            .args(arguments);
        let process = with_environment(&mut container, &image, variables)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()
            .context("start a container: this needs root and util-linux")?;
        Ok(Self {
            root,
            image,
            process,
            log,
        })
    }

    /// Runs a client in the network of the container.
    fn inside<T: Send>(&self, client: impl FnOnce(SocketAddr) -> Result<T> + Send) -> Result<T> {
        let network = format!("/proc/{}/ns/net", self.process.id());
        // `unshare` changes the network shortly after its start.
        wait_until(HANG, || {
            Ok(std::fs::read_link(&network)? != std::fs::read_link("/proc/self/ns/net")?)
        })?;
        let network = File::open(network)?;
        let connect = move || {
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(network.as_fd(), kind)?;
            client(format!("{ADDRESS}:5672").parse()?)
        };
        // The thread ends with the client, because it cannot return to the network of the test.
        thread::scope(|scope| scope.spawn(connect).join().expect("no panic"))
    }

    /// Runs `docker exec CONTAINER warren ARGUMENTS`, and returns its output.
    fn exec(&self, variables: &[(&str, &str)], arguments: &[&str]) -> Result<String> {
        self.run(&self.image.entrypoint[0], variables, arguments)
    }

    /// Runs `docker exec CONTAINER PROGRAM ARGUMENTS`, and returns its output.
    fn run(&self, program: &str, variables: &[(&str, &str)], arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--mount", "--target"])
            .args([&self.process.id().to_string(), "chroot"])
            .arg(format!("--userspec={}", self.image.user))
            .arg(self.root.path())
            .arg(program)
            .args(arguments);
        let output = with_environment(&mut command, &self.image, variables).output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8(text)?;
        ensure!(output.status.success(), "{arguments:?}: {text}");
        Ok(text)
    }

    /// Stops the container and returns its log.
    fn stop(mut self) -> Result<String> {
        self.process.kill()?;
        self.log()
    }

    /// Waits for the end of the broker, and returns its log.
    fn log(&mut self) -> Result<String> {
        self.process.wait()?;
        std::fs::read_to_string(&self.log).context("read the log of the container")
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // This fails only if the process has ended.
        self.process.kill().ok();
        if let Ok(log) = self.log() {
            eprint!("{log}");
        }
    }
}

/// Sets the variables of the image and those of `-e`, and no others.
fn with_environment<'c>(
    command: &'c mut Command,
    image: &Configuration,
    variables: &[(&str, &str)],
) -> &'c mut Command {
    command
        .env_clear()
        .env(
            "PATH",
            "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        )
        .envs(image.env.iter().filter_map(|text| text.split_once('=')))
        .envs(variables.iter().copied())
}

/// Publishes a persistent message, and waits until it is on disk.
fn publish(mut client: Connection) -> Result<()> {
    client.confirm_select()?;
    client.declare_queue("hello", true, false)?;
    client.publish(to_queue("hello"), true, b"Hello!")?;
    client.expect(1, |method| matches!(method, ToClient::BasicAck(_)))
}

#[test]
fn image_accepts_guest_through_a_published_port() -> Result<()> {
    for arguments in [
        &[][..],
        &["serve"],
        &[
            "serve",
            "--log-format",
            "json",
            "--set",
            "log.segment_bytes=4194304",
        ],
    ] {
        let container = Container::start(&[], arguments)?;
        container.inside(|address| publish(Connection::with_channel(address)?))?;
        let volume = container.root.path().join(&container.image.volumes[0][1..]);
        ensure!(volume.join("log").is_dir(), "the log is not in the volume");
        let queues = container.exec(&[], &["queues", "name", "messages"])?;
        ensure!(queues == "NAME   MESSAGES\nhello  1\n", "{queues}");
        let check = ["-q", "ping"];
        let answer = container.run("rabbitmq-diagnostics", &[], &check)?;
        ensure!(answer == "Ping succeeded\n", "{answer}");
        let shown = container.exec(&[], &["config", "show", "--origin"])?;
        let origin = "data_dir = \"/var/lib/warren\"  # container defaults\n";
        ensure!(shown.contains(origin), "{shown}");
        let log = container.stop()?;
        ensure!(log.contains("set WARREN_DEFAULT_USER"), "{log}");
    }
    Ok(())
}

#[test]
fn volume_of_rabbitmqs_image_gets_the_messages() -> Result<()> {
    let container = Container::start(&[("VOLUME", "var/lib/rabbitmq")], &[])?;
    container.inside(|address| publish(Connection::with_channel(address)?))?;
    let shown = container.exec(&[], &["config", "show", "--origin"])?;
    let origin = "data_dir = \"/var/lib/rabbitmq/warren\"  # container defaults\n";
    ensure!(shown.contains(origin), "{shown}");
    let log = container.stop()?;
    for line in [
        "contains a RabbitMQ data directory",
        "Server startup complete",
    ] {
        ensure!(log.contains(line), "{line} is not in {log}");
    }
    Ok(())
}

#[test]
fn image_takes_user_and_virtual_host_from_rabbitmqs_variables() -> Result<()> {
    let variables = [
        ("RABBITMQ_DEFAULT_USER", "shop"),
        ("RABBITMQ_DEFAULT_PASS", "canary-90d1"),
        ("RABBITMQ_DEFAULT_VHOST", "orders"),
    ];
    let container = Container::start(&variables, &[])?;
    container.inside(|address| {
        publish(Connection::open_as(
            address,
            "shop",
            "canary-90d1",
            "orders",
        )?)?;
        let guest = Connection::with_channel(address);
        ensure!(guest.is_err(), "guest can log in");
        let wrong = Connection::open_as(address, "shop", "guest", "orders");
        ensure!(wrong.is_err(), "any password is accepted");
        Ok(())
    })?;
    let shown = container.exec(&variables, &["config", "show", "--origin"])?;
    let status = container.exec(&variables, &["status", "--json"])?;
    let log = container.stop()?;
    for text in [shown, status, log] {
        ensure!(!text.contains("canary"), "{text}");
    }
    Ok(())
}

#[test]
fn volume_of_root_keeps_the_messages() -> Result<()> {
    let container = Container::spawn(&[], &[], 0)?;
    wait_until(HANG, || Ok(container.inside(Connection::raw).is_ok()))?;
    container.inside(|address| publish(Connection::with_channel(address)?))?;
    let volume = container.root.path().join(&container.image.volumes[0][1..]);
    ensure!(
        volume.metadata()?.uid() == USER,
        "the volume has another owner"
    );
    container.stop().map(drop)
}

#[test]
fn broker_names_the_remedy_for_a_directory_of_root() -> Result<()> {
    let log = Container::spawn(&[], &["serve", "--data-dir", "/usr"], USER)?.log()?;
    ensure!(log.contains("/usr belongs to user 0"), "{log}");
    ensure!(log.contains("`chown -R 65532 DIRECTORY`"), "{log}");
    ensure!(log.contains("-v VOLUME:/data"), "{log}");
    Ok(())
}

/// Creates a user when the broker has started.
const ADD_USER: &str = "rabbitmqctl wait --timeout 60 $RABBITMQ_PID_FILE; rabbitmqctl add_user app secret 2>/dev/null; \
                        rabbitmqctl set_permissions -p / app '.*' '.*' '.*'";

#[test]
fn start_command_creates_a_user_beside_the_broker() -> Result<()> {
    // The last two scripts start the broker a second time, after they have written a file.
    for (script, runs_on) in [
        (format!("set -e\n({ADD_USER}) &\nrabbitmq-server $@"), true),
        (
            format!(
                "rabbitmq-server & {ADD_USER}; rabbitmqctl stop; wait; echo done >/var/lib/warren/done; exec rabbitmq-server"
            ),
            false,
        ),
        (
            format!(
                "rabbitmq-server -detached; {ADD_USER}; rabbitmqctl stop; echo done >/var/lib/warren/done; rabbitmq-server"
            ),
            false,
        ),
    ] {
        let container = Container::start(&[], &[SHELL, "-c", &script])?;
        let done = container.root.path().join("var/lib/warren/done");
        wait_until(HANG, || Ok(runs_on || done.exists())).context(script.clone())?;
        let log_in = |address| Connection::open_as(address, "app", "secret", "/");
        wait_until(HANG, || Ok(container.inside(log_in).is_ok())).context(script)?;
    }
    Ok(())
}

/// Runs a command of this host in `directory`. The container's network lets it use the default port.
fn run_on_host(container: &Container, directory: &Path, arguments: &[&str]) -> Result<Output> {
    container.inside(|_| {
        Ok(Broker::command(arguments)?
            .current_dir(directory)
            .output()?)
    })
}

#[test]
fn command_without_a_data_directory_uses_the_default_port() -> Result<()> {
    let container = Container::start(&[], &[])?;
    container.exec(&[], &["create", "queue", "orders"])?;
    let elsewhere = TempDir::new()?;
    let output = run_on_host(&container, elsewhere.path(), &["queues"])?;
    ensure!(
        String::from_utf8_lossy(&output.stdout).contains("orders"),
        "{output:?}"
    );

    let output = run_on_host(
        &container,
        elsewhere.path(),
        &["rabbitmqctl", "list_queues"],
    )?;
    ensure!(
        !output.status.success(),
        "RabbitMQ's tools use only this host's node: {output:?}"
    );

    std::fs::create_dir(elsewhere.path().join("warren-data"))?;
    let output = run_on_host(&container, elsewhere.path(), &["queues"])?;
    ensure!(
        !output.status.success(),
        "no other broker answers for a stopped node: {output:?}"
    );
    Ok(())
}

#[test]
fn command_refuses_another_server_on_the_default_port() -> Result<()> {
    let ports = [
        "serve",
        "--metrics",
        "127.0.0.1:15672",
        "--management",
        "127.0.0.1:0",
    ];
    let container = Container::start(&[], &ports)?;
    let elsewhere = TempDir::new()?;
    let output = run_on_host(&container, elsewhere.path(), &["purge", "orders", "--yes"])?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(errors.contains("does not look like Warren"), "{output:?}");
    Ok(())
}
