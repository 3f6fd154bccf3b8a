//! The build of the binary, free of this host's paths, clock and variables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::source::{FIXED_EPOCH, Source};
use super::{Arch, FEATURES, first_line, isolated, output, read};

/// The file with the version of Rust that releases are built with.
pub(super) const RUST_VERSION_FILE: &str = "packaging/rust-version";

/// The part of `cargo metadata` that locates a build's inputs and outputs.
#[derive(Deserialize)]
pub(super) struct Layout {
    workspace_root: PathBuf,
    target_directory: PathBuf,
    build_directory: PathBuf,
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    manifest_path: PathBuf,
    source: Option<String>,
}

impl Layout {
    /// Returns the directories that hold the sources of other projects' crates.
    fn registries(&self) -> BTreeSet<&Path> {
        let foreign = self.packages.iter().filter(|package| package.source.is_some());
        foreign
            .filter_map(|package| package.manifest_path.parent()?.parent())
            .collect()
    }

    /// Returns `FROM=TO` for each directory. A parent precedes its children, because compilers use the last match.
    pub(super) fn remappings(&self, sysroot: &Path, rustc_commit: &str) -> Vec<String> {
        // With the component rust-src, rustc names the standard library's local copy instead of this path.
        let (library, published) = (sysroot.join("lib/rustlib/src/rust"), format!("/rustc/{rustc_commit}"));
        let mut names = BTreeMap::new();
        names.insert(self.workspace_root.as_path(), "/engenho");
        names.insert(self.target_directory.as_path(), "/target");
        names.insert(self.build_directory.as_path(), "/target");
        names.insert(library.as_path(), published.as_str());
        for registry in self.registries() {
            names.insert(registry, "/crates");
        }
        names
            .iter()
            .map(|(from, to)| format!("{}={to}", from.display()))
            .collect()
    }
}

/// Builds the binary. Returns it, and the lines of `BUILDINFO` for the tools. All checks come first, because the build
/// is long.
pub(super) fn binary(arch: Arch, source: &Source, any_toolchain: bool) -> Result<(Vec<u8>, String)> {
    let (target, compiler) = (arch.target(), arch.compiler());
    if arch.is_foreign() {
        for program in [&compiler, &format!("qemu-{}", arch.name())] {
            output(isolated(program).arg("--version")).with_context(|| {
                let name = arch.debian_name();
                format!("a tool for {name} is missing; install crossbuild-essential-{name} and qemu-user")
            })?;
        }
    }
    let rustc = String::from_utf8(output(tool("rustc").arg("-vV"))?)?;
    let field = |name: &str| {
        rustc
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap_or_default()
    };
    let pinned = String::from_utf8(read(&xtask::workspace().join(RUST_VERSION_FILE))?)?;
    let (pinned, found) = (pinned.trim(), field("rustc "));
    let is_pinned = is_official(found, pinned);
    ensure!(
        is_pinned || any_toolchain,
        "releases are built with rustup's Rust {pinned}, but this is {found}; run `rustup toolchain install {pinned}` \
         and `cargo +{pinned} xtask dist`, or pass --any-toolchain"
    );
    let tools = format!("rustc: {found}\nhost: {}\n{}", field("host: "), c_tools(&compiler)?);

    let mut metadata = cargo();
    metadata.args(["metadata", "--locked", "--all-features", "--format-version=1"]);
    metadata.args(["--filter-platform", &target, "--filter-platform", field("host: ")]);
    let layout: Layout = serde_json::from_slice(&output(&mut metadata)?).context("failed to parse `cargo metadata`")?;
    let sysroot = first_line(tool("rustc").arg("--print=sysroot"))?;
    let remappings = layout.remappings(Path::new(&sysroot), field("commit-hash: "));
    let rust_flags: Vec<_> = remappings
        .iter()
        .map(|map| format!("--remap-path-prefix={map}"))
        .collect();
    let quoted = |map: &String| format!("'-ffile-prefix-map={}'", map.replace('\'', r"'\''"));
    let c_flags: Vec<_> = remappings.iter().map(quoted).collect();
    // Only Rust's own x86-64 toolchain links with lld, which can fold identical functions. Packed relocations would
    // need glibc 2.36.
    let has_lld = is_pinned && arch == Arch::Amd64 && !arch.is_foreign();
    let date = jiff::Timestamp::from_second(source.epoch.try_into()?)?;

    let mut cargo = cargo();
    cargo
        .env("CARGO_ENCODED_RUSTFLAGS", rust_flags.join("\x1f"))
        .env("CFLAGS", c_flags.join(" "))
        .env("CC_SHELL_ESCAPED_FLAGS", "1")
        // These override the user's configuration of Cargo.
        .env("CARGO_INCREMENTAL", "0")
        .env("RUSTC_WRAPPER", "")
        .env("RUSTC_WORKSPACE_WRAPPER", "")
        // mimalloc embeds the time, and age the times of its translations. Cargo rebuilds neither when this variable
        // changes, so the commit's time would make the binary depend on earlier builds.
        .env("SOURCE_DATE_EPOCH", FIXED_EPOCH.to_string())
        // cranelift-codegen embeds the commit of any repository that contains Cargo's home.
        .env("GIT_CEILING_DIRECTORIES", std::env::join_paths(layout.registries())?)
        .env("ENGENHO_COMMIT", &source.commit)
        .env("ENGENHO_BUILD_DATE", date.to_string())
        .env("ENGENHO_LINKER_OPTIONS", if has_lld { "-Wl,--icf=all" } else { "" });
    let mut flags = vec![
        "--locked".to_owned(),
        FEATURES.to_owned(),
        format!("--config=target.{target}.linker='{compiler}'"),
    ];
    flags.extend(arch.is_foreign().then(|| format!("--target={target}")));
    Ok((read(&xtask::binary::build(cargo, "dist", &flags)?)?, tools))
}

/// Returns whether `rustc --version`, without its first word, names Rust's own build of `version`. Distributions append
/// a note to `1.95.0 (COMMIT DATE)`.
pub(super) fn is_official(found: &str, version: &str) -> bool {
    matches!(found.split(' ').collect::<Vec<_>>()[..], [release, _, _] if release == version)
}

/// Returns the lines of `BUILDINFO` for the C toolchain, and for the container image that pins it.
fn c_tools(compiler: &str) -> Result<String> {
    let linker = first_line(isolated(compiler).arg("-print-prog-name=ld"))?;
    Ok(format!(
        "cc: {}\nld: {}\nhost libc: {}\nimage: {}\n",
        first_line(isolated(compiler).arg("--version"))?,
        first_line(isolated(linker).arg("--version"))?,
        first_line(isolated("getconf").arg("GNU_LIBC_VERSION"))?,
        std::env::var("ENGENHO_BUILD_IMAGE").unwrap_or_else(|_| "none".to_owned())
    ))
}

fn cargo() -> Command {
    tool(&std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()))
}

/// Returns a command that runs in the workspace, where rustup and Cargo find their configuration.
fn tool(program: &str) -> Command {
    let mut command = isolated(program);
    command.current_dir(xtask::workspace());
    command
}
