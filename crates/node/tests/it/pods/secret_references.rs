//! Secrets with references to a file of real sops, to a real Vault and to generated values.

use anyhow::{Result, ensure};
use engenho_harness::eventually;
use serde_json::{Value, json};

use super::SOON;
use super::objects::{deployment, script};
use super::session::Session;
use super::world::{HostKind, World, on_hosts};
use crate::attest::{Shell, assert_contains, cli, has_programs};

const VALUES: [&str; 3] = ["sops-7f3a9c1e5b", "vault-2d8e4b6a0c", "vault-91c5f7e3d2"];

fn source(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "cofre.engenho.io/v1alpha1", "kind": "SecretSource", "metadata": {"name": name}, "spec": spec})
}

fn secret(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "annotations": {"cofre.engenho.io/references": "true"}}, "stringData": data})
}

/// Returns a pod with the Secret in its environment and, if `has_volume`, in /s. It restarts when /stop exists.
fn consumer(name: &str, secret: &str, has_volume: bool) -> Value {
    let (mut container, mut spec) = (json!({"envFrom": [{"secretRef": {"name": secret}}]}), json!({}));
    if has_volume {
        container["volumeMounts"] = json!([{"name": "s", "mountPath": "/s"}]);
        spec["volumes"] = json!([{"name": "s", "secret": {"secretName": secret}}]);
    }
    let mut pod = script(name, "until [ -e /stop ]; do sleep 1; done", container, spec);
    pod["spec"]["restartPolicy"] = "Always".into();
    pod
}

async fn until(session: &Session<'_>, pod: &str, script: &str, is_it: impl Fn(&str) -> bool) -> Result<String> {
    eventually(script, SOON, async || {
        let printed = session.shell(pod, script).await?.trim().to_owned();
        ensure!(is_it(&printed), "{printed}");
        Ok(printed)
    })
    .await
}

async fn waits(session: &Session<'_>, pod: &str, reason: &str) -> Result<()> {
    eventually(reason, SOON, async || {
        let events = session
            .ok(&format!(
                "get events -A --field-selector involvedObject.kind=Pod,involvedObject.name={pod}"
            ))
            .await?;
        ensure!(events.contains(reason) && !events.contains("Started"), "{events}");
        Ok(())
    })
    .await
}

