//! `warren-images`: builds the two images of this checkout into `target/images`.

use std::io::Write;

use anyhow::{Context, Result, ensure};
use warren_images::release::{Profile, Release};

fn main() -> Result<()> {
    ensure!(
        std::env::args_os().len() == 1,
        "this command takes no arguments; it builds the images into target/images"
    );
    let Release { broker, operator } = Release::build(Profile::Dist)?;
    for image in [broker, operator] {
        let megabytes = image.size as f64 / 1e6;
        let name = image.name;
        let digest = image.digest;
        let archive = image.archive.display();
        writeln!(
            std::io::stdout(),
            "{name} {megabytes:.1} MB {digest} {archive}"
        )
        .context("write to standard output")?;
    }
    Ok(())
}
