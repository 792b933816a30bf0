//! The files of an image.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tar::{Builder, EntryType, Header};

/// Files, directories and links by path, without a leading slash.
#[derive(Debug, Default)]
pub struct Layer {
    entries: BTreeMap<PathBuf, Entry>,
}

#[derive(Debug)]
enum Entry {
    Directory {
        mode: u32,
        owner: u32,
    },
    File {
        mode: u32,
        contents: Contents,
        capabilities: u32,
    },
    Link {
        target: PathBuf,
    },
}

/// Contents of a file. Large trees stay on disk.
#[derive(Debug)]
enum Contents {
    Bytes(Vec<u8>),
    At(PathBuf),
}

impl Layer {
    /// Adds a file with the permissions `mode`. Missing parent directories are readable by all users.
    pub fn file(&mut self, path: &str, mode: u32, contents: Vec<u8>) {
        self.insert(
            PathBuf::from(path),
            Entry::File {
                mode,
                contents: Contents::Bytes(contents),
                capabilities: 0,
            },
        );
    }

    /// Adds a program whose processes get `capabilities` from the kernel. Bit N stands for capability N of
    /// `linux/capability.h`.
    pub fn privileged_program(&mut self, path: &str, program: Vec<u8>, capabilities: u32) {
        let entry = Entry::File {
            mode: 0o755,
            contents: Contents::Bytes(program),
            capabilities,
        };
        self.insert(PathBuf::from(path), entry);
    }

    /// Adds a symbolic link to `target`.
    pub fn link(&mut self, path: &str, target: &str) {
        let target = PathBuf::from(target);
        self.insert(PathBuf::from(path), Entry::Link { target });
    }

    /// Adds an empty directory with the permissions `mode` and the user and group `owner`.
    pub fn directory(&mut self, path: &str, mode: u32, owner: u32) {
        self.insert(PathBuf::from(path), Entry::Directory { mode, owner });
    }

    /// Adds `/etc/passwd` and `/etc/group` with the user number `id`.
    pub fn user(&mut self, id: u32) {
        self.file(
            "etc/passwd",
            0o644,
            format!("root:x:0:0::/:/\nwarren:x:{id}:{id}::/:/\n").into_bytes(),
        );
        self.file(
            "etc/group",
            0o644,
            format!("root:x:0:\nwarren:x:{id}:\n").into_bytes(),
        );
    }

    /// Adds the tree below `root`, which must not change until the layer is written.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn tree(&mut self, root: &Path) -> Result<()> {
        self.tree_below(root, Path::new(""))
    }

    fn tree_below(&mut self, root: &Path, directory: &Path) -> Result<()> {
        let here = root.join(directory);
        for entry in std::fs::read_dir(&here).with_context(|| format!("list {}", here.display()))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let source = entry.path();
            let metadata = entry
                .metadata()
                .with_context(|| format!("look at {}", source.display()))?;
            let mode = metadata.permissions().mode() & 0o7777;
            if metadata.is_dir() {
                self.insert(path.clone(), Entry::Directory { mode, owner: 0 });
                self.tree_below(root, &path)?;
            } else if metadata.is_symlink() {
                self.insert(
                    path,
                    Entry::Link {
                        target: std::fs::read_link(&source)?,
                    },
                );
            } else if metadata.is_file() {
                self.insert(
                    path,
                    Entry::File {
                        mode,
                        contents: Contents::At(source),
                        capabilities: 0,
                    },
                );
            }
        }
        Ok(())
    }

    fn insert(&mut self, path: PathBuf, entry: Entry) {
        for above in path
            .ancestors()
            .skip(1)
            .filter(|above| !above.as_os_str().is_empty())
        {
            self.entries
                .entry(above.to_owned())
                .or_insert(Entry::Directory {
                    mode: 0o755,
                    owner: 0,
                });
        }
        self.entries.insert(path, entry);
    }

    pub(crate) fn to_tar(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.write_tar(&mut bytes)?;
        Ok(bytes)
    }

    pub(crate) fn write_tar(&self, writer: &mut impl Write) -> Result<()> {
        let mut archive = Builder::new(writer);
        for (path, entry) in &self.entries {
            entry
                .append(&mut archive, path)
                .with_context(|| format!("put {} into the archive", path.display()))?;
        }
        archive.finish().context("end the archive")
    }
}

