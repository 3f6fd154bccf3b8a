//! The image's base layer: the programs that a member runs, their libraries, and CA certificates.
//!
//! The files come from a Debian system. Each brings its package's licence, and the record that names its source.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::super::{Arch, isolated, output, read};
use super::{Entry, Tree};

/// The programs by package. `cat`, `ls` and `dash` are also for `docker exec`.
const PROGRAMS: [(&str, &str); 5] = [
    ("coreutils", "cat head ls rmdir sync"),
    ("dash", "dash"),
    ("e2fsprogs", "e2fsck mkfs.ext4 resize2fs"),
    ("mount", "mount umount"),
    ("util-linux", "fstrim"),
];
const XFS_PROGRAMS: [&str; 2] = ["mkfs.xfs", "xfs_growfs"];
/// Mozilla's list. The bundle in `/etc` may have the builder's own CAs too.
const CERTIFICATES: &str = "usr/share/ca-certificates/mozilla";
const TEXTS: [(&str, &str); 3] = [
    ("etc/group", "root:x:0:\nnogroup:x:65534:\n"),
    ("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
    (
        "etc/passwd",
        "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin\n",
    ),
];

/// A Debian system, and the files that were taken from it.
struct Base<'a> {
    root: &'a Path,
    arch: Arch,
    /// Packages by the paths of their files, without a leading `/usr`.
    owners: BTreeMap<String, String>,
    packages: BTreeSet<String>,
    tree: Tree,
}

/// Returns the layer for `binary`, from the Debian system at `root`.
pub(super) fn tree(root: &Path, arch: Arch, binary: &Path) -> Result<Tree> {
    let mut base = Base {
        root,
        arch,
        owners: owners(root)
            .with_context(|| format!("{} is not a Debian system; check --image-root", root.display()))?,
        packages: BTreeSet::new(),
        tree: skeleton(arch),
    };
    for (package, names) in PROGRAMS {
        for name in names.split(' ') {
            let added = base.add_program(name);
            added.with_context(|| {
                format!(
                    "failed to add {name} to the image; install {package} in {}",
                    root.display()
                )
            })?;
        }
    }
    match base.find(&["sbin", "bin"], XFS_PROGRAMS[0]) {
        Some(_) => XFS_PROGRAMS.into_iter().try_for_each(|name| base.add_program(name))?,
        None => eprintln!("warning: the image cannot serve XFS volumes; install xfsprogs to add them"),
    }
    base.add_libraries(binary)?;
    base.check_glibc(binary)?;
    base.copy("etc/mke2fs.conf", "etc/mke2fs.conf", 0o644)?;
    base.add_certificates()
        .context("failed to add CA certificates; install ca-certificates")?;
    base.add_licences()?;
    Ok(base.tree)
}

fn loader(arch: Arch) -> (&'static str, &'static str) {
    match arch {
        Arch::Amd64 => ("lib64", "ld-linux-x86-64.so.2"),
        Arch::Arm64 => ("lib", "ld-linux-aarch64.so.1"),
    }
}

fn library_dir(arch: Arch) -> String {
    format!("lib/{}-linux-gnu", arch.name())
}

fn skeleton(arch: Arch) -> Tree {
    let mut tree = Tree::new();
    for dir in ["dev", "proc", "run", "sys", "var/lib", "var/log"] {
        tree.insert(dir.into(), Entry::Directory(0o755));
    }
    for (dir, mode) in [
        ("root", 0o700),
        ("var/lib/engenho", 0o700),
        ("tmp", 0o1777),
        ("var/tmp", 0o1777),
    ] {
        tree.insert(dir.into(), Entry::Directory(mode));
    }
    let (dir, name) = loader(arch);
    let target = format!("../{}/{name}", library_dir(arch));
    tree.insert(format!("usr/{dir}/{name}").into(), Entry::Link(target));
    for dir in ["bin", "lib", "sbin", dir] {
        tree.insert(dir.into(), Entry::Link(format!("usr/{dir}")));
    }
    for (path, target) in [("usr/sbin", "bin"), ("usr/bin/sh", "dash"), ("var/run", "../run")] {
        tree.insert(path.into(), Entry::Link(target.to_owned()));
    }
    tree.extend(TEXTS.map(|(path, text)| (path.into(), Entry::File(0o644, text.into()))));
    tree
}

fn without_usr(path: &str) -> &str {
    let path = path.trim_start_matches('/');
    path.strip_prefix("usr/").unwrap_or(path)
}

fn sorted(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("failed to list {}", dir.display()))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

fn owners(root: &Path) -> Result<BTreeMap<String, String>> {
    let mut owners = BTreeMap::new();
    for list in sorted(&root.join("var/lib/dpkg/info"))? {
        let name = list.file_name().unwrap_or_default().to_string_lossy();
        if let Some(package) = name.strip_suffix(".list") {
            for path in String::from_utf8_lossy(&read(&list)?).lines() {
                owners.insert(without_usr(path).to_owned(), package.to_owned());
            }
        }
    }
    Ok(owners)
}

