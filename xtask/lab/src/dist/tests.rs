//! Tests of the archives, the manifest, and the documents that describe a build.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use revoada_core::release::{Manifest, ReleaseKey, SignedManifest};

use super::{Arch, FEATURES, VERSION, compile, manifest, output, packages, read, write};

pub(super) const EPOCH: u64 = 1_700_000_000;

/// Creates `NAME.key` and `NAME.pub` as the manual does.
pub(super) fn key_pair(dir: &Path, name: &str) -> [PathBuf; 2] {
    let [private, public] = ["key", "pub"].map(|extension| dir.join(name).with_extension(extension));
    let openssl = |arguments: &str, file: &Path| output(Command::new("openssl").args(arguments.split(' ')).arg(file));
    openssl("genpkey -algorithm ed25519 -out", &private).unwrap();
    fs::write(&public, openssl("pkey -pubout -in", &private).unwrap()).unwrap();
    [private, public]
}

/// Adds a build with this binary and a tarball to `out`.
pub(super) fn add_build(out: &Path, arch: Arch, commit: &str, binary: &[u8]) {
    fs::create_dir_all(out).unwrap();
    let scratch = tempfile::tempdir_in(out).unwrap();
    let (root, [name, _]) = (scratch.path().join("root"), arch.packages());
    write(&root.join("usr/bin/engenho"), binary, 0o755).unwrap();
    write(&root.join("usr/share/man/man1/engenho.1.gz"), b"page", 0o644).unwrap();
    let tarball = scratch.path().join(&name);
    packages::tarball(&root, &tarball, EPOCH).unwrap();
    let mut built = Manifest::new(VERSION, commit);
    built.add_binary(arch.debian_name(), manifest::sha256(binary));
    built.add_file(arch.debian_name(), &name, manifest::sha256(&read(&tarball).unwrap()));
    manifest::add_build(&built, scratch.path(), out).unwrap();
}

pub(super) fn sign(release: &Path, key: &Path) {
    let checked = manifest::read_checked(release).unwrap();
    manifest::sign(release, &checked, &manifest::read_key(key).unwrap()).unwrap();
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(xtask::workspace().join(path)).unwrap()
}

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
        packages::glibc_minor(b"\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_2.2.5\0GLIBC_PRIVATE\0").unwrap(),
        34
    );
    assert_eq!(packages::glibc_minor(b"\0GLIBC_2.34\0GLIBC_ABI_DT_RELR\0").unwrap(), 36);
}

#[test]
fn archives_ignore_the_times_modes_and_order_of_their_files() {
    let archives = |names: [&str; 3], mode: u32, seconds: u64| {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        for name in names {
            let path = root.join("usr/bin").join(name);
            write(&path, b"\0GLIBC_2.28\0", mode).unwrap();
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            fs::File::open(&path).unwrap().set_modified(time).unwrap();
        }
        fs::set_permissions(root.join("usr/bin"), fs::Permissions::from_mode(mode | 0o2000)).unwrap();
        let files = Arch::Amd64.packages().map(|name| dir.path().join(name));
        packages::tarball(&root, &files[0], EPOCH).unwrap();
        packages::debian(&root, &files[1], Arch::Amd64, EPOCH).unwrap();
        files.map(|file| read(&file).unwrap())
    };
    let [tarball, package] = archives(["a", "engenho", "z"], 0o700, EPOCH - 9);
    // The clock would be in these headers, where two builds within one second do not show it.
    assert_eq!(tarball[4..8], [0; 4]);
    assert!(String::from_utf8_lossy(&package[..68]).contains(&EPOCH.to_string()));
    assert!([tarball, package] == archives(["z", "engenho", "a"], 0o775, EPOCH + 9));
}

#[test]
fn nested_directories_are_remapped_after_their_parents() {
    let layout: compile::Layout = serde_json::from_value(serde_json::json!({
        "workspace_root": "/w", "target_directory": "/w/out", "build_directory": "/w/out",
        "packages": [
            {"manifest_path": "/w/.home/registry/src/mirror/ring-1/Cargo.toml", "source": "registry"},
            {"manifest_path": "/w/crates/node/Cargo.toml", "source": null},
        ],
    }))
    .unwrap();
    let expected = [
        "/rust/lib/rustlib/src/rust=/rustc/abc",
        "/w=/engenho",
        "/w/.home/registry/src/mirror=/crates",
        "/w/out=/target",
    ];
    assert_eq!(layout.remappings(Path::new("/rust"), "abc"), expected);
}

