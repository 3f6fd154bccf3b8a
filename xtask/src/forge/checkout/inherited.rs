//! The printer columns and bootstrap objects of a version, from those of the previous one and a list of changes.
//!
//! The list has sections of `columns.txt` and lines of `boot.txt`. Each replaces the one of the same name. A line
//! `+GATE OBJECT` is copied, and is not inherited.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use serde_json::Value;

use crate::forge::boot::LISTS;
use crate::forge::source::{Source, list, text};

const ROLES: &str = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata";
const ROLE_FILES: [&str; 6] = [
    "cluster-role-bindings",
    "cluster-roles",
    "controller-role-bindings",
    "controller-roles",
    "namespace-role-bindings",
    "namespace-roles",
];

/// Generates `columns.txt` for the listable resources in `kinds`.
pub(super) fn columns(kinds: &str, previous: &str, changes: &str) -> anyhow::Result<String> {
    let sections = previous.split("\n\n").chain(changes.split("\n\n"));
    let sections: BTreeMap<&str, &str> = sections.filter_map(|section| section.split_once('\n')).collect();
    let mut headers = Vec::new();
    let mut version = "";
    for line in kinds.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["version", name] => version = name,
            [plural, _, _, _, verbs, ..] if !plural.is_empty() && (verbs == "verbs=all" || verbs.contains("list")) => {
                headers.push(format!("{version} {plural}"));
            }
            _ => {}
        }
    }
    // The order of a server's tables, which are read from files of these names.
    headers.sort_by_key(|header| (header.contains('/'), header.replace(['/', ' '], "_")));
    let mut out = String::new();
    for header in headers {
        let columns = sections.get(header.as_str());
        let columns = columns.with_context(|| format!("{header} has no columns; add them to the list of changes"))?;
        writeln!(out, "\n{header}\n{}", columns.trim_end())?;
    }
    Ok(out)
}

/// Reads the default roles and bindings, which upstream's tests compare with its code.
pub(super) fn roles(source: &Source) -> anyhow::Result<Vec<Value>> {
    let mut objects = Vec::new();
    for file in ROLE_FILES {
        let yaml = source.text(&format!("{ROLES}/{file}.yaml"))?;
        objects.extend_from_slice(list(&engenho_yaml::decode(yaml.as_bytes())?.value, "items")?);
    }
    Ok(objects)
}

/// Generates `boot.txt`. `roles` replace all of the previous version's.
pub(super) fn boot(previous: &str, changes: &str, roles: Vec<Value>) -> anyhow::Result<String> {
    let lines = previous
        .lines()
        .chain(changes.lines())
        .filter(|line| line.starts_with('{'));
    let mut objects = lines.map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    objects.retain(|object| object["apiVersion"] != "rbac.authorization.k8s.io/v1");
    let mut sorted = BTreeMap::new();
    for object in objects.iter().chain(&roles) {
        let kind = text(object, "kind")?.to_lowercase();
        let is_its_list = |list: &&str| {
            ["s", "es"]
                .iter()
                .any(|ending| list.ends_with(&format!("_{kind}{ending}")))
        };
        let list = LISTS.iter().position(is_its_list);
        let list = list.with_context(|| format!("{kind} is no kind of bootstrap objects"))?;
        let metadata = &object["metadata"];
        sorted.insert((list, metadata["namespace"].as_str(), text(metadata, "name")?), object);
    }
    let mut out = String::from("\n");
    for object in sorted.values() {
        writeln!(out, "{object}")?;
    }
    for line in changes.lines().filter(|line| line.starts_with('+')) {
        writeln!(out, "{line}")?;
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;
    use crate::forge::read_table;

    #[test]
    fn committed_columns_are_the_previous_ones_with_the_changes() {
        for pair in KubernetesVersion::KNOWN.windows(2) {
            let changes = crate::workspace().join(format!("xtask/forge/{}.txt", pair[1]));
            let changes = std::fs::read_to_string(changes).unwrap();
            let kinds = read_table(pair[1], "kinds.txt").unwrap();
            let previous = read_table(pair[0], "columns.txt").unwrap();
            let made = columns(&kinds, &previous, &changes).unwrap();
            assert!(read_table(pair[1], "columns.txt").unwrap().ends_with(&made));
            assert!(columns(&kinds, &previous, "").is_err());
        }
    }

    #[test]
    fn objects_are_replaced_by_name_and_gated_lines_are_not_inherited() {
        let class =
            |name: &str, value: u8| json!({"kind": "PriorityClass", "metadata": {"name": name}, "value": value});
        let role = |name: &str| json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": name}});
        let previous = format!("{}\n{}\n{}\n+Old {{}}\n", role("old"), class("a", 1), class("b", 1));
        let changes = format!("+New {{}}\n{}\n", class("a", 2));
        assert_eq!(
            boot(&previous, &changes, vec![role("new")]).unwrap(),
            format!("\n{}\n{}\n{}\n+New {{}}\n", role("new"), class("a", 2), class("b", 1))
        );
    }
}
