//! `cargo xtask dist`: builds a release. The same commit and tools give the same bytes.

mod compile;
mod image;
#[cfg(test)]
mod install_script_tests;
mod manifest;
mod packages;
mod source;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use revoada_core::release::Manifest;

use self::source::Source;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The flag that selects the features of the packaged binary.
const FEATURES: &str = "--features=wasi,tlisp";
const DEFAULT_OUT: &str = "target/packages";
const INSTALL_SCRIPT: &str = "install.sh";
/// Prefixes of the variables that tools inherit. They locate programs, caches and proxies, and change no output.
const INHERITED: [&str; 19] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "RUSTUP_",
    "CARGO_HOME",
    "CARGO_TARGET_DIR",
    "CARGO_BUILD_JOBS",
    "CARGO_HTTP_",
    "CARGO_NET_",
    "CARGO_REGISTRIES_",
    "CARGO_TERM_",
    "SSL_CERT_",
    "ALL_PROXY",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    step: Option<Step>,
    /// Binary to package, for either architecture [default: build with the `dist` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Architecture to build for [default: this host's]
    #[arg(long, conflicts_with = "binary")]
    arch: Option<Arch>,
    /// Allow another Rust than that of packaging/rust-version. The binary then differs from the release's
    #[arg(long, conflicts_with = "binary")]
    any_toolchain: bool,
    /// Debian system of the binary's architecture that supplies the container image's libraries and programs
    /// [default: $ENGENHO_IMAGE_ROOT, or this host]
    #[arg(long, value_name = "DIR")]
    image_root: Option<PathBuf>,
    /// Ed25519 private key in PEM that signs the manifest [default: leave the release unsigned]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
    out: PathBuf,
}

