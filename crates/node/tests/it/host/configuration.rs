//! `config`, reloads, disabled components, metrics and support bundles.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use engenho_harness::{Access, Cluster, MemberProcess, eventually, run_cli};
use serde_json::{Value, json};

use super::{SOON, until_status, until_warning};
use crate::support::{READY, binary, replace_file, require_alarm_metric, side_by_side};

const KUBE_DNS: &str = "/api/v1/namespaces/kube-system/services/kube-dns";

#[test]
fn config_shows_origins_and_checks_named_files() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let (file, policy) = (dir.path().join("c.toml"), dir.path().join("audit.yaml"));
        let name = file.to_string_lossy();
        let saved = foundation::text::as_saved_on_windows(&format!("zone = 'a'\naudit-policy = {policy:?}\n"));
        fs::write(&file, saved)?;
        let shown = run_cli(
            binary(),
            &["config", "show", "--config", &name, "--tls-san=x.example", "-o", "json"],
        )
        .await?
        .ok()?;
        let shown = &serde_json::from_str::<Value>(&shown)?["settings"];
        assert_eq!(
            shown["zone"],
            json!({"value": "a", "origin": name, "change": "restart"})
        );
        assert_eq!(
            shown["tls-san"],
            json!({"value": ["x.example"], "origin": "--tls-san", "change": "live"})
        );
        let schema: Value = serde_json::from_str(&run_cli(binary(), &["config", "schema"]).await?.ok()?)?;
        assert_eq!(schema["properties"]["no-discovery"]["type"], "boolean");

        let check = async || run_cli(binary(), &["config", "check", &name]).await;
        assert!(check().await?.refused(2)?.contains("audit.yaml"));
        fs::write(&policy, "")?;
        check().await?.ok()?;
        fs::write(&file, "api = 'nowhere'")?;
        assert!(check().await?.refused(2)?.contains("c.toml"));
        fs::write(&file, "")?;
        check().await?.ok().map(drop)
    });
}

#[test]
fn invalid_file_is_reported_with_its_flag_path_and_line() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let (file, invalid) = (dir.path().join("c.toml"), dir.path().join("invalid.txt"));
        for (key, content) in [
            ("token-auth-file", "first,ana,1\nsecond\n"),
            ("registries", "a: b\nc: d: e\n"),
        ] {
            fs::write(&invalid, content)?;
            fs::write(&file, format!("{key} = {invalid:?}\n"))?;
            let error = run_cli(binary(), &["config", "check", &file.to_string_lossy()])
                .await?
                .refused(2)?;
            for part in [format!("--{key}").as_str(), "invalid.txt", "line 2", "\nhint: "] {
                ensure!(error.contains(part), "{part:?} is missing from {error}");
            }
            ensure!(error.lines().count() == 2 && !error.contains("doctor"), "{error}");
        }
        Ok(())
    });
}

/// Waits until the member has this many alarms about its settings.
async fn until_alarms(member: &MemberProcess, count: usize) -> anyhow::Result<()> {
    let check = async || require_alarm_metric(member, "SettingsDiffer", count).await;
    eventually(&format!("{} has {count} alarms", member.name), SOON, check).await
}

#[test]
fn files_are_reloaded_until_finalize_stores_the_values_of_each_member() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let (file, tokens) = (cluster.root().join("c.toml"), cluster.root().join("tokens.csv"));
        fs::write(&file, "")?;
        cluster
            .add(&["--config", &file.to_string_lossy(), "--format-level=6"])
            .await?;
        let member = cluster.member("n1")?;
        let holder = |token: &str| member.api_as(Access::Token(token.to_owned()));
        let (first, second) = (holder("first-token")?, holder("second-token")?);
        first.get("/api").await?.want(401)?;

        fs::write(&tokens, "\r\n first-token , ana , 1 \r\n")?;
        fs::write(&file, format!("token-auth-file = {tokens:?}\n"))?;
        until_status(&first, "/api", 200).await?;
        replace_file(&tokens, "second-token")?;
        until_warning(member, "tokens.csv", true).await?;
        first.get("/api").await?.want(200)?;
        fs::write(&tokens, "second-token,bo,2")?;
        until_status(&second, "/api", 200).await?;
        first.get("/api").await?.want(401)?;
        until_warning(member, "tokens.csv", false).await?;

        replace_file(&file, "zone = ")?;
        until_warning(member, "is not valid TOML", true).await?;
        member.signal(rustix::process::Signal::HUP)?;
        second.get("/api").await?.want(200)?;
        fs::write(&file, format!("token-auth-file = {tokens:?}\nzone = 'b'"))?;
        until_warning(member, "restart the member to apply the change of zone", true).await?;

        cluster.add(&["--store-retention=1h"]).await?;
        let (member, joined) = (cluster.member("n1")?, cluster.member("n2")?);
        until_warning(member, "--store-retention differs between members", true).await?;

        let finalized = member.cli(&["upgrade", "finalize", "--yes"]).await?;
        let listed = "different values of store-retention, token-auth-file";
        ensure!(finalized.stderr.contains(listed), "{finalized:?}");
        until_alarms(joined, 1).await?;
        fs::write(&tokens, "first-token,ana,1")?;
        until_alarms(member, 2).await?;
        first.get("/api").await?.want(401)?;
        second.get("/api").await?.want(200)?;
        let elsewhere = joined.api_as(Access::Token("second-token".to_owned()))?;
        // Until it has a replica, it passes the token on to the first member.
        until_status(&elsewhere, "/api", 401).await?;

        member.cli(&["config", "adopt", "token-auth-file"]).await?.ok()?;
        first.get("/api").await?.want(200)?;
        second.get("/api").await?.want(401)?;
        until_alarms(member, 0).await?;
        until_alarms(joined, 0).await?;
        cluster.finish().await
    });
}