impl Entry {
    fn append(&self, archive: &mut Builder<&mut impl Write>, path: &Path) -> Result<()> {
        let mut header = Header::new_gnu();
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        match self {
            Self::Directory { mode, owner } => {
                header.set_uid(u64::from(*owner));
                header.set_gid(u64::from(*owner));
                header.set_entry_type(EntryType::Directory);
                header.set_mode(*mode);
                header.set_size(0);
                archive.append_data(&mut header, path, std::io::empty())?;
            }
            Self::File {
                mode,
                contents,
                capabilities,
            } => {
                if *capabilities != 0 {
                    append_capabilities(archive, *capabilities)?;
                }
                header.set_mode(*mode);
                let bytes = match contents {
                    Contents::Bytes(bytes) => bytes,
                    Contents::At(source) => &std::fs::read(source)
                        .with_context(|| format!("read {}", source.display()))?,
                };
                header.set_size(u64::try_from(bytes.len())?);
                archive.append_data(&mut header, path, bytes.as_slice())?;
            }
            Self::Link { target } => {
                header.set_entry_type(EntryType::Symlink);
                header.set_mode(0o777);
                header.set_size(0);
                archive.append_link(&mut header, path, target)?;
            }
        }
        Ok(())
    }
}

/// Returns the extended attribute `security.capability` of a program, in the format of `struct vfs_cap_data`.
pub fn capability_attribute(capabilities: u32) -> Vec<u8> {
    const REVISION_2_AND_EFFECTIVE: u32 = 0x0200_0001;
    let words = [REVISION_2_AND_EFFECTIVE, capabilities, 0, 0, 0];
    words.into_iter().flat_map(u32::to_le_bytes).collect()
}

/// Appends the capabilities of the next entry.
fn append_capabilities(archive: &mut Builder<&mut impl Write>, capabilities: u32) -> Result<()> {
    let mut record = b" SCHILY.xattr.security.capability=".to_vec();
    record.extend(capability_attribute(capabilities));
    record.push(b'\n');
    // A record begins with its length, which includes the two digits.
    let length = record.len() + 2;
    record.splice(0..0, length.to_string().into_bytes());
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::XHeader);
    header.set_mode(0o644);
    header.set_mtime(0);
    header.set_size(u64::try_from(record.len())?);
    archive.append_data(&mut header, "PaxHeaders", record.as_slice())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_an_extended_attribute() {
        let mut layer = Layer::default();
        layer.privileged_program("program", b"ELF".to_vec(), 0b11);
        let bytes = layer.to_tar().unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let mut program = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(program.path().unwrap().to_str(), Some("program"));
        let mut attributes = program.pax_extensions().unwrap().unwrap();
        let attribute = attributes.next().unwrap().unwrap();
        assert_eq!(attribute.key(), Ok("SCHILY.xattr.security.capability"));
        let expected = [1, 0, 0, 2, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(attribute.value_bytes(), expected);
    }

    #[test]
    fn directories_precede_their_files() {
        let mut layer = Layer::default();
        layer.file("usr/share/z", 0o644, b"z".to_vec());
        layer.directory("tmp", 0o1777, 0);
        let bytes = layer.to_tar().unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries: Vec<_> = archive
            .entries()
            .unwrap()
            .map(|entry| {
                let entry = entry.unwrap();
                let header = entry.header();
                assert_eq!(
                    (
                        header.uid().unwrap(),
                        header.gid().unwrap(),
                        header.mtime().unwrap()
                    ),
                    (0, 0, 0)
                );
                (
                    entry.path().unwrap().display().to_string(),
                    header.mode().unwrap(),
                )
            })
            .collect();
        let expected = [
            ("tmp", 0o1777),
            ("usr", 0o755),
            ("usr/share", 0o755),
            ("usr/share/z", 0o644),
        ];
        assert_eq!(
            entries,
            expected.map(|(path, mode)| (path.to_owned(), mode))
        );
    }
}
