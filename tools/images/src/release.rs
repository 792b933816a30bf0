//! The container images of broker and operator, built from this checkout.
//!
//! Each image contains a static program. The broker's image also contains the sidecar, and the CA
//! certificates that the broker trusts. `deploy/Dockerfile` builds the same images with a container
//! engine. cargo rebuilds only outdated programs.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::{Architecture, Configuration, Image, USER};

/// Version of the workspace, and tag of the images.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Name of the broker's binary.
pub const BROKER: &str = "warren";
const OPERATOR: &str = "warren-operator";
/// Name of the sidecar's binary.
pub const SIDECAR: &str = "warren-sidecar";

/// Name of the program that creates the data directory in a volume of another user.
pub const VOLUME: &str = "warren-volume";

/// `CAP_CHOWN` and `CAP_DAC_OVERRIDE`, which [`VOLUME`] needs.
pub const VOLUME_CAPABILITIES: u32 = 0b11;

/// The Dockerfile of the same images. The settings of the images are read from it.
const DOCKERFILE: &str = "deploy/Dockerfile";

/// Links to the broker's program in its image. They have the names of programs in RabbitMQ's image, which health checks and start
/// commands use.
const LINKS: [&str; 5] = [
    "usr/sbin/rabbitmq-diagnostics",
    "usr/sbin/rabbitmq-plugins",
    "usr/sbin/rabbitmq-server",
    "usr/sbin/rabbitmqadmin",
    "usr/sbin/rabbitmqctl",
];

/// The files `/etc/passwd` and `/etc/group` in the broker's image, so that `--user root` works.
const USERS: [(&str, &str); 2] = [("etc/passwd", "root:x:0:0::/:"), ("etc/group", "root:x:0:")];

/// Public CA certificates (Debian's package `ca-certificates`). The broker verifies token issuers
/// with them.
const AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The images of one state of the sources.
#[derive(Debug)]
pub struct Release {
    /// `warrenmq/broker:<version>`.
    pub broker: BuiltImage,
    /// `warrenmq/operator:<version>`.
    pub operator: BuiltImage,
}

/// An image in an archive.
#[derive(Debug)]
pub struct BuiltImage {
    /// Repository and tag.
    pub name: String,
    /// The archive for `docker load` and for the nodes of a test cluster.
    pub archive: PathBuf,
    /// Digest of the image, `sha256:…`. Equal sources have equal digests.
    pub digest: String,
    /// Size of the archive in bytes.
    pub size: u64,
}

/// Compiler settings of the programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Settings of the tests. The images need no second compilation, and linking takes seconds.
    Dev,
    /// Optimised, for daily work.
    Release,
    /// Optimised also across crates, for images, releases and published benchmarks.
    Dist,
}

impl Profile {
    /// Returns the name of the profile's directory in cargo's target directory.
    fn directory(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Release => "release",
            Self::Dist => "dist",
        }
    }
}

impl Release {
    /// Builds outdated programs and writes the archives to `images` in cargo's target directory. Each profile other than
    /// [`Profile::Dist`] has a subdirectory there.
    ///
    /// # Errors
    /// A program does not compile, or an archive cannot be written. The error contains cargo's
    /// output.
    pub fn build(profile: Profile) -> Result<Self> {
        let programs = Self::programs(profile)?;
        let mut images = target_directory().join("images");
        // The images have the same tag, so a test must not replace those that a user is about to push.
        if profile != Profile::Dist {
            images.push(profile.directory());
        }
        std::fs::create_dir_all(&images).with_context(|| format!("create {}", images.display()))?;
        Ok(Self {
            broker: BuiltImage::of_host("broker", &programs, &images)?,
            operator: BuiltImage::of_host("operator", &programs, &images)?,
        })
    }

    /// Builds the binaries of both images if they are outdated, and returns their directory.
    ///
    /// # Errors
    /// A binary does not compile.
    pub fn programs(profile: Profile) -> Result<PathBuf> {
        compile(profile, &[BROKER, SIDECAR, VOLUME, OPERATOR])
    }

    /// Like [`Self::programs`] without the operator, but returns the path of the broker's binary.
    ///
    /// # Errors
    /// A binary does not compile.
    pub fn broker_program(profile: Profile) -> Result<PathBuf> {
        Ok(compile(profile, &[BROKER, SIDECAR, VOLUME])?.join(BROKER))
    }

    /// Builds one unoptimised binary of the workspace if it is outdated, and returns its path.
    ///
    /// # Errors
    /// The binary does not compile.
    pub fn dev_program(name: &str) -> Result<PathBuf> {
        Ok(compile(Profile::Dev, &[name])?.join(name))
    }

    /// Returns 24 hexadecimal digits that identify this state of the sources.
    pub fn fingerprint(&self) -> String {
        let digits = |image: &BuiltImage| {
            image
                .digest
                .trim_start_matches("sha256:")
                .chars()
                .take(12)
                .collect::<String>()
        };
        digits(&self.operator) + &digits(&self.broker)
    }
}

