//! Key rotation, key wrapping (`--key-provider`), and encryption at rest of additional resources.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_etcd_wire::etcdserverpb::RangeRequest;
use engenho_etcd_wire::etcdserverpb::kv_client::KvClient;
use engenho_harness::{Access, ApiClient, Cluster, MemberProcess, eventually};
use serde_json::{Value, json};

use crate::support::{READY, SETTLED, binary, cli_json, config_maps, create, set_config, side_by_side, value};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

async fn status(member: &MemberProcess) -> Result<Value> {
    cli_json(member, &["keys", "status"]).await
}

/// Returns the IDs of the keys that encrypt a resource's stored objects. An empty ID stands for plaintext.
async fn key_ids(member: &MemberProcess, resource: &str) -> Result<BTreeSet<Vec<u8>>> {
    let range = RangeRequest {
        key: format!("/registry/{resource}/").into(),
        range_end: format!("/registry/{resource}0").into(),
        ..RangeRequest::default()
    };
    let kvs = KvClient::new(member.etcd()?).range(range).await?.into_inner().kvs;
    let id = |value: &[u8]| {
        if value.get(12..17) == Some(b"ESEAL") {
            value[18..26].to_vec()
        } else {
            Vec::new()
        }
    };
    Ok(kvs.iter().map(|kv| id(&kv.value)).collect())
}

async fn post(member: &MemberProcess, path: &str, body: &Value) -> Result<Value> {
    eventually(path, SETTLED, async || {
        let reply = member.api()?.post(path, body).await?;
        ensure!([201, 409].contains(&reply.status), "{}", reply.text());
        reply.json()
    })
    .await
}

async fn until_read(member: &MemberProcess, path: &str, is_right: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually(&format!("{path} at {}", member.name), SETTLED, async || {
        let object = member.api()?.get(path).await?.want(200)?.json()?;
        ensure!(is_right(&object), "{object}");
        Ok(object)
    })
    .await
}

async fn until_status(kubeconfig: &Path, access: impl Fn() -> Access, want: u16) -> Result<()> {
    eventually(&format!("{} gets {want}", kubeconfig.display()), SETTLED, async || {
        ApiClient::with_access(kubeconfig, access())?
            .get("/apis")
            .await?
            .want(want)
            .map(drop)
    })
    .await
}

fn secret(name: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"key": "dmFsdWU="}})
}

fn cas(config_map: &Value) -> usize {
    config_map["data"]["ca.crt"]
        .as_str()
        .unwrap_or_default()
        .matches("BEGIN")
        .count()
}

