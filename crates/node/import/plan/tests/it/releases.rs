//! The step to a newer Kubernetes, and the Helm releases that cannot take it.

use engenho_import_plan::{Inputs, Report};
use proptest::prelude::*;
use serde_json::json;

use super::{assert_texts, run, target, texts};

/// Imports one release into 1.36.
fn report(version: &str, range: &str, manifest: &str) -> Report {
    let metadata = json!({"name": "app", "version": "1.0.0", "kubeVersion": range});
    let release = json!({"chart": {"metadata": metadata}, "manifest": manifest});
    let data = json!({"release": release.to_string()});
    let text = format!(
        "_ Secret a/new labels: {{owner: helm, status: deployed}}, data: {data}
_ Secret a/old labels: {{owner: helm, status: superseded}}, data: {data}"
    );
    let inputs = Inputs {
        decode_release: Some(|record| record["data"]["release"].as_str().map(str::to_owned)),
        ..Inputs::default()
    };
    run(version, Some(target("")), inputs, &text).0
}

fn is_refused(range: &str) -> bool {
    !texts(&report("v1.36.1", range, ""), "chart-version").is_empty()
}

#[test]
fn report_counts_the_versions_and_names_the_charts_that_refuse_them() {
    let manifest = "---\n# Source: a\nkind: PodDisruptionBudget\napiVersion: \"policy/v1beta1\"\n\
        ---\napiVersion: apps/v1\nkind: Deployment\n---\napiVersion: example.org/v1beta1\nkind: Own\n";
    assert_texts(
        &texts(
            &report("v1.20.4+k3s1", "< 1.35.0-0", manifest),
            "older-version chart-version release-api",
        ),
        &[
            &[
                "app 1.0.0 requires Kubernetes < 1.35.0-0",
                "[Secret a/new]",
                "--kubernetes-version 1.34",
            ],
            &["by 16 minor versions, from 1.20 to 1.36", "--kubernetes-version 1.34"],
            &["its policy/v1beta1 PodDisruptionBudget [Secret a/new]"],
        ],
    );
    assert_texts(
        &texts(&report("v1.36.0", "", ""), "older-version chart-version release-api"),
        &[],
    );
}

#[test]
fn ranges_are_read_as_helm_reads_them() {
    for accepting in [
        "*",
        ">=1.19.0-0",
        ">= 1.21, < 1.37",
        "<=1.36",
        "<=1.36-0",
        "1.x",
        "^1.20.0-0",
        "~1.36.0",
        "~1",
        "v1.30 - v1.36",
        "<1.30 || >1.35",
        "!=1.35",
        "1.36.x",
    ] {
        assert!(!is_refused(accepting), "{accepting}");
    }
    for refusing in [
        "<1.36",
        "<1.36.0-0",
        ">=1.25.0-0 <1.35.0-0",
        "<= 1.35.x",
        "~1.34.0",
        "1.28 - 1.35",
        ">1.36",
        "!=1.36",
        "1.34.x || 1.35.x",
        "=1.36.0",
        "^2",
    ] {
        assert!(is_refused(refusing), "{refusing}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn both_forms_of_an_interval_agree(first in 30..40u32, last in 30..40u32) {
        let expected = !(first..=last).contains(&36);
        prop_assert_eq!(is_refused(&format!("1.{first} - 1.{last}")), expected);
        prop_assert_eq!(is_refused(&format!(">= 1.{first}.0-0, <1.{}.0-0", last + 1)), expected);
    }

    #[test]
    fn any_range_that_also_allows_everything_is_accepted(noise in "[-<>=~^|, .xv0-9é]{0,24}") {
        let range = format!("{noise} || *");
        prop_assert!(!is_refused(&range));
    }
}
