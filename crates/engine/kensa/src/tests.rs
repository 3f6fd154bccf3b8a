use std::collections::BTreeSet;

use engenho_features::KubernetesVersion;
use serde_json::json;

use crate::report::{Method, catalogue};
use crate::*;

const V1_34: KubernetesVersion = KubernetesVersion::V1_34;

fn compliant() -> Facts {
    use FileRole::*;
    let address = "127.0.0.1:1".parse().unwrap();
    let member = MemberFacts {
        uid: 0,
        files: [Config, DataDir, Kubeconfig, Keys, KubeletConfig, Service]
            .map(|role| FileFacts {
                role,
                path: "/a".into(),
                mode: 0o600,
                uid: 0,
            })
            .into(),
        metrics: Some(address),
        api: Some(ApiFacts {
            anonymous_paths: vec!["/readyz".into()],
            authorizers: vec!["Node".into(), "RBAC".into()],
            audit: Some(AuditFacts {
                logs_secret_reads: true,
                files_max: 20,
                file_bytes_max: 100 << 20,
            }),
            etcd: Some((address, true)),
            pod_security: "restricted".into(),
            ..Default::default()
        }),
        kubelet: Some(KubeletFacts {
            pod_pids_max: Some(1),
            seccomp_default: true,
            enforces_network_policies: true,
        }),
    };
    let probes = [
        (Probe::MissingServiceAccount, 403, "error looking up service account"),
        (Probe::MissingNamespace, 404, "namespaces \"a\" not found"),
        (Probe::ForeignNode, 403, "is not allowed to modify node"),
        (Probe::ExternalIps, 403, "Use of external IPs is denied"),
        (Probe::Profiling, 404, ""),
    ];
    let mut facts = Facts {
        members: ["n1", "n2"].map(|name| (name.to_owned(), Ok(member.clone()))).into(),
        probes: probes
            .map(|(probe, code, message)| (probe, (code, message.to_owned())))
            .into(),
        ..Default::default()
    };
    facts
        .findings
        .observe(V1_34, &json!({"kind": "Namespace", "metadata": {"name": "shop"}}));
    facts
}

fn controls(facts: &Facts) -> Vec<Control> {
    Report::new(facts, String::new(), String::new()).controls
}

fn with_status(facts: &Facts, status: Outcome) -> Vec<String> {
    controls(facts)
        .into_iter()
        .filter(|control| control.status == status)
        .map(|control| control.id)
        .collect()
}

fn member(facts: &mut Facts) -> &mut MemberFacts {
    facts.members.get_mut("n2").unwrap().as_mut().unwrap()
}

fn api(facts: &mut Facts) -> &mut ApiFacts {
    member(facts).api.as_mut().unwrap()
}

fn kubelet(facts: &mut Facts) -> &mut KubeletFacts {
    member(facts).kubelet.as_mut().unwrap()
}