#[test]
fn referenced_values_reach_pods_and_no_disk() {
    if !has_programs(&["sops", "age-keygen", "vault"]) {
        return;
    }
    on_hosts(
        &[HostKind::Serves, HostKind::IsNode],
        Some(1),
        async |world: &mut World| {
            let (shell, session, control) = (
                Shell::new(world.cluster.root())?,
                world.session(),
                world.cluster.member("n1")?,
            );
            shell
                .run(&format!(
                    "age-keygen -o key; echo 'db: {{password: {}}}' >a.yaml; sops -e -i -a $(age-keygen -y key) a.yaml",
                    VALUES[0]
                ))
                .await?;
            session
                .ok(&format!("create configmap files --from-file {}", shell.path("a.yaml")))
                .await?;
            session
                .ok(&format!("create secret generic age --from-file {}", shell.path("key")))
                .await?;

            let address = format!("{}:8200", world.ground.outside_address());
            let mut server = shell.start(&format!(
                "vault server -dev -dev-root-token-id root -dev-listen-address {address}"
            ))?;
            let vault = async |script: &str| {
                shell
                    .run(&format!(
                        "export VAULT_ADDR=http://{address} VAULT_TOKEN=root; {script}"
                    ))
                    .await
            };
            eventually("Vault is ready", SOON, async || {
                vault(&format!("vault kv put secret/shop/db password={}", VALUES[1])).await
            })
            .await?;
            session.ok("create serviceaccount reviewer").await?;
            session.ok("create clusterrolebinding reviewer --clusterrole system:auth-delegator --serviceaccount default:reviewer").await?;
            std::fs::write(shell.path("jwt"), session.ok("create token reviewer").await?.trim())?;
            std::fs::write(
                shell.path("ca"),
                session
                    .ok(r"get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}")
                    .await?,
            )?;
            vault(&format!(
            r#"vault auth enable kubernetes
            vault write auth/kubernetes/config kubernetes_host=https://{} kubernetes_ca_cert=@ca token_reviewer_jwt=@jwt
            echo 'path "secret/data/shop/*" {{ capabilities = ["read"] }}' | vault policy write shop -
            vault write auth/kubernetes/role/shop bound_service_account_names=default bound_service_account_namespaces=default audience=vault policies=shop"#,
            control.api()?.address()
        ))
        .await?;

            let from_vault = source(
                "vault",
                json!({"vault": {"address": format!("http://{address}"), "role": "shop", "refreshInterval": "5s"}}),
            );
            let references = json!({"A": "cofre://file/db/password", "B": "cofre://vault/shop/db#password", "C": "cofre://random/a", "D": "plain"});
            let mut web = deployment("web", 1, &consumer("", "all", false)["spec"]);
            web["metadata"]["annotations"] = json!({"cofre.engenho.io/rollout": "true"});
            session
            .apply(&[
                source("file", json!({"sops": {"file": {"configMap": "files", "key": "a.yaml"}, "ageKey": {"secret": "age", "key": "key"}}})),
                source("random", json!({"generate": {"type": "token", "prefix": "t_"}})),
                from_vault.clone(),
                secret("all", references.clone()),
                consumer("both", "all", true),
                web,
            ])
            .await?;
            let generated = until(&session, "both", "echo $C", |value| {
                value.starts_with("t_") && value.len() == 34
            })
            .await?;
            let all = format!("{}{}{generated}plain", VALUES[0], VALUES[1]);
            until(&session, "both", "echo $A$B$C$D; cat /s/*", |printed| {
                printed == format!("{all}\n{all}")
            })
            .await?;
            until(&session, "deploy/web", "echo $A$B$C$D", |printed| printed == all).await?;
            session.ok("wait --for=condition=Ready secretsources --all").await?;
            assert_eq!(session.ok("get replicasets -o name").await?.lines().count(), 1);
            control
                .api()?
                .get("/api/v1/namespaces/default/secrets/all?resolveReferences=true")
                .await?
                .want(403)?;

            vault(&format!("vault kv put secret/shop/db password={}", VALUES[2])).await?;
            until(&session, "both", "cat /s/B", |value| value == VALUES[2]).await?;
            until(&session, "deploy/web", "echo $B$C", |value| {
                value == VALUES[2].to_owned() + &generated
            })
            .await?;
            session
                .ok("annotate secretsource random cofre.engenho.io/rotate=1")
                .await?;
            let second = until(&session, "both", "cat /s/C", |value| value != generated).await?;
            session.ok("delete deployment web").await?;
            session
                .ok(r#"patch secretsource random --type merge -p {"spec":{"generate":{"rotation":"5s"}}}"#)
                .await?;
            until(&session, "both", "cat /s/C", |value| value != second).await?;

            // Another namespace copies the references, and even the source.
            session.ok("create namespace other").await?;
            let mut copies = [
                from_vault,
                secret("a", references.clone()),
                secret("b", json!({"B": references["B"]})),
                consumer("copy-a", "a", true),
                consumer("copy-b", "b", false),
            ];
            copies
                .iter_mut()
                .for_each(|object| object["metadata"]["namespace"] = "other".into());
            session.apply(&copies).await?;
            waits(&session, "copy-a", "namespace other has no SecretSource \"file\"").await?;
            waits(&session, "copy-b", "namespace not authorized").await?;

            server.kill().await?;
            session
                .apply(&[consumer("late-env", "all", false), consumer("late-volume", "all", true)])
                .await?;
            for pod in ["late-env", "late-volume"] {
                waits(&session, pod, "failed to resolve cofre://vault/shop/db#password").await?;
            }
            assert_eq!(
                session.pod("both").await?["status"]["containerStatuses"][0]["restartCount"],
                0
            );
            session.shell("both", "touch /stop").await.ok();
            until(&session, "both", "[ ! -e /stop ] && echo $B && cat /s/B", |printed| {
                printed == VALUES[1..].join("\n")
            })
            .await?;

            // Secrets are encrypted in the store, so their decrypted form is searched too. Secret volumes are tmpfs mounts.
            std::fs::write(shell.path("passphrase"), "a long passphrase")?;
            let snapshot = format!(
                "{} --passphrase-file {}",
                shell.path("snapshot"),
                shell.path("passphrase")
            );
            cli(control, &format!("snapshot save {snapshot}")).await?.ok()?;
            shell
                .run(&format!(
                    "{} snapshot restore {snapshot} --yes --data-dir restored",
                    crate::support::binary().display()
                ))
                .await?;
            std::fs::write(
                shell.path("objects"),
                session.ok("get secrets,secretsources,events,pods -A -o json").await?,
            )?;
            let search = async |text: &str| {
                shell
                    .run(&format!(
                        "find ../n[12]* restored objects -xdev -type f -exec grep -lsF -e '{text}' {{}} + || true"
                    ))
                    .await
            };
            for value in VALUES.into_iter().chain([&*generated]) {
                assert_eq!(
                    search(value).await? + &search(&data_encoding::BASE64.encode(value.as_bytes())).await?,
                    ""
                );
            }
            let found = search("late-volume").await?;
            ["../n1/", "restored/", "objects"]
                .iter()
                .for_each(|place| assert_contains(&found, place));
            Ok(())
        },
    );
}
