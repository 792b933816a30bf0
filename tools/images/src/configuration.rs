//! Settings of an image: program, user, environment and ports.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

/// User of the processes in the images, which does not exist on nodes.
pub const USER: u32 = 65532;

/// The settings of an image that a Dockerfile and the OCI image specification have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configuration {
    /// User and group of the process, `65532:65532`.
    pub user: String,
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// Further arguments, which the arguments of `docker run` replace.
    pub command: Vec<String>,
    /// Environment variables, `NAME=value`.
    pub env: Vec<String>,
    /// Directories that are volumes.
    pub volumes: Vec<String>,
    /// Ports that the program listens on.
    pub ports: Vec<u16>,
    /// Annotations such as `org.opencontainers.image.licenses`.
    pub labels: BTreeMap<String, String>,
}

impl Default for Configuration {
    fn default() -> Self {
        Self {
            user: format!("{USER}:{USER}"),
            entrypoint: Vec::new(),
            command: Vec::new(),
            env: Vec::new(),
            volumes: Vec::new(),
            ports: Vec::new(),
            labels: BTreeMap::new(),
        }
    }
}

impl Configuration {
    /// Reads the settings of the stage `stage` from a Dockerfile, so that both ways to build an
    /// image agree.
    ///
    /// # Errors
    /// The file has no such stage, or has an unsupported instruction.
    pub fn of_dockerfile(dockerfile: &Path, stage: &str) -> Result<Self> {
        let text = std::fs::read_to_string(dockerfile)
            .with_context(|| format!("read {}", dockerfile.display()))?;
        Self::parse(&text, stage)
            .with_context(|| format!("stage {stage} of {}", dockerfile.display()))
    }

    fn parse(text: &str, stage: &str) -> Result<Self> {
        let text = text.replace("\\\n", " ");
        let end = format!(" AS {stage}");
        let mut lines = text.lines().skip_while(|line| !line.ends_with(&end));
        lines.next().context("no such stage")?;
        let mut configuration = Self::default();
        for line in lines.take_while(|line| !line.starts_with("FROM ")) {
            if let Some((instruction, rest)) = line.split_once(' ') {
                configuration
                    .add(instruction, rest.trim())
                    .with_context(|| line.to_owned())?;
            }
        }
        Ok(configuration)
    }

    fn add(&mut self, instruction: &str, rest: &str) -> Result<()> {
        match instruction {
            "USER" => rest.clone_into(&mut self.user),
            "ENTRYPOINT" => self.entrypoint = serde_json::from_str(rest)?,
            "CMD" => self.command = serde_json::from_str(rest)?,
            "ENV" => self.env.extend(rest.split_whitespace().map(str::to_owned)),
            "VOLUME" => self.volumes.push(rest.to_owned()),
            "EXPOSE" => {
                for port in rest.split_whitespace() {
                    self.ports.push(port.parse()?);
                }
            }
            "LABEL" => {
                let (name, value) = rest.split_once('=').context("a label is NAME=\"value\"")?;
                self.labels
                    .insert(name.to_owned(), serde_json::from_str(value)?);
            }
            "COPY" | "#" => {}
            _ => bail!("this instruction is not supported"),
        }
        Ok(())
    }

    /// The `config` object of an OCI image.
    pub(crate) fn to_json(&self) -> Value {
        let set = |names: Vec<String>| -> BTreeMap<String, Value> {
            names.into_iter().map(|name| (name, json!({}))).collect()
        };
        json!({
            "User": self.user,
            "Entrypoint": self.entrypoint,
            "Cmd": self.command,
            "Env": self.env,
            "Volumes": set(self.volumes.clone()),
            "ExposedPorts": set(self.ports.iter().map(|port| format!("{port}/tcp")).collect()),
            "Labels": self.labels,
            "WorkingDir": "/",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKERFILE: &str = "FROM rust AS build\nENV A=b\nFROM scratch AS one\nUSER 1:1\n\
        FROM scratch AS two\nCOPY --from=build /x /x\nUSER 7:8\nENV C=d \\\n    E=f\nVOLUME /data\nEXPOSE 1 2\n\
        LABEL a.b=\"c d\"\nENTRYPOINT [\"/x\"]\nCMD [\"run\", \"now\"]\n";

    #[test]
    fn settings_come_from_the_requested_stage() {
        let two = Configuration::parse(DOCKERFILE, "two").unwrap();
        assert_eq!(
            (two.user.as_str(), &two.env[..]),
            ("7:8", &["C=d", "E=f"].map(str::to_owned)[..])
        );
        assert_eq!(
            (&two.volumes[..], &two.ports[..]),
            (&["/data".to_owned()][..], &[1, 2][..])
        );
        assert_eq!(
            (
                two.entrypoint.len(),
                two.command.len(),
                two.labels["a.b"].as_str()
            ),
            (1, 2, "c d")
        );
        assert_eq!(Configuration::parse(DOCKERFILE, "one").unwrap().user, "1:1");
    }

    #[test]
    fn unknown_stage_or_instruction_is_an_error() {
        assert!(Configuration::parse(DOCKERFILE, "three").is_err());
        let error = Configuration::parse("FROM x AS one\nRUN true\n", "one").unwrap_err();
        assert!(format!("{error:#}").contains("RUN true"), "{error:#}");
    }
}
