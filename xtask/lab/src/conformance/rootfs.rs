//! Root filesystem builder for images made from local programs and their shared libraries.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use engenho_harness::images::ImageBuilder;

use super::debian;

/// The root file system of an image under construction. Paths in the image have no leading slash.
pub(crate) struct Rootfs<'a> {
    /// The layers so far.
    pub image: ImageBuilder,
    debian: &'a Path,
    libraries: BTreeSet<String>,
}

impl<'a> Rootfs<'a> {
    /// Creates an empty root filesystem. `debian` is the root of the unpacked packages.
    pub(crate) fn new(debian: &'a Path) -> Self {
        Self {
            image: ImageBuilder::new(),
            debian,
            libraries: BTreeSet::new(),
        }
    }

    /// Changes the image through its builder.
    pub(crate) fn edit(&mut self, change: impl FnOnce(ImageBuilder) -> ImageBuilder) {
        self.image = change(std::mem::take(&mut self.image));
    }

    /// Adds a world-readable text file.
    pub(crate) fn text(&mut self, path: &str, text: &str) {
        self.edit(|image| image.file(path, 0o644, text));
    }

    /// Adds a symbolic link.
    pub(crate) fn symlink(&mut self, path: &str, target: &str) {
        self.edit(|image| image.symlink(path, target));
    }

    /// Adds the directories in the space-separated list `paths`.
    pub(crate) fn folders(&mut self, paths: &str) {
        for path in paths.split(' ') {
            self.edit(|image| image.folder(path, 0o755));
        }
    }

    /// Copies a file into the image.
    pub(crate) fn copy(&mut self, from: &Path, path: &str, mode: u32) -> anyhow::Result<()> {
        let content = fs::read(from).with_context(|| format!("failed to read {}", from.display()))?;
        self.edit(|image| image.file(path, mode, content));
        Ok(())
    }

    /// Adds a Debian program or library at `path`, from the unpacked packages or else from this machine.
    pub(crate) fn packaged(&mut self, from: &str, path: &str) -> anyhow::Result<()> {
        let roots = [self.debian, &self.debian.join("usr"), Path::new("/")].map(|root| root.join(from));
        let found = roots.iter().find(|file| file.is_file());
        let found = found.with_context(|| format!("/{from} is neither installed nor in a downloaded package"))?;
        self.copy(found, path, 0o755)?;
        self.libraries_of(found)
    }

    /// Adds the shared libraries of `program` that are not yet in the image.
    pub(crate) fn libraries_of(&mut self, program: &Path) -> anyhow::Result<()> {
        let output = Command::new("ldd")
            .arg(program)
            .env("LD_LIBRARY_PATH", debian::library_path(self.debian))
            .output()
            .context("failed to run ldd")?;
        let listing = String::from_utf8_lossy(&output.stdout);
        ensure!(
            !listing.contains("not found"),
            "{} lacks libraries:\n{listing}",
            program.display()
        );
        for (path, from) in listing.lines().filter_map(library) {
            if self.libraries.insert(path.clone()) {
                self.copy(&from, &path, 0o755)?;
            }
        }
        Ok(())
    }
}

/// Parses a line of `ldd` into the library's path in the image and on this machine.
fn library(line: &str) -> Option<(String, PathBuf)> {
    let (line, _address) = line.trim().rsplit_once(" (")?;
    match line.split_once(" => ") {
        Some((name, from)) => Some((format!("{}/{name}", debian::libraries()), from.into())),
        None => Some((line.strip_prefix('/')?.to_owned(), line.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ldd_output_is_parsed_into_libraries_and_loader() {
        assert_eq!(
            library("\tlibz.so.1 => /a b/libz.so.1 (0x00007f)"),
            Some((format!("{}/libz.so.1", debian::libraries()), "/a b/libz.so.1".into()))
        );
        assert_eq!(
            library("\t/lib64/ld.so.2 (0x00007f)"),
            Some(("lib64/ld.so.2".to_owned(), "/lib64/ld.so.2".into()))
        );
        assert_eq!(library("\tlinux-vdso.so.1 (0x00007f)"), None);
        assert_eq!(library("\tstatically linked"), None);
    }
}
