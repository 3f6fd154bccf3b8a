//! Generator of the feature gate table, from upstream's `versioned_feature_list.yaml` of each known version.
//!
//! The newest list is not enough, because upstream deletes a gate a few releases after it graduates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use engenho_features::KubernetesVersion;
use serde::Deserialize;

const TABLE: &str = "crates/engine/catalog/features/src/table.rs";

const HEADER: &str = "\
//! Upstream's feature gates. Written by `cargo xtask forge --feature-list`: edit the generator, not this file.
//!
//! A row has the gate's stage, its default and whether that is locked, for each version.
";

/// Gates that the list of 1.34 calls by their Go constant, with the name that `--feature-gates` takes.
const GO_NAMES: [(&str, &str); 2] = [
    ("CPUCFSQuotaPeriod", "CustomCPUCFSQuotaPeriod"),
    ("RuntimeClassInImageCriAPI", "RuntimeClassInImageCriApi"),
];

/// Gates that upstream keeps off until they are stable, and that OpenShift's fork turns on earlier. The fork's own
/// gates are not in its lists.
const OFF_UNTIL_STABLE: [&str; 1] = ["NodeLogQuery"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Gate {
    name: String,
    versioned_specs: Vec<VersionedSpec>,
}

/// An unknown field is an error, because it may change when the spec applies.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VersionedSpec {
    default: bool,
    lock_to_default: bool,
    pre_release: String,
    version: String,
    /// The spec applies once a server stays compatible with no older version. By default, it does with the previous one.
    min_compatibility_version: Option<String>,
}

#[derive(Clone, Copy)]
struct State {
    /// A variant of `engenho_features::Stage`.
    stage: &'static str,
    default: bool,
    locked: bool,
}

/// The gates of one release, each with its states by the minor version in which they begin.
struct FeatureList {
    /// The release's minor version, which is the newest that the list mentions.
    minor: u32,
    gates: BTreeMap<String, BTreeMap<u32, State>>,
}

/// Writes or checks the table.
pub(crate) fn run(files: &[PathBuf], check: bool) -> anyhow::Result<()> {
    let mut lists = Vec::new();
    for file in files {
        let yaml = fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
        lists.push(parse(&yaml).with_context(|| format!("failed to parse {}", file.display()))?);
    }
    lists.sort_by_key(|list| list.minor);
    let given: Vec<u32> = lists.iter().map(|list| list.minor).collect();
    let known: Vec<u32> = KubernetesVersion::KNOWN.iter().map(|version| version.minor()).collect();
    ensure!(
        given == known,
        "the lists describe the minor versions {given:?}; pass one --feature-list for each of {known:?}"
    );
    let table = format!("{HEADER}\ncrate::gate::features! {{\n{}}}\n", rows(&lists)?);
    let path = crate::workspace().join(TABLE);
    if fs::read_to_string(&path).is_ok_and(|current| current == table) {
        println!("forge: {TABLE} is current");
    } else if check {
        bail!("{TABLE} differs from the feature lists: run this command without --check and commit the result");
    } else {
        fs::write(&path, table).with_context(|| format!("failed to write {}", path.display()))?;
        println!("forge: wrote {TABLE}");
    }
    Ok(())
}

fn parse(yaml: &[u8]) -> anyhow::Result<FeatureList> {
    let listed: Vec<Gate> = serde_json::from_value(engenho_yaml::decode(yaml)?.value)?;
    let mut gates: BTreeMap<String, BTreeMap<u32, State>> = BTreeMap::new();
    for gate in &listed {
        let renamed = GO_NAMES.iter().find(|(constant, _)| *constant == gate.name);
        let name = renamed.map_or(gate.name.as_str(), |(_, name)| *name);
        let identifier =
            name.starts_with(|first: char| first.is_ascii_uppercase()) && name.chars().all(char::is_alphanumeric);
        ensure!(identifier, "{name:?} cannot name an enum variant");
        let states = states(name, &gate.versioned_specs).with_context(|| format!("invalid gate {name}"))?;
        ensure!(
            gates.insert(name.to_owned(), states).is_none(),
            "{name} is listed twice"
        );
    }
    let specs = listed.iter().flat_map(|gate| &gate.versioned_specs);
    let newest = specs.filter_map(|spec| minor(&spec.version).ok()).max();
    let minor = newest.context("the list has no gates")?;
    Ok(FeatureList { minor, gates })
}