#[test]
fn only_the_pinned_official_toolchain_is_accepted() {
    assert!(compile::is_official("1.95.0 (59807616e 2026-04-14)", "1.95.0"));
    for other in [
        "1.95.1 (59807616e 2026-04-14)",
        "1.95.0-nightly (59807616e 2026-04-14)",
        "1.95.0 (59807616e 2026-04-14) (built from a source tarball)",
    ] {
        assert!(!compile::is_official(other, "1.95.0"), "{other}");
    }
    let minor = |version: &str| version.trim().split('.').nth(1).unwrap().parse::<u32>().unwrap();
    assert!(minor(&text(compile::RUST_VERSION_FILE)) >= minor(env!("CARGO_PKG_RUST_VERSION")));
}

#[test]
fn merged_release_is_signed_and_a_later_build_removes_the_signature() {
    let dir = tempfile::tempdir().unwrap();
    let [amd, arm, out] = ["amd", "arm", "out"].map(|name| dir.path().join(name));
    add_build(&amd, Arch::Amd64, "aa", b"one");
    add_build(&arm, Arch::Arm64, "aa", b"two");
    manifest::merge(&[amd, arm], &out).unwrap();
    output(Command::new("sha256sum").args(["-c", "SHA256SUMS"]).current_dir(&out)).unwrap();
    let [private, public] = key_pair(dir.path(), "release");
    sign(&out, &private);
    let file = |name| read(&out.join(name)).unwrap();
    let keys = ReleaseKey::parse_all(&read(&public).unwrap()).unwrap();
    SignedManifest::verify(&file("MANIFEST"), &file("MANIFEST.sig"), &keys).unwrap();
    let binaries = || ["amd64", "arm64"].map(|name| manifest::read_checked(&out).unwrap().binary(name));
    assert_eq!(
        binaries(),
        [b"one", b"two"].map(|binary| Some(manifest::sha256(binary)))
    );

    add_build(&out, Arch::Amd64, "aa", b"new");
    assert!(!out.join("MANIFEST.sig").exists());
    assert_eq!(
        binaries(),
        [b"new", b"two"].map(|binary| Some(manifest::sha256(binary)))
    );
    add_build(&out, Arch::Amd64, "bb", b"new");
    assert_eq!(binaries(), [Some(manifest::sha256(b"new")), None]);
}

#[test]
fn merge_refuses_other_commits_conflicts_and_changed_files() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, out] = ["first", "second", "out"].map(|name| dir.path().join(name));
    let refusal = || {
        manifest::merge(&[first.clone(), second.clone()], &out)
            .unwrap_err()
            .to_string()
    };
    add_build(&first, Arch::Amd64, "aa", b"one");
    add_build(&second, Arch::Amd64, "bb", b"one");
    assert!(refusal().contains("from one commit"));
    add_build(&second, Arch::Amd64, "aa", b"two");
    assert!(refusal().contains("two builds have a different"));
    fs::write(second.join(&Arch::Amd64.packages()[0]), "changed").unwrap();
    assert!(refusal().contains("differs from its hash"));
    assert!(!out.exists());
}

#[test]
fn documents_and_flake_build_the_features_of_the_packages() {
    let features = FEATURES.trim_start_matches("--features=");
    let words = |text: &str| -> Vec<String> { text.split('"').skip(1).step_by(2).map(str::to_owned).collect() };
    let between = |path, from, to| {
        let text = text(path);
        text.split_once(from).unwrap().1.split_once(to).unwrap().0.to_owned()
    };
    assert_eq!(
        words(&between("flake.nix", "buildFeatures = [", "]")).join(","),
        features
    );
    assert!(between("flake.nix", "fileset.unions [", "]").contains("./.cargo"));

    // `cargo install --git` ignores this table, so nothing in it may change the binary.
    let config = text(".cargo/config.toml");
    let table = config.split_once("[env]\n").unwrap().1.lines();
    let variables = table
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with('#'));
    let names = variables
        .filter_map(|line| line.split_once(" = "))
        .map(|(name, _)| name);
    assert_eq!(Vec::from_iter(names), ["MALLOC_CONF"]);

    let pages = fs::read_dir(xtask::workspace().join("docs")).unwrap();
    let pages = pages.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let mut installs = 0;
    for page in pages.chain([PathBuf::from("README.md")]) {
        for line in text(&page).lines() {
            let is_install = line.contains("cargo install ") && line.contains(" engenho");
            let is_build = line.contains("cargo build --release");
            if is_install || (is_build && line.contains("--features")) {
                assert!(
                    line.contains(&format!("--features {features}")),
                    "{}: {line}",
                    page.display()
                );
            }
            if is_install {
                installs += 1;
                assert!(line.contains("--locked"), "{}: {line} needs --locked", page.display());
            }
        }
    }
    assert!(installs > 0);
}
