//! The options that select the broker and the output of all commands.

use std::env;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::api::usage;
use crate::error::CommandError;
use crate::management_client::ManagementClient;

/// Prefixes of the environment variables that version 2 uses to select a broker or a virtual host.
const TARGET_VARIABLES: [&str; 5] = [
    "RABBITMQADMIN_API_PATH_PREFIX",
    "RABBITMQADMIN_BASE_URI",
    "RABBITMQADMIN_CONFIG_",
    "RABBITMQADMIN_NODE_",
    "RABBITMQADMIN_TARGET_",
];

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Virtual host. Default: all for lists and definitions, and otherwise `/`.
    #[arg(short = 'V', long)]
    pub(super) vhost: Option<String>,
    /// Output format. Default: table.
    #[arg(short, long)]
    format: Option<Format>,
    /// Print tables without borders or headers.
    #[arg(long, env = "RABBITMQADMIN_NON_INTERACTIVE_MODE")]
    pub(super) non_interactive: bool,
    /// Column to sort by.
    #[arg(short = 'S', long, value_name = "COLUMN")]
    pub(super) sort: Option<String>,
    /// Reverse the order of a list.
    #[arg(short = 'R', long)]
    pub(super) sort_reverse: bool,
    /// Suppress confirmations, and the header in tsv format.
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Seconds to wait for a response.
    #[arg(
        short,
        long,
        alias = "request-timeout",
        value_name = "SECONDS",
        default_value_t = 60
    )]
    timeout: u64,
    /// Unsupported. Parsed only to give a helpful error.
    #[arg(short, long, hide = true)]
    config: Option<String>,
    /// Unsupported. Parsed only to give a helpful error.
    #[arg(short = 'N', long, hide = true)]
    node: Option<String>,
    #[command(
        flatten,
        next_help_heading = "Another broker than the node on this host"
    )]
    server: Option<Server>,
}

#[derive(Debug, Args)]
struct Server {
    /// Host of the management API. Default: localhost.
    #[arg(short = 'H', long, alias = "hostname")]
    host: Option<String>,
    /// Management API port. Default: 15672, or 15671 with TLS.
    #[arg(short = 'P', long)]
    port: Option<u16>,
    /// Path prefix, if the API is behind a reverse proxy.
    #[arg(long, value_name = "PATH")]
    path_prefix: Option<String>,
    /// Connect with HTTPS.
    #[arg(short = 's', long, alias = "ssl", env = "RABBITMQADMIN_USE_TLS")]
    use_tls: bool,
    /// URL of the management API, instead of the four options above.
    #[arg(short = 'U', long, value_name = "URL", conflicts_with_all = ["host", "port", "path_prefix", "use_tls"])]
    base_uri: Option<String>,
    /// CA bundle (PEM) for verifying the server. Default: the system trust store.
    #[arg(long, alias = "ssl-ca-cert-file", value_name = "FILE")]
    tls_ca_cert_file: Option<PathBuf>,
    /// User to log in as. Default: guest.
    #[arg(short, long, alias = "user", env = "RABBITMQADMIN_USERNAME")]
    username: Option<String>,
    /// Password to log in with. Default: guest.
    #[arg(
        short,
        long,
        allow_hyphen_values = true,
        env = "RABBITMQADMIN_PASSWORD",
        hide_env_values = true
    )]
    password: Option<String>,
}

/// The value of `--format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum Format {
    /// A table with borders.
    Table,
    /// Tab-separated columns.
    Tsv,
    /// JSON in one line.
    RawJson,
    /// Indented JSON.
    PrettyJson,
    /// All names on one line, for use in a shell loop.
    Bash,
}

impl Options {
    pub(super) fn format(&self) -> Format {
        match self.format {
            Some(format) => format,
            None if self.non_interactive => Format::Tsv,
            None => Format::Table,
        }
    }

    /// Returns a client for the server that the options name, or for the node on this host.
    ///
    /// # Errors
    /// A configuration file or variable for the real `rabbitmqadmin` exists. It may select another broker or virtual host, so ignoring it
    /// could change the wrong one.
    pub(super) fn client(&self) -> Result<ManagementClient, CommandError> {
        if let Some(source) = self.find_configuration() {
            return Err(usage(
                format!(
                    "{source} is not supported, and ignoring it could select the wrong broker or virtual host"
                ),
                "remove it, and use --host, --port, --vhost, --username and --password",
            ));
        }
        let client = ManagementClient::of_this_host(self.timeout);
        let Some(server) = &self.server else {
            return Ok(client);
        };
        let url = server.url();
        if url.contains('@') {
            return Err(usage(
                "the URL contains a user name or a password",
                "use --username and --password",
            ));
        }
        Ok(client.of_server(
            url,
            server.username.as_deref().unwrap_or("guest"),
            server.password.as_deref().unwrap_or("guest"),
            server.tls_ca_cert_file.as_deref(),
        ))
    }

    fn find_configuration(&self) -> Option<String> {
        if self.config.is_some() {
            return Some("--config".to_owned());
        }
        if self.node.is_some() {
            return Some("--node".to_owned());
        }
        for (name, _) in env::vars_os() {
            let name = name.to_string_lossy();
            if TARGET_VARIABLES
                .iter()
                .any(|prefix| name.starts_with(prefix))
            {
                return Some(format!("the variable {name}"));
            }
        }
        let file = env::home_dir()?.join(".rabbitmqadmin.conf");
        file.exists()
            .then(|| format!("the file {}", file.display()))
    }
}

impl Server {
    fn url(&self) -> String {
        if let Some(url) = &self.base_uri {
            return url.clone();
        }
        let (scheme, port) = if self.use_tls {
            ("https", 15671)
        } else {
            ("http", 15672)
        };
        let host = self.host.as_deref().unwrap_or("localhost");
        let port = self.port.unwrap_or(port);
        let path = self.path_prefix.as_deref().unwrap_or_default();
        format!("{scheme}://{host}:{port}/{}", path.trim_start_matches('/'))
    }
}