fn minor(version: &str) -> anyhow::Result<u32> {
    let minor = version.strip_prefix("1.").and_then(|minor| minor.parse().ok());
    minor.with_context(|| format!("{version:?} is not a minor version"))
}

fn states(name: &str, specs: &[VersionedSpec]) -> anyhow::Result<BTreeMap<u32, State>> {
    ensure!(!specs.is_empty(), "it has no versions");
    let mut states = BTreeMap::new();
    for spec in specs {
        let minor = match &spec.min_compatibility_version {
            Some(compatible) => minor(&spec.version)?.max(minor(compatible)?.saturating_add(1)),
            None => minor(&spec.version)?,
        };
        let stage = match spec.pre_release.as_str() {
            "Alpha" => "Alpha",
            "Beta" => "Beta",
            "GA" => "Stable",
            "Deprecated" => "Deprecated",
            other => bail!("unknown stage {other:?}"),
        };
        let off = OFF_UNTIL_STABLE.contains(&name) && matches!(stage, "Alpha" | "Beta");
        let state = State {
            stage,
            default: spec.default && !off,
            locked: spec.lock_to_default,
        };
        ensure!(states.insert(minor, state).is_none(), "1.{minor} is listed twice");
    }
    Ok(states)
}

/// Renders a row for each gate. `lists` is sorted by version.
fn rows(lists: &[FeatureList]) -> anyhow::Result<String> {
    let names: BTreeSet<&String> = lists.iter().flat_map(|list| list.gates.keys()).collect();
    let mut rows = String::new();
    for name in names {
        let mut state: Option<State> = None;
        let mut cells = Vec::new();
        for (index, list) in lists.iter().enumerate() {
            // A later list can describe this version too: a new gate for old behaviour is dated back to 1.0.
            state = match lists[index..].iter().find_map(|later| later.gates.get(name)) {
                Some(states) => states.range(..=list.minor).next_back().map(|(_, state)| *state),
                None => state.map(|last| State {
                    stage: "Removed",
                    default: last.default,
                    locked: true,
                }),
            };
            if let Some(State { stage, default, locked }) = state {
                cells.push(format!("V1_{} {stage} {default} {locked}", list.minor));
            }
        }
        writeln!(rows, "    {name} [{}]", cells.join(", "))?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use serde_json::{Value, json};

    use super::*;

    fn gate(name: &str, specs: &[(&str, &str, bool)]) -> Value {
        let specs = specs.iter().map(|(version, stage, default)| {
            json!({"version": version, "preRelease": stage, "default": default, "lockToDefault": false})
        });
        let specs: Vec<Value> = specs.collect();
        json!({"name": name, "versionedSpecs": specs})
    }

    fn list(gates: &[Value]) -> anyhow::Result<FeatureList> {
        parse(&serde_json::to_vec(gates)?)
    }

    #[test]
    fn lists_are_merged() {
        let old = list(&[
            gate("CPUCFSQuotaPeriod", &[("1.12", "Alpha", false)]),
            gate("Graduated", &[("1.9", "Beta", false), ("1.34", "GA", true)]),
            gate("Revised", &[("1.30", "Beta", true)]),
        ]);
        let new = list(&[
            gate("Backdated", &[("1.0", "GA", true), ("1.35", "Deprecated", false)]),
            gate("CustomCPUCFSQuotaPeriod", &[("1.36", "GA", true)]),
            gate("New", &[("1.35", "Alpha", false)]),
            gate("NodeLogQuery", &[("1.30", "Beta", true), ("1.36", "GA", true)]),
            gate("Revised", &[("1.30", "Beta", false)]),
        ]);
        let table = rows(&[old.unwrap(), new.unwrap()]).unwrap();
        assert_eq!(
            table.lines().map(str::trim).collect::<Vec<_>>(),
            [
                "Backdated [V1_34 Stable true false, V1_36 Deprecated false false]",
                "CustomCPUCFSQuotaPeriod [V1_34 Alpha false false, V1_36 Stable true false]",
                "Graduated [V1_34 Stable true false, V1_36 Removed true true]",
                "New [V1_36 Alpha false false]",
                "NodeLogQuery [V1_34 Beta false false, V1_36 Stable true false]",
                "Revised [V1_34 Beta true false, V1_36 Beta false false]",
            ]
        );
    }

    #[test]
    fn malformed_lists_are_rejected() {
        let beta = ("1.34", "Beta", true);
        for (gates, expected) in [
            (vec![], "no gates"),
            (vec![gate("A-B", &[beta])], "enum variant"),
            (vec![gate("A", &[])], "no versions"),
            (vec![gate("A", &[("2.0", "GA", true)])], "not a minor version"),
            (vec![gate("A", &[("1.34", "Gamma", true)])], "unknown stage"),
            (vec![gate("A", &[beta, beta])], "1.34 is listed twice"),
            (vec![gate("A", &[beta]), gate("A", &[beta])], "A is listed twice"),
        ] {
            let error = list(&gates).map(|list| list.minor).unwrap_err();
            assert!(format!("{error:#}").contains(expected), "{error:#}");
        }
    }

    /// For each gate and minor version: the stage, the default and whether that is locked.
    type Model = BTreeMap<String, BTreeMap<u32, (&'static str, bool, bool)>>;

    fn models() -> impl Strategy<Value = Model> {
        let stage = prop::sample::select(vec!["Alpha", "Beta", "Stable", "Deprecated"]);
        let specs = btree_map(0_u32..120, (stage, any::<bool>(), any::<bool>()), 1..4);
        btree_map("G[A-Za-z0-9]{0,8}", specs, 1..5)
    }

    /// Writes a list in upstream's layout.
    fn to_yaml(model: &Model) -> String {
        let mut yaml = String::from("# A comment.\n");
        for (name, specs) in model {
            writeln!(yaml, "- name: {name}\n  versionedSpecs:").unwrap();
            for (minor, (stage, default, locked)) in specs {
                let stage = stage.replace("Stable", "GA");
                writeln!(yaml, "  - default: {default}\n    lockToDefault: {locked}").unwrap();
                writeln!(yaml, "    preRelease: {stage}\n    version: \"1.{minor}\"").unwrap();
            }
        }
        yaml
    }

    fn to_model(list: FeatureList) -> Model {
        let mut model = Model::new();
        for (name, states) in list.gates {
            let specs = model.entry(name).or_default();
            for (minor, state) in states {
                specs.insert(minor, (state.stage, state.default, state.locked));
            }
        }
        model
    }

    proptest! {
        #[test]
        fn lists_round_trip(model in models()) {
            let read = parse(to_yaml(&model).as_bytes()).unwrap();
            prop_assert!(model.values().any(|specs| specs.contains_key(&read.minor)));
            prop_assert!(model.values().flat_map(BTreeMap::keys).all(|minor| *minor <= read.minor));
            prop_assert_eq!(to_model(read), model);
        }

        #[test]
        fn damaged_lists_are_rejected_or_give_valid_rows(model in models(), at in any::<Index>(), byte in any::<u8>()) {
            let mut yaml = to_yaml(&model).into_bytes();
            let at = at.index(yaml.len());
            yaml[at] = byte;
            if let Ok(read) = parse(&yaml) {
                let table = rows(&[read]).unwrap();
                for row in table.lines() {
                    let (name, _) = row.trim_start().split_once(" [V1_").expect("a row with a state");
                    prop_assert!(name.starts_with(char::is_uppercase), "{}", row);
                    prop_assert!(name.chars().all(char::is_alphanumeric), "{}", row);
                }
            }
        }
    }
}
