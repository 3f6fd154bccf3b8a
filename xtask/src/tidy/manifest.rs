//! Rules for Cargo manifests: allowed dependencies between crates, and required settings.

use std::path::{Component, Path, PathBuf};

use super::{File, Violation};

/// Crates that use no async runtime, clock, socket, disk or thread.
const PURE: [&str; 24] = [
    "engenho-kensa",
    "engenho-tameshi",
    "revoada-core",
    "engenho-apimachinery",
    "engenho-audit",
    "engenho-catalog",
    "engenho-cel",
    "engenho-defaults",
    "engenho-features",
    "engenho-flowcontrol",
    "engenho-patch",
    "engenho-protobuf",
    "engenho-admission",
    "engenho-podsecurity",
    "engenho-warnings",
    "engenho-strategy",
    "engenho-crd",
    "engenho-validation",
    "engenho-authz",
    "engenho-scheduler",
    "engenho-yaml",
    "engenho-replication",
    "engenho-volume-api",
    "engenho-import-plan",
];

/// Dependencies that bring in an async runtime, sockets or disk access.
const IMPURE: [&str; 21] = [
    "async-trait",
    "chitchat",
    "fjall",
    "futures-util",
    "hostname",
    "hyper",
    "hyper-util",
    "if-addrs",
    "openraft",
    "parking_lot",
    "quinn",
    "rustix",
    "socket2",
    "tempfile",
    "tokio",
    "tokio-rustls",
    "tokio-stream",
    "tokio-util",
    "tonic",
    "tower",
    "tracing-subscriber",
];

/// Distribution-layer crates, which engine crates may reach only through the traits of `revoada-core`.
const DISTRIBUTION: [&str; 6] = [
    "openraft",
    "chitchat",
    "quinn",
    "revoada",
    "revoada-log",
    "revoada-mesh",
];

/// Directories whose crates may depend on both the engine and the distribution layer.
const COMPOSERS: [&str; 2] = ["crates/node", "sim"];

/// Directory of packages outside the workspace, which have their own versions and lock file.
pub(super) const OUTSIDE: &str = "crates/node/tests/clients";

/// The crate below both halves.
const FOUNDATION: &str = "foundation";

/// The crate that unifies features. It names indirect dependencies, which the root manifest does not list.
const WORKSPACE_HACK: &str = "workspace-hack";

/// The crate whose tests only `.ci/extended` runs.
const LAB: &str = "xtask/lab";

/// The root file of each kind of target that may have tests, and its section in a manifest.
const TARGETS: [(&str, &str); 3] = [
    ("src/lib.rs", "lib"),
    ("src/main.rs", "[bin]"),
    ("tests/it/main.rs", "[test]"),
];

/// Checks every manifest.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let manifests = files
        .iter()
        .filter(|file| file.path.file_name().is_some_and(|name| name == "Cargo.toml"));
    let ours: Vec<&str> = manifests
        .clone()
        .filter_map(package_name)
        .map(|(name, _)| name)
        .collect();
    manifests
        .flat_map(|file| {
            let mut found = match file.path.starts_with(OUTSIDE) {
                true => Vec::new(),
                false => Manifest::read(file).check(&ours),
            };
            found.extend(check_mutations(file));
            found
        })
        .chain(check_test_binaries(files))
        .collect()
}

/// Checks that `cargo test -p CRATE` runs each test of the crate, and no test twice.
fn check_test_binaries(files: &[File]) -> Vec<Violation> {
    let find = |path: PathBuf| files.iter().find(|file| file.path == path);
    let mut included = Vec::new();
    let mut found = Vec::new();
    for file in files {
        for (line, path) in included_files(file) {
            let folder = file.path.ancestors().nth(2).unwrap_or(Path::new(""));
            match path.starts_with(folder.join("tests")) {
                true => included.push(path),
                false => found.push(Violation {
                    path: file.path.clone(),
                    line,
                    message: "`#[path]` may leave its folder only for the crate's `tests`; see Test binaries in CONTRIBUTING.md".to_owned(),
                }),
            }
        }
    }
    for file in files.iter().filter(|file| {
        file.path.ends_with("Cargo.toml") && !file.path.starts_with(OUTSIDE) && !file.path.starts_with(LAB)
    }) {
        let manifest = Manifest::read(file);
        let is_off = |section, key| manifest.value(section, key).is_some_and(|entry| entry.value == "false");
        let mut roots = Vec::new();
        for (root, section) in TARGETS {
            if let Some(root) = find(file.path.with_file_name(root)) {
                let is_binary = !(is_off(section, "test") || (section == "[test]" && is_off("package", "autotests")));
                roots.push((&root.path, is_binary || included.contains(&root.path)));
            }
        }
        for source in files {
            let mut owners = roots
                .iter()
                .filter(|(root, _)| root.parent().is_some_and(|folder| source.path.starts_with(folder)))
                .peekable();
            let is_unused = owners.peek().is_some() && owners.all(|(_, runs)| !runs);
            let is_test = |line: &str| line.trim() == "#[test]" || line.trim().starts_with("#[tokio::test");
            if is_unused && let Some(at) = source.text.lines().position(is_test) {
                found.push(Violation {
                    path: source.path.clone(),
                    line: at + 1,
                    message: "no binary runs this test; see Test binaries in CONTRIBUTING.md".to_owned(),
                });
            }
        }
    }
    found
}