#[test]
fn rotation_survives_a_leader_failure_and_invalidates_old_credentials() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        cluster.settled(SETTLED).await?;
        let leader = cluster.leader().await?;
        let other = if leader == "n1" { "n2" } else { "n1" };
        let member = cluster.member(other)?;
        let old = cluster.root().join("old");
        member
            .cli(&["kubeconfig", "--out", &old.to_string_lossy()])
            .await?
            .ok()?;
        post(member, SECRETS, &secret("kept")).await?;
        let request = json!({"spec": {}});
        let token = post(
            member,
            "/api/v1/namespaces/default/serviceaccounts/default/token",
            &request,
        )
        .await?;
        let token = token["status"]["token"].as_str().context("no token")?;
        let annotations = json!({"kubernetes.io/service-account.name": "default"});
        let legacy = json!({"metadata": {"name": "legacy", "annotations": annotations}, "type": "kubernetes.io/service-account-token"});
        post(member, SECRETS, &legacy).await?;
        let legacy_path = format!("{SECRETS}/legacy");
        let legacy = until_read(member, &legacy_path, |secret| secret["data"]["token"].is_string()).await?;
        let (old_ids, passphrase) = (
            key_ids(member, "core/secrets").await?,
            member.cli(&["keys", "passphrase"]).await?.ok()?,
        );

        member.cli(&["rotate", "all", "--yes", "--grace", "1h"]).await?.ok()?;
        let root_ca = config_maps("kube-root-ca.crt");
        until_read(member, &root_ca, |bundle| cas(bundle) == 2).await?;
        let refusal = member.cli(&["rotate", "ca", "--yes"]).await?.refused(4)?;
        assert!(refusal.contains("engenho keys finish"), "{refusal}");
        until_status(&old, || Access::Certificate, 200).await?;
        until_status(&old, || Access::Token(token.to_owned()), 200).await?;

        cluster.member_mut(&leader)?.kill().await?;
        let member = cluster.member(other)?;
        eventually("the rotation ends", SETTLED, async || {
            member.cli(&["keys", "finish"]).await?.ok()
        })
        .await?;
        assert_eq!(status(member).await?["rotation"]["phase"], "dropped");
        // The old kubeconfig still verifies the server, through the cross-signed certificate.
        until_status(&old, || Access::Certificate, 401).await?;
        until_status(&old, || Access::Token(token.to_owned()), 401).await?;
        until_read(member, &root_ca, |bundle| cas(bundle) == 1).await?;
        let renewed = until_read(member, &legacy_path, |now| {
            now["data"]["token"] != legacy["data"]["token"]
        })
        .await?;
        let renewed = data_encoding::BASE64.decode(renewed["data"]["token"].as_str().unwrap_or_default().as_bytes())?;
        until_status(&old, || Access::Token(String::from_utf8_lossy(&renewed).into()), 200).await?;
        let new_ids = key_ids(member, "core/secrets").await?;
        assert!(new_ids.len() == 1 && new_ids.is_disjoint(&old_ids) && !new_ids.contains(&Vec::new()));
        assert_ne!(member.cli(&["keys", "passphrase"]).await?.ok()?, passphrase);

        // The old leader misses a second rotation, and a new member joins after both.
        member.cli(&["rotate", "all", "--now"]).await?.refused(2)?;
        member.cli(&["rotate", "all", "--yes", "--now"]).await?.ok()?;
        cluster.restart_all().await?;
        cluster.add(&[]).await?;
        for member in &cluster.members {
            until_read(member, &format!("{SECRETS}/kept"), |secret| {
                secret["data"]["key"] == "dmFsdWU="
            })
            .await?;
            assert!(!member.data_dir().join("material.json.damaged").exists());
        }
        let member = cluster.member(other)?;
        member.cli(&["chain", "verify"]).await?.ok()?;
        assert!(
            member
                .cli(&["chain", "log"])
                .await?
                .ok()?
                .contains("key rotation requested")
        );
        cluster.finish().await
    });
}

/// Returns the files below `dir` that contain `needle`.
fn files_with(dir: &Path, needle: &[u8]) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let search = |path: PathBuf| match std::fs::read(&path) {
        Ok(raw) => Vec::from_iter(memchr::memmem::find(&raw, needle).map(|_| path)),
        Err(_) => files_with(&path, needle),
    };
    paths.flat_map(|entry| search(entry.path())).collect()
}

#[test]
fn replicas_keep_no_data_encrypted_with_a_retired_key() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 2).await?;
        cluster.settled(SETTLED).await?;
        let first = cluster.member("n1")?;
        post(first, SECRETS, &secret("kept")).await?;
        let old_id = key_ids(first, "core/secrets").await?.pop_first().context("no Secret")?;
        let until_files = async |are_wanted: bool| {
            eventually(&format!("data of the old key: {are_wanted}"), SETTLED, async || {
                for member in &cluster.members {
                    let found = files_with(member.data_dir(), &old_id);
                    ensure!(found.is_empty() != are_wanted, "{}: {found:?}", member.name);
                }
                Ok(())
            })
            .await
        };
        until_files(true).await?;
        first.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        until_files(false).await?;
        until_read(first, &format!("{SECRETS}/kept"), |secret| {
            secret["data"]["key"] == "dmFsdWU="
        })
        .await?;
        cluster.finish().await
    });
}