impl Base<'_> {
    /// Returns the relative path of a file in one of `dirs`, with or without `/usr`.
    fn find(&self, dirs: &[&str], name: &str) -> Option<String> {
        let mut paths = dirs
            .iter()
            .flat_map(|dir| [format!("usr/{dir}/{name}"), format!("{dir}/{name}")]);
        paths.find(|path| self.root.join(path).is_file())
    }

    fn own(&mut self, path: &str) -> Result<()> {
        let package = self.owners.get(without_usr(path));
        let package = package.with_context(|| format!("/{path} is in no package, so its licence is unknown"))?;
        self.packages.insert(package.clone());
        Ok(())
    }

    fn copy(&mut self, from: &str, to: &str, mode: u32) -> Result<()> {
        self.own(from)?;
        self.tree
            .insert(to.into(), Entry::File(mode, read(&self.root.join(from))?));
        Ok(())
    }

    fn add_program(&mut self, name: &str) -> Result<()> {
        let path = self.find(&["sbin", "bin"], name).context("it was not found")?;
        let file = self.root.join(&path);
        ensure!(Arch::of(&read(&file)?)? == self.arch, "it is for another architecture");
        self.copy(&path, &format!("usr/bin/{name}"), 0o755)?;
        self.add_libraries(&file)
    }

    /// Adds the libraries that a file needs, and theirs. `ldd` would not work for another architecture.
    fn add_libraries(&mut self, file: &Path) -> Result<()> {
        let dynamic = output(isolated("readelf").arg("-dW").arg(file))?;
        let (dynamic, dir) = (String::from_utf8(dynamic)?, library_dir(self.arch));
        let needed = dynamic.lines().filter(|line| line.contains("(NEEDED)"));
        for name in needed.filter_map(|line| line.split(['[', ']']).nth(1)) {
            let target = format!("usr/{dir}/{name}");
            if !self.tree.contains_key(Path::new(&target)) {
                let path = self.find(&[dir.as_str()], name);
                let path = path.with_context(|| format!("{} needs {name}, which is not in /{dir}", file.display()))?;
                self.copy(&path, &target, 0o755)?;
                self.add_libraries(&self.root.join(path))?;
            }
        }
        Ok(())
    }

    /// Checks that the C library has every symbol version that the binary needs.
    fn check_glibc(&self, binary: &Path) -> Result<()> {
        let versions = |file: &Path| -> Result<BTreeSet<String>> {
            let listing = String::from_utf8(output(isolated("readelf").arg("-VW").arg(file))?)?;
            let names = listing.split_whitespace().filter(|word| word.starts_with("GLIBC_"));
            Ok(names.map(str::to_owned).collect())
        };
        let libc = self.find(&[library_dir(self.arch).as_str()], "libc.so.6");
        let offered = versions(&self.root.join(libc.context("there is no C library")?))?;
        let lacking = Vec::from_iter(versions(binary)?.difference(&offered).cloned()).join(", ");
        ensure!(
            lacking.is_empty(),
            "the binary needs {lacking}, which the C library in {} lacks; pass a newer system as --image-root",
            self.root.display()
        );
        Ok(())
    }

    fn add_certificates(&mut self) -> Result<()> {
        self.own(CERTIFICATES)?;
        let mut bundle = Vec::new();
        for file in sorted(&self.root.join(CERTIFICATES))? {
            bundle.extend(read(&file)?.trim_ascii_end());
            bundle.push(b'\n');
        }
        let path = "etc/ssl/certs/ca-certificates.crt";
        self.tree.insert(path.into(), Entry::File(0o644, bundle));
        Ok(())
    }

    /// Adds each package's copyright file, the licences that those refer to, and its record as distroless images do.
    fn add_licences(&mut self) -> Result<()> {
        let admin_dir = format!("--admindir={}", self.root.join("var/lib/dpkg").display());
        let format = "--showformat=Package: ${Package}\nStatus: install ok installed\nVersion: ${Version}\n\
                      Architecture: ${Architecture}\nSource: ${source:Package} (${source:Version})\n";
        let mut files = Vec::new();
        for package in &self.packages {
            let name = package.split(':').next().unwrap_or_default();
            let record = output(isolated("dpkg-query").args([admin_dir.as_str(), format, "--show", package.as_str()]))?;
            files.push((format!("var/lib/dpkg/status.d/{name}"), record));
            let copyright = format!("usr/share/doc/{name}/copyright");
            files.push((copyright.clone(), read(&self.root.join(copyright))?));
        }
        for file in sorted(&self.root.join("usr/share/common-licenses"))? {
            files.push((file.strip_prefix(self.root)?.display().to_string(), read(&file)?));
        }
        let release = String::from_utf8(read(&self.root.join("usr/lib/os-release"))?)?;
        let lines = release
            .lines()
            .filter(|line| line.starts_with("ID=") || line.starts_with("VERSION_ID="));
        // Vulnerability scanners choose their database by these two.
        let ids = Vec::from_iter(lines).join("\n");
        let release = format!("PRETTY_NAME=\"engenho container image\"\n{ids}\n");
        files.push(("etc/os-release".to_owned(), release.into()));
        for (path, content) in files {
            self.tree.insert(path.into(), Entry::File(0o644, content));
        }
        Ok(())
    }
}
