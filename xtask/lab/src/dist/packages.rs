//! The tarball and the Debian package, with man pages, shell completions, an SBOM and licence notices.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::{Arch, FEATURES, VERSION, first_line, isolated, output, read, write};

/// Shells, each with Debian's completion path under `/usr/share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/engenho"),
    ("zsh", "zsh/vendor-completions/_engenho"),
    ("fish", "fish/vendor_completions.d/engenho.fish"),
];

/// Installs the binary, completions, man pages and documentation under `prefix`.
pub(super) fn fill(prefix: &Path, binary: &[u8], arch: Arch) -> Result<()> {
    let (share, workspace) = (prefix.join("share"), xtask::workspace());
    write(&prefix.join("bin/engenho"), binary, 0o755)?;
    let engenho = || arch.command(&prefix.join("bin/engenho"));
    for (shell, path) in COMPLETIONS {
        write(
            &share.join(path),
            &output(engenho().args(["completion", shell]))?,
            0o644,
        )?;
    }
    let man = share.join("man/man1");
    fs::create_dir_all(&man)?;
    output(engenho().arg("man").arg(&man))?;
    output(isolated("gzip").arg("-9nr").arg(&man))?;
    for (from, to) in [
        ("LICENSE", "copyright"),
        ("CHANGELOG.md", "CHANGELOG.md"),
        ("packaging/monitoring/alerts.yaml", "alerts.yaml"),
        ("packaging/monitoring/dashboard.json", "dashboard.json"),
    ] {
        write(
            &share.join("doc/engenho").join(to),
            &read(&workspace.join(from))?,
            0o644,
        )?;
    }
    let mut notices = std::process::Command::new("python3");
    notices.arg(workspace.join("scripts/third_party.py")).arg(FEATURES);
    notices.args(["--target", &arch.target()]);
    output(notices.arg(share.join("doc/engenho")))?;
    Ok(())
}

/// Returns the lines of `BUILDINFO` for the programs that write the archives.
pub(super) fn tools() -> Result<String> {
    let line = |program| {
        Ok(format!(
            "{program}: {}\n",
            first_line(isolated(program).arg("--version"))?
        ))
    };
    ["tar", "gzip", "dpkg-deb"].into_iter().map(line).collect()
}

/// Archives `root/usr` as `file`, in a directory that is named after the file.
pub(super) fn tarball(root: &Path, file: &Path, epoch: u64) -> Result<()> {
    normalise(root, epoch)?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let mut tar = isolated("tar");
    tar.args(["--format=gnu", "--sort=name", "--owner=root:0", "--group=root:0"]);
    tar.arg(format!("--transform=s/^usr/{}/", name.trim_end_matches(".tar.gz")));
    tar.args(["--use-compress-program=gzip -n", "--force-local", "-cf"]);
    output(tar.arg(file).arg("-C").arg(root).arg("usr"))?;
    Ok(())
}

/// Adds the control files to `root`, and archives it as `file`.
pub(super) fn debian(root: &Path, file: &Path, arch: Arch, epoch: u64) -> Result<()> {
    add_control(root, arch.debian_name(), &read(&root.join("usr/bin/engenho"))?)?;
    normalise(root, epoch)?;
    let mut dpkg = isolated("dpkg-deb");
    dpkg.env("SOURCE_DATE_EPOCH", epoch.to_string());
    output(
        dpkg.args(["--root-owner-group", "-Zgzip", "--build"])
            .arg(root)
            .arg(file),
    )?;
    Ok(())
}

/// Gives a tree fixed times and modes. Modes can also come from a default ACL or a setgid directory above it.
fn normalise(path: &Path, epoch: u64) -> Result<()> {
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            normalise(&entry?.path(), epoch)?;
        }
    }
    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    let file = File::open(path)?;
    file.set_permissions(fs::Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    Ok(file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(epoch))?)
}

fn add_control(root: &Path, arch: &str, binary: &[u8]) -> Result<()> {
    let sources = xtask::workspace().join("packaging/debian");
    let control = fs::read_to_string(sources.join("control"))?
        .replace("@VERSION@", VERSION)
        .replace("@ARCH@", arch)
        .replace("@KIB@", &(binary.len() / 1024).to_string())
        .replace("@GLIBC@", &format!("2.{}", glibc_minor(binary)?));
    write(&root.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    for script in ["postinst", "postrm", "prerm"] {
        write(
            &root.join("DEBIAN").join(script),
            &fs::read(sources.join(script))?,
            0o755,
        )?;
    }
    Ok(())
}

/// Returns the highest `N` of the symbol versions `GLIBC_2.N` that a binary needs.
pub(super) fn glibc_minor(binary: &[u8]) -> Result<u32> {
    let versions = binary.split(|byte| *byte == 0).filter_map(|text| match text {
        // Packed relocations came with glibc 2.36.
        b"GLIBC_ABI_DT_RELR" => Some(&b"36"[..]),
        _ => text.strip_prefix(b"GLIBC_2."),
    });
    let minors = versions.filter_map(|rest| str::from_utf8(rest).ok()?.split('.').next()?.parse().ok());
    minors.max().context("the binary is not linked against glibc")
}
