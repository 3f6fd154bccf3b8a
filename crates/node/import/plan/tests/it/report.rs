//! The report's forms and bounds, and malformed objects.

use engenho_import_plan::{Decision, Export, Finding, Plan, Reason, Report, Severity};
use serde_json::{Value, json};

use super::{check_annotations, export, import, objects, parse, resource, survey, target};

#[test]
fn report_stops_growing_and_keeps_exact_counts() {
    let (plan, _) = import("v1.36.1+k3s1", None, "");
    let (mut report, secrets) = (plan.report(), resource("Secret"));
    let mut size_after = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            let mut object = json!({"metadata": {"namespace": "a", "name": format!("s{number}")}});
            plan.decide_with(&secrets, &mut object, &mut report, &mut |_, report| {
                report.add_for(
                    Finding::new(Severity::Blocker, "own", format!("bad\n{number}"), "fix it"),
                    "s",
                );
                Decision::Change(vec![Reason {
                    code: "own",
                    text: "the caller's rule",
                }])
            });
        }
        serde_json::to_string(&report).unwrap().len()
    };
    assert_eq!(size_after(0..1500), size_after(1500..3000));
    assert_eq!(report.findings().map(|finding| finding.count).sum::<u64>(), 3000);

    let (json, table) = (json!(report), report.to_string());
    assert_eq!(json["totals"], json!({"copied": 0, "changed": 3000, "skipped": 0}));
    assert_eq!(
        json["resources"]["secrets"]["changes"]["own"]["examples"][999],
        "a/s999"
    );
    assert_eq!(json["findings"][0]["severity"], "blocker");
    for part in [
        "RESOURCE   COPIED  CHANGED  SKIPPED\nsecrets         0     3000        0\n",
        "Changed: the caller's rule\n  secrets: a/s0, a/s1, a/s2, a/s3, a/s4 and 2995 more\n",
        "blocker: bad 0\n  affects: s\n  remedy: fix it\n",
    ] {
        assert!(table.contains(part), "{table}");
    }
    assert_eq!(serde_json::from_value::<Report>(json).unwrap().to_string(), table);
}

#[test]
fn summary_fits_one_screen_and_shows_each_kind_of_decision() {
    let mut report = Report::default();
    report.add(Finding::new(Severity::Note, "a", "a note", "its remedy"));
    report.add_for(Finding::new(Severity::Warning, "a", "a warning", "decide"), "Pod a/b");
    let short = report.summary().to_string();
    let end = "\nnote: a note\nwarning: a warning\n  affects: Pod a/b\n  remedy: decide\n\nverdict: ready to import; decide on 1 warning";
    assert!(short.ends_with(end), "{short}");

    for number in 0..60 {
        report.add_for(
            Finding::new(Severity::Warning, "many", format!("variant {number}"), ""),
            "Pod a/b",
        );
    }
    report.add(Finding::new(Severity::Warning, "zone", "the last warning", ""));
    report.add(Finding::new(Severity::Blocker, "range", "a blocker", "the way out"));
    let long = report.summary().to_string();
    assert_eq!(long.lines().count(), 29, "{long}");
    let end = "the last warning\nblocker: a blocker\n  remedy: the way out\n\n\
        verdict: not ready; remove 1 blocker; the full report has 40 more findings";
    assert!(long.ends_with(end), "{long}");
}

/// Replaces every value at one depth.
fn corrupt(value: &mut Value, depth: u32, with: &Value) {
    match value {
        _ if depth == 0 => *value = with.clone(),
        Value::Object(map) => map.values_mut().for_each(|value| corrupt(value, depth - 1, with)),
        Value::Array(list) => list.iter_mut().for_each(|value| corrupt(value, depth - 1, with)),
        _ => {}
    }
}

#[test]
fn malformed_objects_are_counted_without_a_panic() {
    let text = [objects::DEFAULTS, objects::WORKLOADS, objects::NETWORK, export::OBJECTS].concat();
    for depth in 0..5 {
        for with in [Value::Null, json!("é"), json!([-1]), json!({})] {
            let mut entries = parse(&text);
            entries
                .iter_mut()
                .for_each(|entry| corrupt(&mut entry.object, depth, &with));
            let plan = Plan::new(survey("", &entries), Some(target("_ Node n1")), check_annotations);
            let (export, mut report) = (Export::new(survey("", &entries)), Report::default());
            for entry in &mut entries {
                plan.decide(&entry.resource, &mut entry.object.clone(), &mut report);
                export.decide(&entry.resource, &mut entry.object, &mut report);
            }
            let totals = report.totals();
            assert_eq!(
                totals.copied + totals.changed + totals.skipped,
                2 * entries.len() as u64
            );
        }
    }
}
