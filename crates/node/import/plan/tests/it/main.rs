//! Tests of the rules, on small clusters that are written as text.
//!
//! Each object is one entry: `EXPECTED KIND[.GROUP][/VERSION] [NAMESPACE/]NAME [YAML]`. An indented line continues it.
//! `EXPECTED` is `copy`, `-REASON` for a skip or `~REASON,...` for changes, followed by `!CODE` for each finding. The
//! uid is `KIND-NAME`, and the YAML has the fields of `metadata` at its top level.

mod cluster;
mod control_plane;
mod distributions;
mod dns;
mod export;
mod ingress;
mod objects;
mod releases;
mod report;
mod settings;
mod switch;
mod unedited;

use std::collections::BTreeMap;

use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use engenho_import_plan::{Decision, Finding, Inputs, Plan, Report, Resource, Source, Survey, Target};
use serde_json::{Value, json};

struct Entry {
    expected: String,
    resource: Resource,
    object: Value,
}

fn resource(text: &str) -> Resource {
    let (name, version) = text.split_once('/').unwrap_or((text, "v1"));
    let (kind, group) = name.split_once('.').unwrap_or((name, ""));
    let kind = if kind == "CRD" {
        "CustomResourceDefinition"
    } else {
        kind
    };
    let known = Catalog::for_version(KubernetesVersion::V1_34)
        .resources()
        .find(|known| known.kind == kind && group.is_empty());
    Resource {
        group: known.map_or(group, |known| &known.group).to_owned(),
        version: version.to_owned(),
        plural: known.map_or(format!("{}s", kind.to_lowercase()), |known| known.plural.to_string()),
        kind: kind.to_owned(),
        namespaced: known.is_none_or(|known| known.namespaced),
    }
}

fn parse(text: &str) -> Vec<Entry> {
    let entry = |line: &str| {
        let words = Vec::from_iter(line.splitn(4, ' '));
        let yaml = format!("{{{}}}", words.get(3).unwrap_or(&""));
        let mut object = engenho_yaml::decode(yaml.as_bytes()).expect(line).value;
        let resource = resource(words[1]);
        let (namespace, name) = words[2].split_once('/').unwrap_or(("", words[2]));
        let mut metadata = json!({"name": name, "namespace": namespace, "uid": format!("{}-{name}", resource.kind)});
        for field in "labels annotations ownerReferences finalizers deletionTimestamp managedFields".split(' ') {
            if let Some(value) = object.as_object_mut().unwrap().remove(field) {
                metadata[field] = value;
            }
        }
        object["metadata"] = metadata;
        object["apiVersion"] = resource.api_version().into();
        object["kind"] = resource.kind.clone().into();
        Entry {
            expected: words[0].to_owned(),
            resource,
            object,
        }
    };
    text.replace("\n ", " ")
        .lines()
        .filter(|line| !line.is_empty())
        .map(entry)
        .collect()
}

fn survey(version: &str, entries: &[Entry]) -> Survey {
    let mut survey = Survey::new(Source {
        version: version.to_owned(),
        resources: entries.iter().map(|entry| entry.resource.clone()).collect(),
        unavailable: Vec::new(),
    })
    .with_dns_check(engenho_dns::review_coredns);
    for read in survey.reads() {
        for Entry { resource, object, .. } in entries {
            if *resource == read.resource
                && read
                    .namespace
                    .is_none_or(|only| object["metadata"]["namespace"] == only)
            {
                survey.observe(resource, object);
            }
        }
    }
    survey
}

fn target(nodes: &str) -> Target {
    Target {
        version: "1.36".to_owned(),
        service_cidrs: vec!["10.43.0.0/16".to_owned()],
        pod_cidrs: vec!["10.244.0.0/16".to_owned()],
        node_ports: 30000..=32767,
        domain: "cluster.local".to_owned(),
        nodes: parse(nodes).into_iter().map(|entry| entry.object).collect(),
    }
}

fn check_annotations(annotations: &BTreeMap<String, String>) -> Vec<Result<String, String>> {
    let ignored = annotations.get("ignored").cloned().map(Ok);
    ignored
        .into_iter()
        .chain(annotations.get("refused").cloned().map(Err))
        .collect()
}

/// Checks the expectations of the entries whose resource is read, and returns the results by their uid in the source.
fn check(
    entries: Vec<Entry>,
    read: &[Resource],
    decide: &dyn Fn(&Entry, &mut Value, &mut Report) -> Decision,
) -> BTreeMap<String, Value> {
    let (mut objects, mut errors) = (BTreeMap::new(), Vec::new());
    for entry in entries {
        let (mut object, mut report) = (entry.object.clone(), Report::default());
        let mut actual = match read
            .contains(&entry.resource)
            .then(|| decide(&entry, &mut object, &mut report))
        {
            None => "unread".to_owned(),
            Some(Decision::Copy) => "copy".to_owned(),
            Some(Decision::Skip(reason)) => format!("-{}", reason.code),
            Some(Decision::Change(all)) => format!("~{}", Vec::from_iter(all.iter().map(|one| one.code)).join(",")),
        };
        actual.extend(report.findings().map(|finding| format!("!{}", finding.code)));
        let uid = entry.object["metadata"]["uid"].as_str().unwrap().to_owned();
        if actual != entry.expected {
            errors.push(format!("{uid}: {actual}, expected {}", entry.expected));
        }
        objects.insert(uid, object);
    }
    assert!(errors.is_empty(), "{errors:#?}");
    objects
}

fn import(version: &str, target: Option<Target>, text: &str) -> (Plan, BTreeMap<String, Value>) {
    let entries = parse(text);
    let plan = Plan::new(survey(version, &entries), target, check_annotations);
    let objects = check(entries, plan.resources(), &|entry, object, report| {
        let decision = plan.decide(&entry.resource, object, report);
        if !matches!(decision, Decision::Skip(_)) {
            assert_eq!(
                decision == Decision::Copy,
                *object == entry.object,
                "unlisted or false change: {object}"
            );
        }
        decision
    });
    (plan, objects)
}

fn finding(plan: &Plan, code: &str) -> Option<Finding> {
    plan.report().findings().find(|finding| finding.code == code).cloned()
}

/// Returns the whole report of an import, and its objects. The entries' expectations do not count.
fn run(version: &str, target: Option<Target>, inputs: Inputs, text: &str) -> (Report, Vec<Value>) {
    let mut entries = parse(text);
    let plan = Plan::new(survey(version, &entries).with_inputs(inputs), target, check_annotations);
    let mut report = plan.report();
    for entry in entries
        .iter_mut()
        .filter(|entry| plan.resources().contains(&entry.resource))
    {
        plan.decide(&entry.resource, &mut entry.object, &mut report);
    }
    (report, entries.into_iter().map(|entry| entry.object).collect())
}

/// Returns the findings whose codes are in a list of words, each as `PROBLEM [OBJECTS] REMEDY`.
fn texts(report: &Report, codes: &str) -> Vec<String> {
    let found = report
        .findings()
        .filter(|finding| codes.split(' ').any(|code| code == finding.code));
    let text = |finding: &Finding| {
        format!(
            "{} [{}] {}",
            finding.problem,
            finding.examples.join(", "),
            finding.remedy
        )
    };
    found.map(text).collect()
}

/// Asserts that there is one text for each list of parts, in that order, and that it has them all.
#[track_caller]
fn assert_texts(texts: &[String], expected: &[&[&str]]) {
    assert_eq!(texts.len(), expected.len(), "{texts:#?}");
    for (text, parts) in texts.iter().zip(expected) {
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {texts:#?}");
    }
}
