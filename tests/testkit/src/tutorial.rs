//! Follows a page of `docs/tutorials` as a reader would, in one shell, and checks the output.
//!
//! The kind of each fenced block decides what happens to it:
//!
//! - An `sh` block is run. A `text` block is the output of the `sh` block before it.
//! - A `console` block holds commands after `$ `, each followed by its output.
//! - Any other block is saved, under the name in the last "as `NAME`" of the text before it.
//!
//! Output is compared word by word. After the comment `<!-- output varies -->`, only the first line
//! of a `text` block is compared.

use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::release::workspace;

const VARIES: &str = "<!-- output varies -->";

/// The text of a tutorial, which a test can adapt to its environment before following it.
#[derive(Debug, Clone)]
pub struct Tutorial {
    name: String,
    markdown: String,
}

/// A command of the page.
struct Step {
    command: String,
    /// The output that the page shows, if any.
    expected: Option<String>,
    varies: bool,
}

impl Tutorial {
    /// Reads `docs/tutorials/NAME.md`.
    ///
    /// # Errors
    /// The page does not exist.
    pub fn read(name: &str) -> Result<Self> {
        let path = workspace().join(format!("docs/tutorials/{name}.md"));
        let markdown =
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(Self {
            name: name.to_owned(),
            markdown,
        })
    }

    /// Replaces every occurrence of `old`.
    ///
    /// # Errors
    /// The page no longer contains `old`.
    pub fn replace(mut self, old: &str, new: &str) -> Result<Self> {
        ensure!(
            self.markdown.contains(old),
            "the tutorial {} no longer contains `{old}`",
            self.name
        );
        self.markdown = self.markdown.replace(old, new);
        Ok(self)
    }

    /// Skips the commands that start with one of `prefixes`, because the test has done their work.
    ///
    /// # Errors
    /// The page no longer contains such a command.
    pub fn skip(mut self, prefixes: &[&str]) -> Result<Self> {
        for prefix in prefixes {
            self = self.replace(&format!("\n{prefix}"), &format!("\n: {prefix}"))?;
        }
        Ok(self)
    }

    /// Skips the sections with these numbers, such as `## 2. Deploy it`, because another test follows them.
    ///
    /// # Errors
    /// The page no longer contains such a section.
    pub fn skip_sections(mut self, numbers: &[u32]) -> Result<Self> {
        for number in numbers {
            let (before, section) = self
                .markdown
                .split_once(&format!("\n## {number}. "))
                .with_context(|| format!("the tutorial {} has no section {number}", self.name))?;
            let end = section.find("\n## ").unwrap_or(section.len());
            self.markdown = format!("{before}{}", &section[end..]);
        }
        Ok(self)
    }

    /// Writes the files that the page tells the reader to save into `directory`.
    ///
    /// # Errors
    /// The page gives no name for a file, or the file cannot be written.
    pub fn save_files(&self, directory: &Path) -> Result<()> {
        for (prose, language, content) in self.blocks() {
            if ["sh", "text", "console"].contains(&language) {
                continue;
            }
            let (name, _) = prose
                .rsplit_once("as `")
                .and_then(|(_, rest)| rest.split_once('`'))
                .with_context(|| format!("the page names no file for:\n{content}"))?;
            std::fs::write(directory.join(name), content)?;
        }
        Ok(())
    }

    /// Saves the page's files in an empty directory, and runs its commands there.
    ///
    /// `bash` is the command that starts the shell, with the environment that the page expects.
    ///
    /// # Errors
    /// A command fails although the page shows no error, or its output differs from the page.
    pub fn follow(&self, mut bash: Command) -> Result<()> {
        let directory = tempfile::tempdir()?;
        self.save_files(directory.path())?;
        let steps = self.steps()?;
        let output_file = |index: usize| directory.path().join(format!("output-{index}"));

        let mut script = "set -e\ntrap 'kill $(jobs -p) 2> /dev/null || :' EXIT\n".to_owned();
        for (index, step) in steps.iter().enumerate() {
            let file = output_file(index);
            let suffix = if step.shows_error() { "|| :" } else { "" };
            let command = &step.command;
            writeln!(
                script,
                "{{ {command}\n}} > {} 2>&1 {suffix}",
                file.display()
            )?;
        }
        let status = bash
            .args(["-c", &script])
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .status()
            .context("start bash")?;

        for (index, step) in steps.iter().enumerate() {
            let output = std::fs::read_to_string(output_file(index))
                .with_context(|| format!("the shell stopped before `{}`", step.command))?;
            eprintln!("$ {}\n{output}", step.command.trim_end());
            let was_last = !output_file(index + 1).exists();
            ensure!(
                status.success() || !was_last,
                "`{}` failed:\n{output}",
                step.command
            );
            step.check(&output)?;
        }
        Ok(())
    }

    /// Returns each fenced block as the text before it, its language and its content.
    fn blocks(&self) -> Vec<(&str, &str, &str)> {
        let parts: Vec<&str> = self.markdown.split("```").collect();
        let mut blocks = Vec::new();
        for pair in parts.as_chunks::<2>().0 {
            let (language, content) = pair[1].split_once('\n').unwrap_or_default();
            blocks.push((pair[0], language, content));
        }
        blocks
    }

    fn steps(&self) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        for (prose, language, content) in self.blocks() {
            match language {
                "sh" => steps.push(Step {
                    command: content.to_owned(),
                    expected: None,
                    varies: false,
                }),
                "text" => {
                    let step = steps.last_mut().context("output before any command")?;
                    step.expected = Some(content.to_owned());
                    step.varies = prose.contains(VARIES);
                }
                "console" => {
                    for entry in format!("\n{content}").split("\n$ ").skip(1) {
                        let (command, output) = entry.split_once('\n').unwrap_or((entry, ""));
                        steps.push(Step {
                            command: command.to_owned(),
                            expected: Some(output.to_owned()),
                            varies: false,
                        });
                    }
                }
                _ => {}
            }
        }
        ensure!(!steps.is_empty(), "{} has no commands", self.name);
        Ok(steps)
    }
}

impl Step {
    fn shows_error(&self) -> bool {
        let expected = self.expected.as_deref().unwrap_or_default();
        expected.to_lowercase().contains("error:")
    }

    fn check(&self, output: &str) -> Result<()> {
        let Some(expected) = &self.expected else {
            return Ok(());
        };
        let matches = if self.varies {
            let first_line = expected.lines().next().unwrap_or_default();
            output.lines().any(|line| same_words(line, first_line))
        } else {
            same_words(output, expected)
        };
        ensure!(
            matches,
            "`{}` printed:\n{output}\nbut the page shows:\n{expected}",
            self.command
        );
        Ok(())
    }
}

fn same_words(left: &str, right: &str) -> bool {
    left.split_whitespace().eq(right.split_whitespace())
}
