//! `warren completions` and `warren man`, both generated from the clap definitions.

use std::io::Write;

use clap_complete::Shell;

use crate::stdout;

/// The name of the binary in completions and in the manual page.
pub const NAME: &str = "warren";

/// Prints the completion script for `shell`, registered for the program name `binary`.
pub fn completions(shell: Shell, mut command: clap::Command, binary: &str) -> anyhow::Result<()> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command, binary, &mut text);
    Ok(stdout::print(&text)?)
}

/// Prints a single man page covering all commands, in roff.
pub fn man(command: clap::Command) -> anyhow::Result<()> {
    let mut text = Vec::new();
    let mut command = command.name(NAME);
    command.build();
    clap_mangen::Man::new(command.clone()).render(&mut text)?;
    sections(NAME, &command, &mut text)?;
    Ok(stdout::print(&text)?)
}

/// Appends a section for each subcommand, recursively.
fn sections(name: &str, command: &clap::Command, text: &mut Vec<u8>) -> anyhow::Result<()> {
    for subcommand in command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
    {
        if subcommand.get_name() == "help" {
            continue;
        }
        let title = format!("{name} {}", subcommand.get_name());
        writeln!(text, ".SH \"{}\"", title.to_uppercase())?;
        let page = clap_mangen::Man::new(subcommand.clone());
        page.render_description_section(text)?;
        page.render_synopsis_section(text)?;
        page.render_options_section(text)?;
        page.render_extra_section(text)?;
        sections(&title, subcommand, text)?;
    }
    Ok(())
}
