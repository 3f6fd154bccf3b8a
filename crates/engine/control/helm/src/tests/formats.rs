//! Stored formats, names and Helm's command line.

use std::process::Command;

use engenho_apimachinery::names;
use engenho_controller_runtime::Key;
use proptest::prelude::*;

use super::*;
use crate::api::Chart;
use crate::approval::Approval;
use crate::inputs::{Inputs, set_flag};

#[test]
fn stored_approval_and_digest_stay_valid() {
    let spec = json!({"valuesSecrets": [{"name": "v", "keys": ["a"]}]});
    let (chart, config) = (
        chart(spec),
        manifest("HelmChartConfig", json!({"valuesContent": "a: b"})),
    );
    let mut inputs = Inputs::new(Chart(&chart), &config);
    inputs
        .add(inputs.references()[0], &json!({"data": {"a": "e30="}}))
        .unwrap();
    let secret = json!({"data": {"v1": STANDARD.encode(include_str!("approval-v1.json"))}});
    assert_eq!(inputs.unapproved(&Approval::decode(&secret)), None);
    assert!(Approval::decode(&secret).adopts);
    assert_eq!(inputs.digest(&[0; 32]), "305bbb56e5decd2426e186140194eb04");
}

#[test]
fn values_are_in_the_order_of_k3s_and_credentials_in_files() {
    let secrets = json!([{"name": "v", "keys": ["a", "missing"], "ignoreUpdates": true}]);
    let chart = manifest(
        "HelmChart",
        json!({
            "chart": "app", "repo": "https://charts.test", "authSecret": {"name": "v"}, "valuesContent": "a: 1", "values": {"a": 2},
            "valuesSecrets": secrets, "set": {"a": 5, "b": "True", "c": "1.10"},
        }),
    );
    let config = manifest("HelmChartConfig", json!({"valuesContent": "a: 4"}));
    let mut inputs = Inputs::new(Chart(&chart), &config);
    let digest = inputs.digest(&[0; 32]);
    for reference in inputs.references() {
        inputs
            .add(
                reference,
                &json!({"data": {"a": "e30=", "password": STANDARD.encode("sesame\n")}}),
            )
            .unwrap();
    }
    assert_eq!(inputs.digest(&[0; 32]), digest);
    let run = inputs.invocation(&Value::Null).unwrap();
    assert_eq!(
        run.args.join(" ").replace("--values=/inputs/", ""),
        "chart-valuesContent.yaml chart-values.json chart-valuesSecrets-0.yaml config-valuesContent.yaml \
         --set=a=5 --set=b=True --set-string=c=1.10 -- web repo/app"
    );
    assert!(String::from_utf8_lossy(&run.files["repositories.yaml"]).contains(r#""password":"sesame""#));
}

#[test]
fn script_passes_arguments_unchanged_and_needs_only_helm() {
    let argument = "a  b $(c) `d` '\"; *";
    let upgrade = "upgrade|--install|--reset-values|--timeout=1s|";
    for (version, action, expected) in [
        ("v3.19.0", "upgrade", format!("{upgrade}{argument}|")),
        (
            "v4.1.0",
            "upgrade",
            format!("{upgrade}--server-side=true|--force-conflicts|{argument}|"),
        ),
        (
            "v3.19.0",
            "reinstall",
            format!("uninstall|--wait|--timeout=1s|--|web|{upgrade}{argument}|"),
        ),
        ("without-the-chart", "reinstall", String::new()),
    ] {
        let helm = format!(
            r#"helm() {{ case $1-{version} in version*) echo {version};; upgrade-without*) false;; *) printf '%s|' "$@";; esac; }}"#
        );
        let output = Command::new("/bin/sh")
            .args([
                "-c",
                &format!("{helm}\n{}", job::SCRIPT.replace("exec helm", "helm")),
                "sh",
                argument,
            ])
            .env_clear()
            .envs([
                ("PATH", "/nonexistent"),
                ("KUBERNETES_SERVICE_HOST", "api"),
                ("TIMEOUT", "1s"),
            ])
            .envs([("ACTION", action), ("APPLY", "force"), ("RELEASE", "web")])
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}

proptest! {
    #[test]
    fn set_value_never_starts_another_assignment(value in r"[a,=\\]{0,12}") {
        let flag = set_flag("k", &value.as_str().into());
        prop_assert!(!flag.replace(r"\\", "").replace(r"\,", "").contains(','));
        prop_assert_eq!(flag.replace('\\', ""), format!("--set-string=k={}", value.replace('\\', "")));
    }

    #[test]
    fn derived_names_are_valid_and_lead_back(name in "[a-z]([.-]v|[a-z]1){0,26}", revision: u64) {
        let key = Key::new("shop", &name);
        for job in [job::names(&key, "shop"), job::names(&key, "kube-system")].concat() {
            prop_assert!(job.len() < 64 && names::dns_subdomain(&job).is_empty());
        }
        let record = format!("{}{name}.v{revision}", release::NAME_PREFIX);
        prop_assert_eq!(release::parse_name(&record), Some((&*name, revision)));
        prop_assert_eq!(crate::approval::chart_of(&crate::approval::storage_key(&key)), Some(key));
    }

    #[test]
    fn marking_a_record_changes_only_its_status(note: String, is_secret: bool, cut in 0..30_usize) {
        let body = |state| json!({"info": {"description": "Interrupted", "notes": note, "status": state}, "manifest": note}).to_string().into_bytes();
        let data = |bytes: &[u8]| json!({"release": release::encode(bytes, is_secret)});
        let kind = if is_secret { "Secret" } else { "ConfigMap" };
        let mark = |bytes: &[u8]| release::mark_failed(&json!({"kind": kind, "data": data(bytes)}));
        prop_assert_eq!(mark(&body("pending-upgrade")).unwrap()["data"].take(), data(&body("failed")));
        prop_assert_eq!(mark(&body("pending-upgrade")[..cut]), None);
    }
}