#[test]
fn status_warns_of_an_empty_policy_and_a_nearly_full_store() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let empty = cluster.root().join("empty.yaml");
        fs::write(&empty, "")?;
        let flags = ["admission-control-config-file", "audit-policy"].map(|key| format!("--{key}={}", empty.display()));
        cluster.add(&[&flags[0], &flags[1], "--store-quota=3Mi"]).await?;
        let member = cluster.member("n1")?;
        until_warning(member, "is empty, so your Pod Security", true).await?;
        until_warning(member, "is empty, so no request is audited", true).await?;
        member
            .cli(&["config", "unset", "admission-control-config-file"])
            .await?
            .ok()?;
        until_warning(member, "is empty, so your Pod Security", false).await?;

        until_warning(member, "its quota", false).await?;
        for name in ["a", "b", "c"] {
            let large = json!({"metadata": {"name": name}, "data": {"text": "x".repeat(900_000)}});
            let path = "/api/v1/namespaces/kube-system/configmaps";
            member.api()?.post(path, &large).await?.want(201)?;
        }
        until_warning(member, "above its quota of 3.0 MiB", true).await?;
        cluster.finish().await
    });
}

#[test]
fn members_use_the_stored_settings_whatever_their_flags_say() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let (first, second) = (cluster.root().join("first.csv"), cluster.root().join("second.csv"));
        fs::write(&first, "first-token,ana,1")?;
        fs::write(&second, "second-token,bo,2")?;
        cluster.add(&["--token-auth-file", &first.to_string_lossy()]).await?;
        let ticket = cluster.member("n1")?.ticket(1).await?;
        let mut joiner = cluster.next_member();
        joiner.flags.push("--profile=hardened".to_owned());
        for _ in 0..2 {
            joiner.join(&ticket, false)?;
            ensure!(joiner.exit(READY).await?.code() == Some(4), "{}", joiner.log_tail(20));
            ensure!(joiner.log_tail(3).contains("engenho config set profile="));
        }
        joiner.flags.clear();
        joiner.join(&ticket, false)?;
        joiner.ready(READY).await?;
        cluster.members.push(joiner);
        let joined = cluster.member("n2")?;
        let holder = |token: &str| joined.api_as(Access::Token(token.to_owned()));
        holder("first-token")?.get("/api").await?.want(200)?;

        // The first setting is reloaded, and the second restarts both members.
        let tokens = format!("token-auth-file={}", second.display());
        let set = ["config", "set", &tokens, "disable=metrics-api"];
        joined.cli(&set).await?.ok()?;
        for member in &cluster.members {
            let status = async |token: &str| member.api_as(Access::Token(token.to_owned()))?.get("/api").await;
            status("first-token").await?.want(401)?;
            status("second-token").await?.want(200)?;
            member.api()?.get("/apis/metrics.k8s.io/v1beta1").await?.want(404)?;
        }
        let reader = json!({
            "metadata": {"name": "reader"},
            "rules": [{"nonResourceURLs": ["/engenho/v1/*"], "verbs": ["*"]}],
        });
        let binding = json!({
            "metadata": {"name": "reader"},
            "roleRef": {"kind": "ClusterRole", "name": "reader"},
            "subjects": [{"kind": "User", "name": "bo"}],
        });
        let (admin, bo) = (joined.api()?, holder("second-token")?);
        for (kind, object) in [("clusterroles", reader), ("clusterrolebindings", binding)] {
            let path = format!("/apis/rbac.authorization.k8s.io/v1/{kind}");
            admin.post(&path, &object).await?.want(201)?;
        }
        until_status(&bo, "/engenho/v1/status", 200).await?;
        bo.get("/engenho/v1/settings").await?.want(403)?;
        bo.post("/engenho/v1/settings", &json!({})).await?.want(403)?;
        admin.get("/engenho/v1/settings").await?.want(200)?;

        until_alarms(cluster.member("n1")?, 1).await?;
        joined
            .cli(&["config", "set", "store-quota", "much"])
            .await?
            .refused(2)?;
        let shown = joined.cli(&["config", "get", "-o", "json"]).await?.ok()?;
        ensure!(!shown.contains("second-token") && !shown.contains("much"), "{shown}");

        let file = cluster.root().join("c.toml");
        let check = ["config", "check", &file.to_string_lossy()];
        let member = cluster.member_mut("n2")?;
        member.stop(READY).await?;
        fs::write(&file, format!("token-auth-file = {second:?}"))?;
        member.cli(&check).await?.ok()?;
        fs::write(&file, format!("token-auth-file = {first:?}"))?;
        let refusal = member.cli(&check).await?.refused(4)?;
        ensure!(refusal.contains("engenho config set token-auth-file="), "{refusal}");

        // An unattended restart, with a flag that differs and one whose file is gone.
        member.flags = vec![format!("--config={}", file.display()), "--registries=/gone".to_owned()];
        member.up()?;
        member.ready(READY).await?;
        until_alarms(member, 2).await?;
        member.signal(rustix::process::Signal::HUP)?;
        for (token, status) in [("first-token", 401), ("second-token", 200)] {
            let api = member.api_as(Access::Token(token.to_owned()))?;
            api.get("/api").await?.want(status)?;
        }
        cluster.finish().await
    });
}