impl BuiltImage {
    fn of_host(part: &str, programs: &Path, images: &Path) -> Result<Self> {
        let archive = images.join(format!("{part}.tar"));
        Self::write("warrenmq", part, Architecture::host()?, programs, archive)
    }

    /// Writes the image `<repository>/<part>:<version>` to `archive`.
    ///
    /// `part` is `broker` or `operator`, and `programs` is the directory with the binaries for this architecture.
    ///
    /// # Errors
    /// The program is missing or not static, or the archive cannot be written.
    pub fn write(
        repository: &str,
        part: &str,
        architecture: Architecture,
        programs: &Path,
        archive: PathBuf,
    ) -> Result<Self> {
        let name = format!("{repository}/{part}:{VERSION}");
        let program = programs.join(if part == "broker" { BROKER } else { OPERATOR });
        let mut image = Image::of_binary(&name, &program, architecture)?;
        image.configuration = Configuration::of_dockerfile(&workspace().join(DOCKERFILE), part)?;
        for volume in &image.configuration.volumes {
            image
                .layer
                .directory(volume.trim_start_matches('/'), 0o755, USER);
        }
        if part == "broker" {
            image.add_program(&programs.join(SIDECAR))?;
            let volume = programs.join(VOLUME);
            let program =
                std::fs::read(&volume).with_context(|| format!("read {}", volume.display()))?;
            image
                .layer
                .privileged_program(VOLUME, program, VOLUME_CAPABILITIES);
            image.layer.directory("var/lib/rabbitmq", 0o755, USER);
            image.layer.directory("tmp", 0o1777, 0);
            for (path, line) in USERS {
                image.layer.file(path, 0o644, format!("{line}\n").into());
            }
            for link in LINKS {
                image.layer.link(link, "/warren");
            }
            let authorities = std::fs::read(AUTHORITIES).with_context(|| {
                format!("read {AUTHORITIES}: is the package ca-certificates installed?")
            })?;
            image
                .layer
                .file(AUTHORITIES.trim_start_matches('/'), 0o644, authorities);
        }
        let digest = image.write(&archive)?;
        let size = std::fs::metadata(&archive)
            .with_context(|| format!("look at {}", archive.display()))?
            .len();
        Ok(Self {
            name,
            archive,
            digest,
            size,
        })
    }
}

/// The root of the checkout that this program was compiled in.
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap_or_else(|| Path::new("/"))
        .to_owned()
}

/// cargo's target directory, which may be outside the checkout.
pub fn target_directory() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), PathBuf::from)
}

/// Builds `binaries`, prints cargo's progress, and returns their directory.
///
/// A test runner that has compiled the programs sets `WARREN_PROGRAMS` to their directory.
fn compile(profile: Profile, binaries: &[&str]) -> Result<PathBuf> {
    if let (Profile::Dev, Some(directory)) = (profile, std::env::var_os("WARREN_PROGRAMS")) {
        return Ok(directory.into());
    }
    let target = target_directory();
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg("build");
    match profile {
        // With this flag, dependencies get the same features as in `cargo test`, so nothing is compiled twice.
        Profile::Dev => cargo.arg("--examples"),
        Profile::Release | Profile::Dist => cargo.args(["--profile", profile.directory()]),
    };
    for binary in binaries {
        cargo.args(["--bin", binary]);
    }
    cargo
        .arg("--target-dir")
        .arg(&target)
        .current_dir(workspace())
        .stdin(Stdio::null())
        .stderr(Stdio::piped());
    let mut cargo = cargo
        .spawn()
        .context("cannot start cargo: is Rust installed?")?;
    let mut errors = String::new();
    for line in BufReader::new(cargo.stderr.take().context("cargo has no error output")?).lines() {
        let line = line.context("read the output of cargo")?;
        if ["Compiling", "Downloading", "Blocking"]
            .iter()
            .any(|word| line.trim_start().starts_with(word))
        {
            eprintln!("{line}");
        } else {
            errors = errors + "\n" + &line;
        }
    }
    if !cargo.wait().context("wait for cargo")?.success() {
        bail!("the binaries of the images do not compile:{errors}");
    }
    Ok(programs_directory(&target, profile.directory()))
}

/// Returns the directory of the programs that cargo has built with `profile`. cargo adds a directory for the target that the
/// checkout's cargo configuration names.
pub fn programs_directory(target: &Path, profile: &str) -> PathBuf {
    let triple = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    target.join(triple).join(profile)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockerfile_creates_the_links_and_users_of_the_image() {
        let text = std::fs::read_to_string(workspace().join(DOCKERFILE)).unwrap();
        let text = text.replace("\\\n", "");
        let words: Vec<_> = text.split_whitespace().collect();
        let line = format!("for link in {}; do", LINKS.join(" "));
        assert!(words.join(" ").contains(&line), "{line} is not in:\n{text}");
        assert!(text.contains("mkdir -m 1777 /out/links/tmp"));
        for (path, user) in USERS {
            let line = format!("echo {user} > /out/links/{path}");
            assert!(text.contains(&line), "{line} is not in:\n{text}");
        }
        assert!(text.contains("COPY --from=build /out/links /\n"));
    }
}
