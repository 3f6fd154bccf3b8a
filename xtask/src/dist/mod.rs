//! `cargo xtask dist`: builds a tarball and a Debian package, with man pages, shell completions, an SBOM, licence
//! notices and checksums.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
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
    /// Binary to package, for either architecture [default: build with the `dist` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Architecture to build for [default: this host's]
    #[arg(long, conflicts_with = "binary")]
    arch: Option<Arch>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "target/packages")]
    out: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Arch {
    #[value(alias = "x86_64")]
    Amd64,
    #[value(alias = "aarch64")]
    Arm64,
}

impl Arch {
    /// Reads the architecture from a binary's ELF header.
    fn of(binary: &[u8]) -> Result<Self> {
        match binary.get(18..20).filter(|_| binary.starts_with(b"\x7fELF")) {
            Some([62, 0]) => Ok(Self::Amd64),
            Some([183, 0]) => Ok(Self::Arm64),
            _ => bail!("the binary is not a Linux executable for x86-64 or arm64"),
        }
    }

    /// Returns the name that Rust, GCC and QEMU use.
    fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    fn debian_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.name())
    }

    fn is_foreign(self) -> bool {
        self.name() != std::env::consts::ARCH
    }

    /// Returns the file names of the tarball and the Debian package.
    fn packages(self) -> [String; 2] {
        [
            format!("engenho-{VERSION}-{}-linux.tar.gz", self.name()),
            format!("engenho_{VERSION}_{}.deb", self.debian_name()),
        ]
    }

    /// Returns a command that runs `binary`. A foreign one runs in QEMU, with the libraries of Debian's cross compiler.
    fn command(self, binary: &Path) -> Command {
        if !self.is_foreign() {
            return Command::new(binary);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.name()));
        if std::env::var_os("QEMU_LD_PREFIX").is_none() {
            qemu.args(["-L", &format!("/usr/{}-linux-gnu", self.name())]);
        }
        qemu.arg(binary);
        qemu
    }
}

/// Builds the binary. The tools for another architecture are checked first, because the build is long.
fn build(arch: Option<Arch>) -> Result<PathBuf> {
    let Some(arch) = arch.filter(|arch| arch.is_foreign()) else {
        return crate::bench::build("dist");
    };
    let (target, linker) = (arch.target(), format!("{}-linux-gnu-gcc", arch.name()));
    for program in [&linker, &format!("qemu-{}", arch.name())] {
        output(Command::new(program).arg("--version")).with_context(|| {
            let name = arch.debian_name();
            format!("a tool for {name} is missing; install crossbuild-essential-{name} and qemu-user")
        })?;
    }
    let flags = [
        format!("--target={target}"),
        format!("--config=target.{target}.linker='{linker}'"),
    ];
    crate::bench::build_with("dist", &flags)
}

pub fn run(args: Args) -> Result<()> {
    for program in ["dpkg-deb", "python3"] {
        output(Command::new(program).arg("--version"))?;
    }
    let binary = read(&args.binary.map_or_else(|| build(args.arch), Ok)?)?;
    let arch = Arch::of(&binary)?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    fs::create_dir_all(&args.out)?;
    let scratch = tempfile::tempdir_in(&args.out)?;
    let root = scratch.path().join("root");
    fill(&root.join("usr"), &binary, arch)?;

    let [tarball, package] = arch.packages();
    let name = tarball.trim_end_matches(".tar.gz");
    let mut tar = Command::new("tar");
    tar.args([
        "--owner=0",
        "--group=0",
        "--sort=name",
        &format!("--transform=s/^usr/{name}/"),
        "-czf",
    ]);
    output(tar.arg(args.out.join(&tarball)).arg("-C").arg(&root).arg("usr"))?;
    add_control(&root, arch.debian_name(), &binary)?;
    output(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", "-Zgzip", "--build"])
            .arg(&root)
            .arg(args.out.join(&package)),
    )?;

    let mut sums = String::new();
    let files = Arch::value_variants().iter().flat_map(|arch| arch.packages());
    for file in files.filter(|file| args.out.join(file).exists()) {
        let digest = Sha256::digest(fs::read(args.out.join(&file))?);
        sums += &format!("{}  {file}\n", data_encoding::HEXLOWER.encode(&digest));
    }
    print!("{sums}");
    Ok(fs::write(args.out.join("SHA256SUMS"), sums)?)
}

/// Installs the binary, completions, man pages and documentation under `prefix`.
fn fill(prefix: &Path, binary: &[u8], arch: Arch) -> Result<()> {
    let (share, workspace) = (prefix.join("share"), crate::workspace());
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
    notices.args(["--target", &arch.target()]);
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
fn glibc_minor(binary: &[u8]) -> Result<u32> {
    let versions = binary.split(|byte| *byte == 0).filter_map(|text| match text {
        // Packed relocations came with glibc 2.36.
        b"GLIBC_ABI_DT_RELR" => Some(&b"36"[..]),
        _ => text.strip_prefix(b"GLIBC_2."),
    });
    let minors = versions.filter_map(|rest| str::from_utf8(rest).ok()?.split('.').next()?.parse().ok());
    minors.max().context("the binary is not linked against glibc")
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("failed to read {}", path.display()))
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
    use super::Arch;

    #[test]
    fn architecture_comes_from_the_elf_header() {
        let header = |magic: &[u8], machine| [magic, &[0; 14], &[machine, 0]].concat();
        assert_eq!(Arch::of(&header(b"\x7fELF", 62)).unwrap(), Arch::Amd64);
        assert_eq!(Arch::of(&header(b"\x7fELF", 183)).unwrap(), Arch::Arm64);
        for other in [header(b"\x7fELF", 40), header(b"#!/b", 62), b"\x7fELF".to_vec()] {
            assert!(Arch::of(&other).is_err());
        }
    }

    #[test]
    fn glibc_minor_returns_highest_version() {
        assert_eq!(
            super::glibc_minor(b"\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.2.5\0GLIBC_PRIVATE\0").unwrap(),
            34
        );
        assert_eq!(super::glibc_minor(b"\0GLIBC_2.34\0GLIBC_ABI_DT_RELR\0").unwrap(), 36);
    }
}