#[test]
fn every_automated_control_fails_for_its_own_fault() {
    const POD_SECURITY: &str = "5.2.1 5.2.2 5.2.3 5.2.4 5.2.5 5.2.6 5.2.7 5.2.8 5.2.9 5.2.11 5.2.12 5.6.2 5.6.3";
    let faults: &[(&str, fn(&mut Facts))] = &[
        ("1.1.1", |f| member(f).files[0].mode = 0o640),
        ("1.1.2", |f| member(f).files[0].uid = 7),
        ("1.1.11", |f| member(f).files[1].mode = 0o701),
        ("1.1.12", |f| member(f).files[1].uid = 7),
        ("1.1.13", |f| member(f).files[2].mode = 0o604),
        ("1.1.14", |f| member(f).files[2].uid = 7),
        ("1.1.21", |f| member(f).files[3].mode = 0o644),
        ("1.1.19", |f| member(f).files[3].uid = 7),
        ("4.1.9", |f| member(f).files[4].mode = 0o644),
        ("4.1.10", |f| member(f).files[4].uid = 7),
        ("4.1.1", |f| member(f).files[5].mode = 0o664),
        ("4.1.2", |f| member(f).files[5].uid = 7),
        ("1.2.1", |f| api(f).anonymous_paths.push("/api".into())),
        ("1.2.2", |f| api(f).has_static_tokens = true),
        ("1.2.3", |f| {
            _ = f.probes.insert(Probe::ExternalIps, (201, String::new()))
        }),
        ("1.2.6", |f| api(f).authorizers.push("AlwaysAllow".into())),
        ("1.2.7", |f| _ = api(f).authorizers.remove(0)),
        ("1.2.8", |f| _ = api(f).authorizers.remove(1)),
        ("1.2.12", |f| {
            _ = f
                .probes
                .insert(Probe::MissingServiceAccount, (403, "a webhook refused".into()))
        }),
        ("1.2.13", |f| _ = f.probes.remove(&Probe::MissingNamespace)),
        ("1.2.14", |f| {
            _ = f.probes.insert(Probe::ForeignNode, (201, String::new()))
        }),
        ("1.2.15", |f| {
            _ = f.probes.insert(Probe::Profiling, (200, String::new()))
        }),
        ("1.2.16 1.2.18 1.2.19 3.2.1", |f| api(f).audit = None),
        ("1.2.18", |f| api(f).audit.as_mut().unwrap().files_max = 10),
        ("1.2.19", |f| api(f).audit.as_mut().unwrap().file_bytes_max = 1 << 20),
        ("3.2.1", |f| api(f).audit.as_mut().unwrap().logs_secret_reads = false),
        ("1.2.30", |f| api(f).extends_tokens = true),
        ("1.3.7 1.4.2 4.3.1", |f| member(f).metrics = "[::]:1".parse().ok()),
        ("2.1 2.2", |f| api(f).etcd.as_mut().unwrap().1 = false),
        ("4.2.13", |f| kubelet(f).pod_pids_max = None),
        ("4.2.14", |f| kubelet(f).seccomp_default = false),
        ("5.3.1", |f| kubelet(f).enforces_network_policies = false),
        ("5.2.6 5.2.7 5.2.8 5.2.9 5.6.2 5.6.3", |f| {
            api(f).pod_security = "baseline".into()
        }),
        (POD_SECURITY, |f| api(f).exempt_namespaces.push("shop".into())),
        (POD_SECURITY, |f| api(f).other_exemptions.push("user ana".into())),
        ("pss.restricted", |f| {
            f.findings
                .observe(V1_34, &json!({"kind": "Pod", "spec": {"containers": [{"name": "a"}]}}))
        }),
        ("pss.baseline pss.restricted", |f| {
            f.findings
                .observe(V1_34, &json!({"kind": "Pod", "spec": {"hostPID": true}}))
        }),
    ];
    let automated = catalogue()
        .into_iter()
        .filter(|entry| matches!(entry.method, Method::Check(_)));
    let automated: BTreeSet<String> = automated.flat_map(|entry| entry.controls.into_keys()).collect();
    assert_eq!(BTreeSet::from_iter(with_status(&compliant(), Outcome::Pass)), automated);
    let mut failed = BTreeSet::new();
    for (expected, inject) in faults {
        let mut facts = compliant();
        inject(&mut facts);
        let failing = with_status(&facts, Outcome::Fail);
        assert_eq!(failing.join(" "), *expected);
        failed.extend(failing);
    }
    assert_eq!(failed, automated);
}

