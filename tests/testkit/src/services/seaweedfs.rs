//! SeaweedFS, the S3 server of the tests. Debian has no package of it, so it comes from conda-forge.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;

use crate::command::tail;
use crate::machine::process::{HANG, retry};
use crate::machine::reserved_port::ReservedPort;
use crate::{conda, test_logs};

/// The bucket that the server has at its start.
pub const BUCKET: &str = "backups";

/// The access key of the user.
pub const ACCESS_KEY: &str = "warren";

/// The secret key of this user.
pub const SECRET_KEY: &str = "secret-of-the-tests";

/// The servers in the process. Each has a port for HTTP and one for gRPC.
const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running server with an empty bucket. Dropping the value ends it and removes its data.
#[derive(Debug)]
pub struct SeaweedFs {
    process: Child,
    /// Two ports for each of [`SERVERS`].
    ports: Vec<[ReservedPort; 2]>,
    https: ReservedPort,
    /// The self-signed certificate for HTTPS, in PEM.
    certificate: String,
    _directory: TempDir,
}

impl SeaweedFs {
    /// Starts the server on loopback addresses, and waits until it stores data.
    ///
    /// # Errors
    /// The program cannot be installed, or does not start.
    pub fn start() -> Result<Self> {
        let directory = TempDir::with_prefix("warren-s3-")?;
        let certificate = write_credentials(directory.path())?;
        let https = ReservedPort::new()?;
        let mut command = Command::new(conda::SEAWEEDFS.install()?);
        command.current_dir(directory.path()).args(ARGUMENTS);
        command.arg(format!("-s3.port.https={}", https.address.port()));
        let mut ports = Vec::new();
        for server in SERVERS {
            let [http, grpc] = [ReservedPort::new()?, ReservedPort::new()?];
            command.arg(format!("-{server}.port={}", http.address.port()));
            command.arg(format!("-{server}.port.grpc={}", grpc.address.port()));
            ports.push([http, grpc]);
        }
        let log =
            test_logs::next_path("seaweedfs")?.unwrap_or_else(|| directory.path().join("log"));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let process = command.stderr(File::create(&log)?).spawn();
        let server = Self {
            process: process.context("start SeaweedFS")?,
            ports,
            https,
            certificate,
            _directory: directory,
        };
        retry(HANG, || server.create_bucket()).with_context(|| tail(&log))?;
        Ok(server)
    }

    /// Returns the address of the S3 API.
    pub fn address(&self) -> SocketAddr {
        self.ports[3][0].address
    }

    /// Returns the URL of the S3 API with TLS, and its certificate in PEM.
    pub fn https(&self) -> (String, &str) {
        (format!("https://{}", self.https.address), &self.certificate)
    }

    /// Creates the bucket as a directory of the filer. The first write through S3 then waits for up to 15 s after the start.
    fn create_bucket(&self) -> Result<()> {
        put(
            self.ports[2][0].address,
            &format!("/buckets/{BUCKET}/directory"),
        )?;
        put(self.address(), &format!("/{BUCKET}/ready"))
    }
}

/// Writes a short file with a request that has no signature.
fn put(server: SocketAddr, path: &str) -> Result<()> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(HANG))?;
    stream.write_all(format!("PUT {path} HTTP/1.0\r\nContent-Length: 2\r\n\r\nok").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.0 20"), "{path}: {response}");
    Ok(())
}

/// Writes the user and the certificate of the server, and returns the certificate.
fn write_credentials(directory: &Path) -> Result<String> {
    let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
    let user = json!({"name": "warren", "credentials": credentials, "actions": ["Admin"]});
    let anonymous = json!({"name": "anonymous", "actions": [format!("Write:{BUCKET}")]});
    let users = json!({"identities": [user, anonymous]});
    fs::write(directory.join("s3.json"), users.to_string())?;
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(directory.join("tls.key"), pair.signing_key.serialize_pem())?;
    fs::write(directory.join("tls.crt"), pair.cert.pem())?;
    Ok(pair.cert.pem())
}

const ARGUMENTS: [&str; 16] = [
    "server",
    "-dir=.",
    "-ip=127.0.0.1",
    "-ip.bind=127.0.0.1",
    "-master.peers=none",
    "-master.telemetry=false",
    "-master.volumeSizeLimitMB=4096",
    "-volume.max=100",
    "-volume.minFreeSpace=0",
    "-filer.localSocket=filer.sock",
    "-s3",
    "-s3.config=s3.json",
    "-s3.cert.file=tls.crt",
    "-s3.key.file=tls.key",
    "-s3.localSocket=s3.sock",
    "-s3.port.iceberg=0",
];

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
        // No flag moves these sockets to the directory.
        for (server, [_, grpc]) in SERVERS.iter().zip(&self.ports) {
            let port = grpc.address.port();
            fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{port}.sock")).ok();
        }
    }
}