#[test]
fn disabled_components_leave_their_objects_to_add_ons() {
    side_by_side(async || {
        let paths = [
            KUBE_DNS,
            "/apis/storage.k8s.io/v1/storageclasses/local-path",
            "/apis/metrics.k8s.io/v1beta1",
        ];
        let mut without = Cluster::empty(binary())?;
        without
            .add(&["--disable=dns,local-path,metrics-api,load-balancer,proxy,network-policy,helm"])
            .await?;
        let mut with = Cluster::empty(binary())?;
        with.add(&["--helm-job-image=localhost/helm:4"]).await?;
        // The default ServiceAccount shows that this cluster's controllers are running.
        let api = without.running()?.api()?;
        until_status(&api, "/api/v1/namespaces/default/serviceaccounts/default", 200).await?;
        for path in paths {
            until_status(&with.running()?.api()?, path, 200).await?;
            api.get(path).await?.want(404)?;
        }
        assert_eq!(
            with.running()?.api()?.get(KUBE_DNS).await?.json()?["spec"]["clusterIP"],
            "10.96.0.10"
        );
        let charts = "/apis/helm.cattle.io/v1/namespaces/default/helmcharts";
        let chart = json!({
            "apiVersion": "helm.cattle.io/v1", "kind": "HelmChart",
            "metadata": {"name": "web"}, "spec": {"chart": "web"},
        });
        api.post(charts, &chart).await?.want(201)?;
        with.running()?.api()?.post(charts, &chart).await?.want(201)?;
        eventually("only the cluster with Helm has a Job", SOON, async || {
            let status = &api.get(&format!("{charts}/web")).await?.json()?["status"];
            ensure!(status["conditions"][0]["reason"] == "Disabled", "{status}");
            let jobs = with.running()?.api()?.get("/apis/batch/v1/jobs").await?.json()?;
            let container = &jobs["items"][0]["spec"]["template"]["spec"]["containers"][0];
            ensure!(container["image"] == "localhost/helm:4", "{jobs}");
            Ok(())
        })
        .await?;
        assert_eq!(api.get("/apis/batch/v1/jobs").await?.json()?["items"], json!([]));
        without.finish().await?;
        with.finish().await
    });
}

#[test]
fn a_support_bundle_has_logs_and_metrics_but_no_secret() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let (member, out) = (cluster.running()?, cluster.root().join("bundle.tar.gz"));
        let secret = json!({"metadata": {"name": "s"}, "stringData": {"k": "swordfish"}});
        let api = member.api()?;
        eventually("a Secret is stored", SOON, async || {
            api.post("/api/v1/namespaces/default/secrets", &secret).await?.want(201)
        })
        .await?;
        let ticket = member.ticket(1).await?;
        let args = ["support-bundle", "--out", &out.to_string_lossy()];
        member.cli(&args).await?.ok()?;
        member.cli(&args).await?.refused(1)?;
        let text = String::from_utf8(Command::new("tar").arg("-xzOf").arg(&out).output()?.stdout)?;
        for part in [
            "founded by n1",
            "engenho_raft_term",
            "voter (leader)",
            "starting consensus",
            "LEVEL",
            "ORIGIN",
        ] {
            ensure!(text.contains(part), "{part} is missing from {text}");
        }
        for secret in ["swordfish", "c3dvcmRmaXNo", &ticket, "PRIVATE KEY", "client-key-data"] {
            ensure!(!text.contains(secret), "{secret} is in the bundle");
        }
        cluster.finish().await
    });
}