#[derive(clap::Subcommand)]
enum Step {
    /// Combine the builds of several architectures into one unsigned release
    Merge {
        /// Output directories of the builds
        #[arg(value_name = "DIR", required = true)]
        builds: Vec<PathBuf>,
        /// Output directory
        #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
        out: PathBuf,
    },
    /// Check a release's files against its manifest, and sign the manifest
    Sign {
        /// Directory of the release
        #[arg(value_name = "DIR", default_value = DEFAULT_OUT)]
        release: PathBuf,
        /// Ed25519 private key in PEM
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Arch {
    #[value(alias = "x86_64")]
    Amd64,
    #[value(alias = "aarch64")]
    Arm64,
}

impl Arch {
    fn host() -> Result<Self> {
        let host = Self::value_variants().iter().find(|arch| !arch.is_foreign());
        host.copied()
            .context("there are no packages for this host's architecture; pass --arch")
    }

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

    /// Returns the C compiler, which also links.
    fn compiler(self) -> String {
        match self.is_foreign() {
            true => format!("{}-linux-gnu-gcc", self.name()),
            false => "cc".to_owned(),
        }
    }

    /// Returns a command that runs `binary`. A foreign one runs in QEMU, with the libraries of Debian's cross compiler.
    fn command(self, binary: &Path) -> Command {
        if !self.is_foreign() {
            return isolated(binary);
        }
        let mut qemu = isolated(format!("qemu-{}", self.name()));
        let libraries = std::env::var_os("QEMU_LD_PREFIX");
        qemu.arg("-L");
        qemu.arg(libraries.unwrap_or_else(|| format!("/usr/{}-linux-gnu", self.name()).into()));
        qemu.arg(binary);
        qemu
    }
}

pub(crate) fn run(args: Args) -> Result<()> {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // The key is read first, because the build is long.
    let (release, signer) = match &args.step {
        Some(Step::Sign { release, key }) => (release, Some(manifest::read_key(key)?)),
        Some(Step::Merge { builds, out }) => {
            manifest::merge(builds, out)?;
            (out, None)
        }
        None => {
            let signer = args.key.as_deref().map(manifest::read_key).transpose()?;
            build(&args)?;
            (&args.out, signer)
        }
    };
    let checked = manifest::read_checked(release)?;
    print!("{checked}");
    match signer {
        Some(signer) => {
            manifest::sign(release, &checked, &signer)?;
            eprintln!("signed {} with the key {}", release.display(), signer.key());
        }
        None => eprintln!(
            "warning: this release is UNSIGNED, so install.sh and clusters with a release key refuse it; \
             run `cargo xtask dist sign --key FILE {}`",
            release.display()
        ),
    }
    Ok(())
}

/// Builds the packages of one architecture, and adds them to the output directory.
fn build(args: &Args) -> Result<()> {
    for program in ["dpkg-deb", "gzip", "python3", "tar"] {
        output(isolated(program).arg("--version"))?;
    }
    let source = Source::of(&xtask::workspace())?;
    fs::create_dir_all(&args.out).with_context(|| format!("failed to create {}", args.out.display()))?;
    let (binary, tools) = match &args.binary {
        Some(binary) => (
            read(binary)?,
            "rustc: unknown, the binary was given with --binary\n".to_owned(),
        ),
        None => compile::binary(args.arch.map_or_else(Arch::host, Ok)?, &source, args.any_toolchain)?,
    };
    let arch = Arch::of(&binary)?;
    let scratch = tempfile::tempdir_in(&args.out)?;
    let (root, staged) = (scratch.path().join("root"), scratch.path().join("staged"));
    let usr = root.join("usr");
    packages::fill(&usr, &binary, arch)?;
    let commit = commit_of(&usr.join("bin/engenho"), arch)?;
    let info = format!(
        "version: {VERSION}\ncommit: {commit}\nSOURCE_DATE_EPOCH: {}\n{tools}{}",
        source.epoch,
        packages::tools()?
    );
    write(&usr.join("share/doc/engenho/BUILDINFO"), info.as_bytes(), 0o644)?;

    let script = read(&xtask::workspace().join("packaging").join(INSTALL_SCRIPT))?;
    write(&staged.join(INSTALL_SCRIPT), &script, 0o755)?;
    let [tarball, package] = arch.packages();
    let image = image::build(&usr, args.image_root.as_deref(), arch, source.epoch, &staged)?;
    packages::tarball(&root, &staged.join(&tarball), source.epoch)?;
    packages::debian(&root, &staged.join(&package), arch, source.epoch)?;

    let mut built = Manifest::new(VERSION, if commit == source::UNKNOWN_COMMIT { "" } else { &commit });
    built.add_binary(arch.debian_name(), manifest::sha256(&binary));
    built.add_file("all", INSTALL_SCRIPT, manifest::sha256(&script));
    for name in [tarball, package].into_iter().chain(image) {
        built.add_file(arch.debian_name(), &name, manifest::sha256(&read(&staged.join(&name))?));
    }
    manifest::add_build(&built, &staged, &args.out)
}

/// Returns the commit that a binary reports. Its version must be that of the packages.
fn commit_of(binary: &Path, arch: Arch) -> Result<String> {
    let report = output(arch.command(binary).args(["version", "-o", "json"]))?;
    let report: serde_json::Value = serde_json::from_slice(&report).context("failed to parse `engenho version`")?;
    ensure!(
        report["version"] == VERSION,
        "the binary has version {}, but this checkout has {VERSION}; package it from its own checkout",
        report["version"]
    );
    Ok(report["commit"].as_str().unwrap_or(source::UNKNOWN_COMMIT).to_owned())
}

/// Returns a command without the variables that would change its output, such as `RUSTFLAGS`, `TAR_OPTIONS` and `TZ`.
fn isolated(program: impl AsRef<OsStr>) -> Command {
    let is_inherited = |name: &OsStr| {
        INHERITED
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
    };
    let mut command = Command::new(program);
    command.env_clear();
    command.envs(std::env::vars_os().filter(|(name, _)| is_inherited(name)));
    command.env("LC_ALL", "C").env("TZ", "UTC");
    command
}

/// Returns the first line of a command's output.
fn first_line(command: &mut Command) -> Result<String> {
    let text = String::from_utf8(output(command)?)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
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