/// Restarts the member with exactly these flags.
async fn restart(member: &mut MemberProcess, flags: &[&str]) -> Result<()> {
    if member.is_running() {
        member.stop(READY).await?;
    }
    member.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    member.up()?;
    member.ready(READY).await.map(drop)
}

/// Returns whether a file at the top of the data directory holds the CA's key.
fn has_keys_in_clear(member: &MemberProcess) -> Result<bool> {
    let texts = std::fs::read_dir(member.data_dir())?
        .flatten()
        .filter(|entry| entry.path().is_file());
    let mut texts = texts.filter_map(|entry| std::fs::read(entry.path()).ok());
    Ok(texts.any(|raw| String::from_utf8_lossy(&raw).contains("authorityPem")))
}

#[test]
fn wrapped_keys_need_their_provider_and_stay_wrapped() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let [first, second] = ["first", "second"].map(|name| cluster.root().join(name));
        std::fs::write(&first, "1".repeat(32))?;
        std::fs::write(&second, "2".repeat(32))?;
        let flag = |path: &Path| format!("--key-provider=file:{}", path.display());
        let member = cluster.member_mut("n1")?;
        post(member, SECRETS, &secret("kept")).await?;
        assert!(has_keys_in_clear(member)?);

        let passphrase = member.data_dir().join("snapshot.passphrase");
        eventually("the snapshot passphrase", SETTLED, async || {
            Ok(std::fs::metadata(&passphrase)?)
        })
        .await?;

        // No retained encryption key derives this one.
        let (previous, ancient) = (passphrase.with_added_extension("previous"), "a".repeat(64));
        member.stop(READY).await?;
        std::fs::write(&previous, &ancient)?;

        restart(member, &[&flag(&first)]).await?;
        assert!(!passphrase.exists() && !previous.exists());
        assert!(!std::fs::read_to_string(passphrase.with_added_extension("wrapped"))?.contains(&ancient));
        assert!(passphrases(member).await?.contains(&ancient));
        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        restart(member, &[]).await?;
        assert!(!has_keys_in_clear(member)? && !passphrase.exists());
        assert_eq!(status(member).await?["provider"], format!("file:{}", first.display()));

        std::fs::write(&first, "wrong".repeat(8))?;
        assert!(restart(member, &[&flag(&second)]).await.is_err());
        assert!(
            member.log_tail(9).contains("holds another key"),
            "{}",
            member.log_tail(9)
        );
        member.exit(READY).await.ok();
        std::fs::write(&first, "1".repeat(32))?;
        restart(member, &[&flag(&second)]).await?;
        std::fs::remove_file(&first)?;
        restart(member, &["--key-provider=none"]).await?;
        assert!(has_keys_in_clear(member)?);
        assert!(std::fs::read_to_string(&previous)?.contains(&ancient));
        until_read(member, &format!("{SECRETS}/kept"), |secret| {
            secret["data"]["key"] == "dmFsdWU="
        })
        .await?;
        cluster.finish().await
    });
}

async fn passphrases(member: &MemberProcess) -> Result<String> {
    member.cli(&["keys", "passphrase", "--all"]).await?.ok()
}