/// Returns the files above its own folder that `file` includes with `#[path]`, each with the attribute's line.
fn included_files(file: &File) -> impl Iterator<Item = (usize, PathBuf)> {
    file.text.lines().zip(1..).filter_map(|(line, number)| {
        let relative = line.strip_prefix("#[path = \"")?.strip_suffix("\"]")?;
        if !relative.starts_with("../") {
            return None;
        }
        let mut path = file.path.parent()?.to_owned();
        for part in Path::new(relative).components() {
            if part == Component::ParentDir {
                path.pop();
            } else {
                path.push(part);
            }
        }
        Some((number, path))
    })
}

/// Returns the package name in a manifest and its line, or `None` if the manifest has no package.
pub(super) fn package_name(file: &File) -> Option<(&str, usize)> {
    let manifest = Manifest::read(file);
    let entry = manifest.value("package", "name")?;
    Some((entry.value.trim_matches('"'), entry.line))
}

/// Returns the crates that a manifest depends on, other than for its tests or its build script.
pub(super) fn linked(file: &File) -> Vec<&str> {
    let manifest = Manifest::read(file);
    let is_linked = |section: &str| !section.ends_with("dev-") && !section.ends_with("build-");
    let dependencies = manifest.dependencies().filter(|(_, section, ..)| is_linked(section));
    dependencies.map(|(name, ..)| name).collect()
}

/// The feature that compiles mutations (injected bugs) in, and the crate that enables them.
const MUTATIONS: [&str; 2] = ["mutations", "sim-mutation"];

/// Checks that only the simulation can enable mutations, and that the product binary cannot.
fn check_mutations(file: &File) -> Vec<Violation> {
    if file.path == Path::new("Cargo.toml") || file.path.starts_with("sim") {
        return check_sim_mutations(file);
    }
    let product = file.path.starts_with("crates/node");
    let mut found = Vec::new();
    for line in plain_lines(file) {
        let says = MUTATIONS.iter().any(|name| line.text.contains(name));
        let allowed = match (line.section, line.key) {
            _ if product => false,
            ("features", "mutations") => true,
            ("dependencies", "sim-mutation") => line.text.contains("optional = true"),
            _ => false,
        };
        if says && !allowed {
            found.push(Violation {
                path: file.path.clone(),
                line: line.number,
                message:
                    "only sim and a crate's own `mutations` feature may refer to mutations, and never in crates/node"
                        .to_owned(),
            });
        }
    }
    found
}

/// Checks that neither the simulation nor the workspace enables mutations by default.
fn check_sim_mutations(file: &File) -> Vec<Violation> {
    let wrong = |line: &Line<'_>| match line.section {
        "features" => line.key != "mutations" && line.text.contains("mutations"),
        "package" | "workspace" => false,
        _ => line.text.contains("\"mutations\"") || line.text.contains("/mutations"),
    };
    let violation = |line: Line<'_>| Violation {
        path: file.path.clone(),
        line: line.number,
        message: "mutations may be enabled only by `--features mutations`".to_owned(),
    };
    plain_lines(file).filter(wrong).map(violation).collect()
}

/// A non-comment line, with the section and key that it belongs to.
struct Line<'a> {
    section: &'a str,
    key: &'a str,
    text: &'a str,
    number: usize,
}

