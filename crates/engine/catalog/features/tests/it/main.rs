//! Checks of `verdicts.toml`, and the generator of the table of missing gates in docs/reference/COMPAT.md.
//!
//! Both files are read at run time, so that editing them recompiles nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use engenho_features::{Feature, Features, GateOverrides, KubernetesVersion};
use serde::Deserialize;

const UPDATE_COMMAND: &str = "ENGENHO_UPDATE_REFERENCE=1 cargo test -p engenho-features";
const TABLE_START: &str = "<!-- Generated from verdicts.toml; do not edit. -->";
const TABLE_END: &str = "<!-- End of the generated table. -->";

/// A file or an explanation, by the name of its gate.
type Section = BTreeMap<String, String>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
struct Verdicts {
    built: Section,
    not_applicable: Section,
    missing: Section,
    /// Missing parts of built gates, by the version that adds them.
    missing_since: BTreeMap<String, Section>,
}

fn repository() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("../../../..")
}

fn is_on(feature: Feature, version: KubernetesVersion) -> bool {
    Features::for_version(version).enabled(feature)
}

impl Verdicts {
    fn read() -> Verdicts {
        let text = fs::read_to_string(repository().join("crates/engine/catalog/features/verdicts.toml")).unwrap();
        toml::from_str(&text).unwrap_or_else(|error| panic!("failed to parse verdicts.toml: {error}"))
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let sections = [&self.built, &self.not_applicable, &self.missing];
        for &feature in Feature::ALL {
            let is_needed = KubernetesVersion::KNOWN.iter().any(|version| is_on(feature, *version));
            let verdicts = sections.iter().filter(|section| section.contains_key(feature.name()));
            match (is_needed, verdicts.count()) {
                (true, 1) | (false, 0) => {}
                (true, 0) => problems.push(format!("{feature} is on, but has no verdict")),
                (true, _) => problems.push(format!("{feature} has several verdicts")),
                (false, _) => problems.push(format!("{feature} is off in every known version")),
            }
        }
        for (name, text) in sections.into_iter().chain(self.missing_since.values()).flatten() {
            if Feature::from_name(name).is_none() {
                problems.push(format!("{name} is not a known gate"));
            }
            if text.trim().is_empty() || text.contains(['\n', '|']) {
                problems.push(format!("{name} needs a text that fits a table cell"));
            }
        }
        for (name, file) in &self.built {
            if !repository().join("crates").join(file).is_file() {
                problems.push(format!("{name} names crates/{file}, which is not a file"));
            }
        }
        for (version, section) in &self.missing_since {
            if let Err(error) = version.parse::<KubernetesVersion>() {
                problems.push(error.to_string());
            }
            for name in section.keys().filter(|name| !self.built.contains_key(*name)) {
                problems.push(format!("{name} is in missing-since, but is not built"));
            }
        }
        problems
    }

    /// Returns a Markdown row for each gate that is missing in one of the `served` versions.
    fn missing_rows(&self, served: &[KubernetesVersion]) -> Vec<String> {
        let mut sections = vec![(KubernetesVersion::KNOWN[0], &self.missing)];
        for (version, section) in &self.missing_since {
            sections.push((version.parse().unwrap(), section));
        }
        let mut rows = Vec::new();
        for &feature in Feature::ALL {
            for &(since, section) in &sections {
                let affected = served
                    .iter()
                    .filter(|&&version| version >= since && is_on(feature, version));
                let versions: Vec<String> = affected.map(ToString::to_string).collect();
                if let Some(effect) = section.get(feature.name())
                    && !versions.is_empty()
                {
                    rows.push(format!("| `{feature}` | {} | {effect} |", versions.join(", ")));
                }
            }
        }
        rows
    }
}

#[test]
fn every_enabled_gate_has_one_valid_verdict() {
    let problems = Verdicts::read().problems();
    assert!(problems.is_empty(), "fix verdicts.toml:\n{}", problems.join("\n"));
}

#[test]
fn compat_page_lists_the_missing_gates() {
    let rows = Verdicts::read().missing_rows(KubernetesVersion::SERVED).join("\n");
    let table = format!("\n\n| Gate | Versions | In engenho |\n|---|---|---|\n{rows}\n\n");
    let path = repository().join("docs/reference/COMPAT.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(TABLE_START).expect("the table's start marker");
    let (current, after) = rest.split_once(TABLE_END).expect("the table's end marker");
    if std::env::var_os("ENGENHO_UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(&path, [before, TABLE_START, table.as_str(), TABLE_END, after].concat()).unwrap();
    } else {
        assert_eq!(current, table, "update docs/reference/COMPAT.md with: {UPDATE_COMMAND}");
    }
}

#[test]
fn invalid_verdicts_are_reported() {
    let text = r#"
        built = { WatchList = "nowhere.rs" }
        not-applicable = { WatchList = "a", KMSv1 = "b" }
        missing = { Teleport = "c", NodeSwap = " " }
        missing-since."1.2" = { NodeSwap = "d" }
    "#;
    let problems = toml::from_str::<Verdicts>(text).unwrap().problems();
    for expected in [
        "MutatingAdmissionPolicy is on, but has no verdict",
        "WatchList has several verdicts",
        "KMSv1 is off in every known version",
        "Teleport is not a known gate",
        "NodeSwap needs a text that fits a table cell",
        "WatchList names crates/nowhere.rs, which is not a file",
        "unknown Kubernetes version \"1.2\"",
        "NodeSwap is in missing-since, but is not built",
    ] {
        assert!(problems.iter().any(|problem| problem == expected), "{expected}");
    }
}

#[test]
fn missing_gates_are_listed_only_for_served_versions() {
    let text = r#"
        missing = { EnvFiles = "a", NodeSwap = "b" }
        missing-since."1.36" = { WatchList = "c" }
    "#;
    let verdicts: Verdicts = toml::from_str(text).unwrap();
    assert_eq!(
        verdicts.missing_rows(&[KubernetesVersion::V1_34]),
        ["| `NodeSwap` | 1.34 | b |"]
    );
    assert_eq!(
        verdicts.missing_rows(&[KubernetesVersion::V1_34, KubernetesVersion::V1_36]),
        [
            "| `EnvFiles` | 1.36 | a |",
            "| `NodeSwap` | 1.34, 1.36 | b |",
            "| `WatchList` | 1.36 | c |"
        ]
    );
}

#[test]
fn every_accepted_override_can_be_carried_to_every_later_version() {
    for pair in KubernetesVersion::SERVED.windows(2) {
        for &feature in Feature::ALL {
            for enabled in [false, true] {
                let before = GateOverrides::from_iter([(feature, enabled)]).carried_to(pair[0]);
                if Features::with_gates(pair[0], &before).is_ok() {
                    let after = Features::with_gates(pair[1], &before.carried_to(pair[1]));
                    assert!(after.is_ok(), "{before} in {}: {after:?}", pair[1]);
                }
            }
        }
    }
}