#[test]
fn every_control_of_the_benchmark_is_listed_once_with_evidence() {
    let sections =
        "1.1=21 1.2=30 1.3=7 1.4=2 2=7 3.1=3 3.2=2 4.1=10 4.2=14 4.3=1 5.1=13 5.2=12 5.3=2 5.4=2 5.5=1 5.6=4";
    let sections = sections.split(' ').map(|section| section.split_once('=').unwrap());
    let numbers =
        sections.flat_map(|(section, count)| (1..=count.parse().unwrap()).map(move |at: u8| format!("{section}.{at}")));
    let all = controls(&compliant());
    assert_eq!(
        Vec::from_iter(all.iter().map(|control| control.id.clone())),
        Vec::from_iter(numbers.chain(["pss.baseline".into(), "pss.restricted".into()]))
    );
    for control in all {
        assert!(
            !control.evidence.is_empty() && !control.nist.is_empty(),
            "{}",
            control.id
        );
        assert_eq!(
            control.remedy.is_empty(),
            control.status == Outcome::NotApplicable,
            "{}",
            control.id
        );
    }
}

#[test]
fn a_silent_member_fails_the_checks_of_members() {
    let mut facts = compliant();
    facts.members.insert("n3".into(), Err("timed out".into()));
    assert_eq!(
        with_status(&facts, Outcome::Pass).join(" "),
        "1.2.3 1.2.12 1.2.13 1.2.14 1.2.15 pss.baseline pss.restricted"
    );
}

#[test]
fn a_user_who_was_added_to_a_default_binding_is_listed() {
    let mut facts = compliant();
    facts.findings.observe(V1_34, &json!({"kind": "ClusterRole", "metadata": {"name": "r"}, "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["*/proxy"]}]}));
    facts.findings.observe(V1_34, &json!({
        "kind": "ClusterRoleBinding", "metadata": {"name": "b", "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"}},
        "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "Group", "name": "system:masters"}, {"kind": "User", "name": "ana"}],
    }));
    let listing = controls(&facts)
        .into_iter()
        .filter(|control| control.evidence == ["User ana has r through ClusterRoleBinding b"]);
    assert_eq!(Vec::from_iter(listing.map(|control| control.id)), ["5.1.10"]);
}

#[test]
fn rights_of_everyone_fail_without_a_review() {
    const ALL: &str = "5.1.1 5.1.2 5.1.3 5.1.4 5.1.8 5.1.9 5.1.10 5.1.11 5.1.12 5.1.13";
    let admin = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]});
    let one_secret = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["ca"]});
    let health = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz"]});
    for (kind, name, rule, expected) in [
        ("Group", "system:unauthenticated", &admin, ALL),
        ("User", "system:anonymous", &admin, ALL),
        ("Group", "system:authenticated", &admin, ALL),
        ("Group", "system:serviceaccounts", &admin, ALL),
        ("ServiceAccount", "default", &admin, "5.1.5"),
        ("User", "ana", &admin, ""),
        ("User", "system:anonymous", &one_secret, "5.1.2"),
        ("Group", "system:authenticated", &one_secret, ""),
        ("Group", "system:unauthenticated", &health, ""),
    ] {
        let mut facts = compliant();
        facts.findings.observe(
            V1_34,
            &json!({"kind": "ClusterRole", "metadata": {"name": "r"}, "rules": [rule]}),
        );
        facts.findings.observe(V1_34, &json!({
            "kind": "ClusterRoleBinding", "metadata": {"name": "b", "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"}},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": kind, "name": name, "namespace": "kube-system"}],
        }));
        assert_eq!(with_status(&facts, Outcome::Fail).join(" "), expected, "{name} {rule}");
    }
}

#[test]
fn pods_are_judged_by_the_standards_of_the_clusters_version() {
    // From 1.35, the baseline allows any `procMount` in a user namespace.
    let container = json!({"name": "c", "securityContext": {"procMount": "Unmasked"}});
    let pod = json!({
        "kind": "Pod", "metadata": {"namespace": "a", "name": "p"},
        "spec": {"hostUsers": false, "containers": [container]},
    });
    let below_baseline = |cluster| {
        let mut findings = Findings::default();
        findings.observe(cluster, &pod);
        findings.topics.remove(&objects::Topic::BelowBaseline)
    };
    assert_eq!(below_baseline(V1_34), Some(["pod a/p: procMount".to_owned()].into()));
    assert_eq!(below_baseline(KubernetesVersion::V1_36), None);
}