fn plain_lines(file: &File) -> impl Iterator<Item = Line<'_>> {
    let (mut section, mut key) = ("", "");
    file.text.lines().enumerate().filter_map(move |(at, text)| {
        let text = text.trim();
        if text.starts_with('#') {
            return None;
        }
        if let Some(name) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            (section, key) = (name, "");
        } else if let Some((name, _)) = text.split_once('=') {
            key = name.trim().trim_matches('"');
        }
        Some(Line {
            section,
            key,
            text,
            number: at + 1,
        })
    })
}

/// One `key = value` line of a manifest, with its section.
struct Entry<'a> {
    section: &'a str,
    key: &'a str,
    value: &'a str,
    line: usize,
}

struct Manifest<'a> {
    path: &'a Path,
    entries: Vec<Entry<'a>>,
}

impl<'a> Manifest<'a> {
    /// Parses the subset of TOML that this repository uses: one key per line, and no multi-line values except lists,
    /// which are skipped.
    fn read(file: &'a File) -> Manifest<'a> {
        let mut section = "";
        let mut entries = Vec::new();
        for (at, line) in file.text.lines().enumerate() {
            let line = line.trim();
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                section = name;
                entries.push(Entry {
                    section,
                    key: "",
                    value: "",
                    line: at + 1,
                });
            } else if let Some((key, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
                entries.push(Entry {
                    section,
                    key: key.trim(),
                    value: value.trim(),
                    line: at + 1,
                });
            }
        }
        Manifest {
            path: &file.path,
            entries,
        }
    }

    fn value(&self, section: &str, key: &str) -> Option<&Entry<'a>> {
        self.entries
            .iter()
            .find(|entry| entry.section == section && entry.key == key)
    }

