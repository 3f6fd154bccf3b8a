//! `cargo xtask dist`: builds a tarball and a Debian package, with man pages, shell completions, an SBOM, licence
//! notices and checksums.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use sha2::{Digest, Sha256};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The flag that selects the features of the packaged binary.
pub const FEATURES: &str = "--features=wasi,tlisp";
/// Shells, each with Debian's completion path under `/usr/share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/engenho"),
    ("zsh", "zsh/vendor-completions/_engenho"),
    ("fish", "fish/vendor_completions.d/engenho.fish"),
];

#[derive(clap::Args)]
pub struct Args {
    /// Binary to package; it must be runnable on this host [default: build with the `dist` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "target/packages")]
    out: PathBuf,
}

pub fn run(args: Args) -> Result<()> {
    for program in ["dpkg-deb", "python3"] {
        output(Command::new(program).arg("--version"))?;
    }
    let binary = args.binary.map_or_else(|| crate::bench::build("dist"), Ok)?;
    let arch = std::env::consts::ARCH;
    let debian_arch = match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        _ => bail!("packaging is not supported on {arch}"),
    };
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    fs::create_dir_all(&args.out)?;
    let scratch = tempfile::tempdir_in(&args.out)?;
    let root = scratch.path().join("root");
    fill(&root.join("usr"), &binary)?;

    let name = format!("engenho-{VERSION}-{arch}-linux");
    let (tarball, package) = (format!("{name}.tar.gz"), format!("engenho_{VERSION}_{debian_arch}.deb"));
    let mut tar = Command::new("tar");
    tar.args([
        "--owner=0",
        "--group=0",
        "--sort=name",
        &format!("--transform=s/^usr/{name}/"),
        "-czf",
    ]);
    output(tar.arg(args.out.join(&tarball)).arg("-C").arg(&root).arg("usr"))?;
    add_control(&root, debian_arch, &fs::read(&binary)?)?;
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "--build"])
            .arg(&root)
            .arg(args.out.join(&package)),
    )?;

    let mut sums = String::new();
    for file in [tarball, package] {
        let digest = Sha256::digest(fs::read(args.out.join(&file))?);
        sums += &format!("{}  {file}\n", data_encoding::HEXLOWER.encode(&digest));
    }
    print!("{sums}");
    Ok(fs::write(args.out.join("SHA256SUMS"), sums)?)
}

/// Installs the binary, completions, man pages and documentation under `prefix`.
fn fill(prefix: &Path, binary: &Path) -> Result<()> {
    let (share, workspace) = (prefix.join("share"), crate::workspace());
    let read = |path: &Path| fs::read(path).with_context(|| format!("failed to read {}", path.display()));
    write(&prefix.join("bin/engenho"), &read(binary)?, 0o755)?;
    let engenho = || Command::new(prefix.join("bin/engenho"));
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
    output(Command::new("gzip").arg("-9nr").arg(&man))?;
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
    let mut notices = Command::new("python3");
    notices.arg(workspace.join("scripts/third_party.py")).arg(FEATURES);
    output(notices.arg(share.join("doc/engenho")))?;
    Ok(())
}

fn add_control(root: &Path, arch: &str, binary: &[u8]) -> Result<()> {
    let sources = crate::workspace().join("packaging/debian");
    let control = fs::read_to_string(sources.join("control"))?
        .replace("@VERSION@", VERSION)
        .replace("@ARCH@", arch)
        .replace("@KIB@", &(binary.len() / 1024).to_string())
        .replace("@GLIBC@", &format!("2.{}", glibc_minor(binary)?));
    write(&root.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    for script in ["postinst", "prerm"] {
        write(
            &root.join("DEBIAN").join(script),
            &fs::read(sources.join(script))?,
            0o755,
        )?;
    }
    Ok(())
}

/// Returns the highest `N` of the symbol versions `GLIBC_2.N` that a binary needs.
fn glibc_minor(binary: &[u8]) -> Result<u32> {
    let versions = binary
        .split(|byte| *byte == 0)
        .filter_map(|text| text.strip_prefix(b"GLIBC_2."));
    let minors = versions.filter_map(|rest| str::from_utf8(rest).ok()?.split('.').next()?.parse().ok());
    minors.max().context("the binary is not linked against glibc")
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    fs::create_dir_all(path.with_file_name(""))?;
    fs::write(path, content)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

fn output(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("failed to run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    #[test]
    fn glibc_minor_returns_highest_version() {
        assert_eq!(
            super::glibc_minor(b"\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.2.5\0GLIBC_PRIVATE\0").unwrap(),
            34
        );
    }
}