#[test]
fn restore_keeps_the_keys_wrapped_and_the_later_passphrases() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let [key, file, list] =
            ["key", "c.snapshot", "list"].map(|name| format!("{}/{name}", cluster.root().display()));
        std::fs::write(&key, "1".repeat(32))?;
        let flag = format!("--key-provider=file:{key}");
        cluster.add(&[&flag]).await?;
        let emptied = MemberProcess::new(binary(), cluster.root(), "emptied");
        let member = cluster.member_mut("n1")?;
        std::fs::write(&list, passphrases(member).await?)?;
        member
            .cli(&["snapshot", "save", &file, "--passphrase-file", &list])
            .await?
            .ok()?;
        let wrapped = member.data_dir().join("snapshot.passphrase.wrapped");
        let size = eventually("the first passphrase", SETTLED, async || Ok(wrapped.metadata()?.len())).await?;
        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        eventually("the second passphrase", SETTLED, async || {
            ensure!(wrapped.metadata()?.len() > size);
            Ok(())
        })
        .await?;
        let both = passphrases(member).await?;
        member.stop(READY).await?;
        assert_eq!(passphrases(member).await?, both);
        // This is all that `reset --data` leaves beside snapshots on another file system.
        std::fs::create_dir_all(emptied.data_dir())?;
        std::fs::copy(&wrapped, emptied.data_dir().join("snapshot.passphrase.wrapped"))?;
        assert_eq!(passphrases(&emptied).await?, both);

        let restore = async |member: &MemberProcess, flags: &[&str]| {
            let command = [
                "snapshot",
                "restore",
                &file,
                "--passphrase-file",
                &list,
                "--replace",
                "--yes",
            ];
            member.cli(&[&command[..], flags].concat()).await
        };
        let missing = format!("{flag}.missing");
        assert!(
            restore(member, &[&missing])
                .await?
                .refused(1)?
                .contains("nothing was restored")
        );
        let output = restore(member, &[]).await?;
        assert!(output.stderr.contains("wrapped by file:"), "{}", output.stderr);
        output.ok()?;
        assert!(!has_keys_in_clear(member)?);
        let after = passphrases(member).await?;
        assert_eq!(BTreeSet::from_iter(after.lines()), BTreeSet::from_iter(both.lines()));
        restart(member, &[]).await?;
        assert_eq!(status(member).await?["provider"], format!("file:{key}"));
        member.stop(READY).await?;

        let fresh = MemberProcess::new(binary(), cluster.root(), "fresh");
        restore(&fresh, &[&flag]).await?.ok()?;
        assert!(!has_keys_in_clear(&fresh)?);
        std::fs::remove_file(&key)?;
        let output = restore(&fresh, &[]).await?;
        assert!(output.stderr.contains("stay unencrypted"), "{}", output.stderr);
        output.ok()?;
        assert!(has_keys_in_clear(&fresh)?);
        cluster.finish().await
    });
}

#[test]
fn encrypt_resources_also_encrypts_existing_plaintext_objects() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let member = cluster.member_mut("n1")?;
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({"metadata": {"name": "pins.example.com"}, "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "pins", "kind": "Pin"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }});
        post(
            member,
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            &definition,
        )
        .await?;
        let pins = "/apis/example.com/v1/pins";
        let pin =
            |name| json!({"apiVersion": "example.com/v1", "kind": "Pin", "metadata": {"name": name}, "digits": 1234});
        post(member, pins, &pin("old")).await?;
        create(&member.api()?, "old").await?;
        let before = value(&member.api()?, "old").await?;
        assert_eq!(key_ids(member, "example.com/pins").await?, [Vec::new()].into());

        set_config(member, &["encrypt-resources=configmaps, pins.example.com"]).await?;
        post(member, pins, &pin("new")).await?;
        for resource in ["core/configmaps", "example.com/pins"] {
            eventually(resource, SETTLED, async || {
                let ids = key_ids(member, resource).await?;
                ensure!(ids.len() == 1 && !ids.contains(&Vec::new()), "{ids:?}");
                Ok(())
            })
            .await?;
        }
        member.cli(&["config", "unset", "encrypt-resources"]).await?.ok()?;
        assert_eq!(value(&member.api()?, "old").await?, before);
        until_read(member, pins, |list| {
            list["items"][0]["digits"] == 1234 && list["items"][1]["digits"] == 1234
        })
        .await?;
        for name in ["pods", "roles.rbac.authorization.k8s.io", "Pins.example.com"] {
            let refusal = member.cli(&["up", "--encrypt-resources", name]).await?.refused(2)?;
            assert!(refusal.contains("CustomResourceDefinition"), "{refusal}");
        }
        cluster.finish().await
    });
}