    /// Returns the name, section prefix, line and workspace inheritance of every dependency, in all three TOML forms.
    fn dependencies(&self) -> impl Iterator<Item = (&'a str, &'a str, usize, bool)> + '_ {
        self.entries.iter().filter_map(|entry| {
            let (section, name) = match entry.section.split_once("dependencies.") {
                Some((before, name)) if entry.key.is_empty() => return Some((name, before, entry.line, true)),
                Some(_) => return None,
                None if entry.key.is_empty() => return None,
                None => (entry.section, entry.key),
            };
            let section = section.strip_suffix("dependencies")?;
            let (name, inherited) = match name.strip_suffix(".workspace") {
                Some(name) => (name, entry.value == "true"),
                None => (name, entry.value.contains("workspace = true")),
            };
            Some((name.trim_matches('"'), section, entry.line, inherited))
        })
    }

    /// `ours` has the names of all crates in the repository.
    fn check(&self, ours: &[&str]) -> Vec<Violation> {
        let mut found = Vec::new();
        let mut report = |line, message: String| {
            found.push(Violation {
                path: self.path.to_owned(),
                line,
                message,
            })
        };
        if self.path == Path::new("Cargo.toml") {
            for (key, wanted) in [("license", "\"MIT\""), ("publish", "false")] {
                if self
                    .value("workspace.package", key)
                    .is_none_or(|entry| entry.value != wanted)
                {
                    report(1, format!("[workspace.package] must contain `{key} = {wanted}`"));
                }
            }
            return found;
        }
        for key in ["license.workspace", "publish.workspace"] {
            if self.value("package", key).is_none_or(|entry| entry.value != "true") {
                report(1, format!("[package] must contain `{key} = true`"));
            }
        }
        if self
            .value("lints", "workspace")
            .is_none_or(|entry| entry.value != "true")
        {
            report(1, "[lints] must contain `workspace = true`".to_owned());
        }
        let name = self
            .value("package", "name")
            .map_or("", |entry| entry.value.trim_matches('"'));
        let engine = self.path.starts_with("crates/engine");
        let distribution = self.path.starts_with("crates/revoada");
        let composer = COMPOSERS.iter().any(|folder| self.path.starts_with(folder));
        let is_ours = |of: &str| of == "revoada" || of.starts_with("revoada-") || of.starts_with("engenho-");
        let sees_engine = self.dependencies().any(|(of, ..)| of.starts_with("engenho-"));
        for (of, section, line, inherited) in self.dependencies() {
            if !inherited && name != WORKSPACE_HACK {
                report(
                    line,
                    format!("`{of}` must come from [workspace.dependencies]: `{of}.workspace = true`"),
                );
            }
            let for_tests = section.ends_with("dev-");
            if PURE.contains(&name) && !for_tests {
                if IMPURE.contains(&of) || of == FOUNDATION {
                    report(
                        line,
                        format!("{name} is pure and cannot depend on {of}, which does I/O or needs a runtime"),
                    );
                } else if is_ours(of) && !PURE.contains(&of) {
                    report(line, format!("{name} is pure and cannot depend on {of}, which is not"));
                }
            }
            if name == FOUNDATION && of != name && ours.contains(&of) {
                report(
                    line,
                    format!("{name} cannot depend on {of}: it is below all our other crates"),
                );
            }
            if distribution && of.starts_with("engenho") {
                report(
                    line,
                    format!("{name} cannot depend on {of}: the distribution layer is independent of Kubernetes"),
                );
            }
            if engine && DISTRIBUTION.contains(&of) {
                report(
                    line,
                    format!("{name} cannot depend on {of}: the engine may use only the traits of revoada-core"),
                );
            }
            let both = sees_engine && of.starts_with("revoada") && of != "revoada-core";
            if both && !composer && !engine && !distribution {
                report(
                    line,
                    format!(
                        "{name} depends on both the engine and {of}; only {} may",
                        COMPOSERS.join(" and ")
                    ),
                );
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "license.workspace = true\npublish.workspace = true\n[lints]\nworkspace = true\n";

    fn messages(path: &str, name: &str, dependencies: &str) -> Vec<(usize, String)> {
        let text = format!("[package]\nname = \"{name}\"\n{HEAD}{dependencies}");
        let file = File {
            path: path.into(),
            text,
        };
        check(&[file]).into_iter().map(|of| (of.line, of.message)).collect()
    }

    #[test]
    fn tests_outside_their_crates_binary_are_reported() {
        let paths = |manifest: &str, library: &str| -> Vec<PathBuf> {
            let files = [
                ("a/Cargo.toml", manifest),
                ("a/src/lib.rs", library),
                ("a/src/unit.rs", "#[test]"),
                ("a/tests/it/main.rs", "#[tokio::test]"),
            ];
            let files = files.map(|(path, text)| File {
                path: path.into(),
                text: text.to_owned(),
            });
            check_test_binaries(&files).into_iter().map(|of| of.path).collect()
        };
        let merged = "[package]\nautotests = false";
        assert!(paths("", "").is_empty());
        assert!(paths(merged, "#[path = \"../tests/it/main.rs\"]").is_empty());
        assert_eq!(paths(merged, ""), [Path::new("a/tests/it/main.rs")]);
        assert_eq!(paths("[lib]\ntest = false", ""), [Path::new("a/src/unit.rs")]);
        for other in ["../../b/tests/it/main.rs", "../b/tests/it/main.rs", "../src/unit.rs"] {
            assert_eq!(
                paths("", &format!("#[path = \"{other}\"]")),
                [Path::new("a/src/lib.rs")]
            );
        }
    }

    #[test]
    fn impure_dependency_of_pure_crate_is_reported() {
        let catalog = "crates/engine/catalog/Cargo.toml";
        assert_eq!(
            messages(catalog, "engenho-catalog", "[dependencies]\nserde.workspace = true\n"),
            []
        );
        let found = messages(catalog, "engenho-catalog", "[dependencies]\ntokio.workspace = true\n");
        assert_eq!((found.len(), found[0].0), (1, 8));
        assert_eq!(
            messages(
                catalog,
                "engenho-catalog",
                "[dev-dependencies]\ntokio.workspace = true\n"
            ),
            []
        );
        let target = "[target.'cfg(unix)'.dependencies]\nsocket2 = { workspace = true }\n";
        assert_eq!(messages(catalog, "engenho-catalog", target).len(), 1);
        let table = "[dependencies.tokio]\nworkspace = true\n";
        assert_eq!(messages(catalog, "engenho-catalog", table).len(), 1);
        let impure = "[dependencies]\nengenho-store.workspace = true\n";
        assert_eq!(
            messages("crates/engine/patch/Cargo.toml", "engenho-patch", impure).len(),
            1
        );
    }

    #[test]
    fn pure_crate_may_use_foundation_only_in_tests() {
        let count = |section: &str| {
            let dependencies = format!("[{section}]\nfoundation.workspace = true\n");
            messages("crates/revoada/core/Cargo.toml", "revoada-core", &dependencies).len()
        };
        assert_eq!((count("dependencies"), count("dev-dependencies")), (1, 0));
    }

    #[test]
    fn dependency_of_foundation_on_our_crates_is_reported() {
        let manifest = |path: &str, name: &str, dependencies: &str| File {
            path: path.into(),
            text: format!("[package]\nname = \"{name}\"\n{HEAD}{dependencies}"),
        };
        let dependencies = "[dependencies]\ntokio.workspace = true\n[dev-dependencies]\nsim-plan.workspace = true\n";
        let found = check(&[
            manifest("crates/foundation/Cargo.toml", "foundation", dependencies),
            manifest("sim/plan/Cargo.toml", "sim-plan", ""),
        ]);
        assert_eq!(found.len(), 1);
        assert_eq!(
            found[0].to_string(),
            "crates/foundation/Cargo.toml:10: foundation cannot depend on sim-plan: it is below all our other crates"
        );
    }

    #[test]
    fn dependency_across_layers_is_reported() {
        let store = "crates/engine/store/Cargo.toml";
        assert_eq!(
            messages(
                store,
                "engenho-store",
                "[dependencies]\nrevoada-core.workspace = true\n"
            ),
            []
        );
        assert_eq!(
            messages(
                store,
                "engenho-store",
                "[dependencies]\nrevoada-mesh.workspace = true\n"
            )
            .len(),
            1
        );
        let engine = "[dependencies]\nengenho-store.workspace = true\nrevoada.workspace = true\n";
        assert_eq!(
            messages("crates/revoada/mesh/Cargo.toml", "revoada-mesh", engine).len(),
            1
        );
        assert_eq!(messages("crates/node/Cargo.toml", "engenho", engine), []);
        assert_eq!(messages("sim/Cargo.toml", "sim", engine), []);
        assert_eq!(messages("xtask/Cargo.toml", "xtask", engine).len(), 1);
    }

    #[test]
    fn mutations_outside_the_simulation_are_reported() {
        let optional = "[dependencies]\nsim-mutation = { workspace = true, optional = true }\n[features]\n";
        let lines = |path: &str, name: &str, more: &str| -> Vec<usize> {
            messages(path, name, &format!("{optional}{more}"))
                .into_iter()
                .map(|(line, _)| line)
                .collect()
        };
        let (core, node) = ("crates/revoada/core/Cargo.toml", "crates/node/Cargo.toml");
        let feature = "mutations = [\"dep:sim-mutation\"]\n";
        assert_eq!(lines(core, "revoada-core", feature), [0; 0]);
        assert_eq!(lines(core, "revoada-core", "default = [\n  \"mutations\",\n]\n"), [11]);
        assert_eq!(
            lines(core, "revoada-core", "testing = [\"revoada-log/mutations\"]\n"),
            [10]
        );
        assert_eq!(lines(node, "engenho", feature), [8, 10]);
        let always = "[dependencies]\nsim-mutation.workspace = true\n";
        assert_eq!(messages(core, "revoada-core", always).len(), 1);
        let enabled = "[dependencies]\nrevoada = { workspace = true, features = [\"mutations\"] }\n";
        for (path, name) in [
            (node, "engenho"),
            ("sim/Cargo.toml", "sim"),
            ("xtask/Cargo.toml", "xtask"),
        ] {
            assert_eq!(messages(path, name, enabled).len(), 1, "{path}");
        }
        assert_eq!(
            lines("sim/Cargo.toml", "sim", "mutations = [\"revoada/mutations\"]\n"),
            [0; 0]
        );
        assert_eq!(lines("sim/Cargo.toml", "sim", "default = [\"mutations\"]\n"), [10]);
    }

    #[test]
    fn manifest_without_workspace_inheritance_is_reported() {
        let file = File {
            path: "crates/a/Cargo.toml".into(),
            text: "[package]\nname = \"a\"\n".to_owned(),
        };
        assert_eq!(check(&[file]).len(), 3);
        assert_eq!(
            messages("crates/a/Cargo.toml", "a", "[dependencies]\nserde = \"1\"\n").len(),
            1
        );
        let outside = File {
            path: "crates/node/tests/clients/rust/Cargo.toml".into(),
            text: "[package]\nname = \"a\"\n[workspace]\n[dependencies]\nserde = \"1\"\n".to_owned(),
        };
        assert_eq!(check(&[outside]), []);
        let root = "[workspace.package]\nlicense = \"MIT\"\npublish = false\n";
        assert_eq!(
            check(&[File {
                path: "Cargo.toml".into(),
                text: root.to_owned()
            }]),
            []
        );
        assert_eq!(
            check(&[File {
                path: "Cargo.toml".into(),
                text: String::new()
            }])
            .len(),
            2
        );
    }
}
