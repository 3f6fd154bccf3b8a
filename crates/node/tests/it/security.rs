//! Pod Security defaults, RBAC of the built-in controllers, and escaping of control characters in output.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_harness::{ApiClient, Cluster, eventually};
use serde_json::{Value, json};

use crate::support::{binary, set_config, side_by_side};

const SOON: Duration = Duration::from_secs(60);

/// Waits until a dry run of a pod on the host's network gets this status.
async fn until_host_pod_gets(api: &ApiClient, namespace: &str, status: u16) -> Result<()> {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"hostNetwork": true, "containers": [{"name": "c", "image": "x"}]},
    });
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    eventually(&format!("a host pod in {namespace} gets {status}"), SOON, async || {
        let text = api.post(&path, &pod).await?.want(status)?.text();
        ensure!(status != 403 || text.contains("violates PodSecurity"), "{text}");
        Ok(())
    })
    .await
}

#[test]
fn pod_security_defaults_and_exemptions_apply_and_change_only_by_a_command() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let (file, included) = (cluster.root().join("admission.yaml"), cluster.root().join("psa.yaml"));
        let enforce = |level: &str| {
            let text = json!({
                "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
                "defaults": {"enforce": level}, "exemptions": {"namespaces": ["kube-system"]},
            });
            crate::support::replace_file(&included, &text.to_string())
        };
        enforce("baseline")?;
        let text = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
            "plugins": [{"name": "PodSecurity", "path": "psa.yaml"}],
        });
        fs::write(&file, text.to_string())?;
        cluster
            .add(&["--admission-control-config-file", &file.to_string_lossy()])
            .await?;
        let member = cluster.member("n1")?;
        let api = member.api()?;
        until_host_pod_gets(&api, "default", 403).await?;
        until_host_pod_gets(&api, "kube-system", 201).await?;
        let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
        api.merge_patch("/api/v1/namespaces/kube-public", &labels)
            .await?
            .want(200)?;
        until_host_pod_gets(&api, "kube-public", 201).await?;

        let setting = format!("admission-control-config-file={}", file.display());
        enforce("strict")?;
        let refusal = member.cli(&["config", "set", &setting]).await?.refused(2)?;
        ensure!(refusal.contains("defaults.enforce"), "{refusal}");
        enforce("privileged")?;
        eventually("status reports the edit of the included file", SOON, async || {
            let status = member.cli(&["status"]).await?.ok()?;
            ensure!(status.contains(&format!("engenho config set {setting}")), "{status}");
            Ok(())
        })
        .await?;
        until_host_pod_gets(&api, "default", 403).await?;
        set_config(member, &[&setting]).await?;
        until_host_pod_gets(&api, "default", 201).await?;
        cluster.finish().await
    });
}

#[test]
fn built_in_controllers_have_only_their_roles() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let api = cluster.running()?.api()?;
        eventually("the node controller has worked", SOON, async || {
            api.get("/api/v1/nodes/n1").await?.want(200).map(drop)
        })
        .await?;
        for (user, verb, resource, is_allowed) in [
            ("node-controller", "update", "nodes", true),
            ("node-controller", "get", "secrets", false),
            ("token-controller", "update", "secrets", true),
            ("token-controller", "create", "pods", false),
            ("dns-controller", "create", "services", true),
            ("dns-controller", "delete", "services", false),
        ] {
            let spec = json!({"user": format!("system:engenho:{user}"), "resourceAttributes": {"verb": verb, "resource": resource}});
            let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec});
            let answer = api
                .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)
                .await?;
            assert_eq!(answer.want(201)?.json()?["status"]["allowed"], is_allowed, "{spec}");
        }
        cluster.finish().await
    });
}

#[test]
fn output_has_no_terminal_or_bidirectional_controls() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.add(&[]).await?;
        let member = cluster.member("n1")?;
        let is_safe = |text: &str| !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']);
        let refusal = member.cli(&["drain", "n\u{1b}[2J\u{202e}"]).await?.refused(2)?;
        assert!(is_safe(&refusal), "{refusal:?}");
        member
            .cli(&["expel", "n2", "--reason", "stolen\u{202e}\u{9b}disk"])
            .await?
            .ok()?;
        for command in [&["chain", "log"][..], &["chain", "log", "-o", "json"]] {
            let text = member.cli(command).await?.ok()?;
            assert!(text.contains("stolen") && is_safe(&text), "{text:?}");
        }
        let blocks: Value = serde_json::from_str(&member.cli(&["chain", "log", "-o", "json"]).await?.ok()?)?;
        assert!(
            blocks.to_string().contains("stolen\u{202e}"),
            "JSON keeps the value: {blocks}"
        );
        cluster.finish().await
    });
}
