//! etcdctl and upstream's kube-apiserver as TLS clients of a cluster.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Cluster, MemberProcess, etcd, eventually, run};
use tokio::process::Command;

use crate::support::{READY, SETTLED, binary, config_maps, create, side_by_side};

/// Starts members whose last flag is their `--etcd` address.
async fn start(count: usize) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::empty(binary())?;
    for _ in 0..count {
        cluster.add(&["--etcd", &etcd::free_address()]).await?;
    }
    cluster.settled(SETTLED).await?;
    Ok(cluster)
}

fn url(member: &MemberProcess) -> String {
    format!("https://{}", member.flags.last().map_or("", String::as_str))
}

/// Runs a shell command in a member's etcd certificate directory, with etcdctl configured for that member.
async fn shell(member: &MemberProcess, line: &str) -> anyhow::Result<CliOutput> {
    let mut command = Command::new("sh");
    command
        .args(["-ec", line])
        .current_dir(member.data_dir().join("etcd"))
        .env("ETCDCTL_ENDPOINTS", url(member));
    command.envs([
        ("ETCDCTL_CACERT", "ca.crt"),
        ("ETCDCTL_CERT", "client.crt"),
        ("ETCDCTL_KEY", "client.key"),
    ]);
    run(command, READY).await
}

#[test]
fn etcdctl_works() {
    if let Some(reason) = etcd::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let cluster = start(3).await?;
        let leader = cluster.member(&cluster.leader().await?)?;
        let other = cluster
            .members
            .iter()
            .find(|member| member.name != leader.name)
            .context("no follower")?;
        let config = other
            .cli(&["kubeconfig", "--user", "ana", "--group", "developers"])
            .await?
            .ok()?;
        let config = engenho_yaml::decode(config.as_bytes())?.value;
        for (field, file) in [
            ("client-certificate-data", "etcd/ana.crt"),
            ("client-key-data", "etcd/ana.key"),
        ] {
            let data = config["users"][0]["user"][field].as_str().context(field)?;
            std::fs::write(
                other.data_dir().join(file),
                data_encoding::BASE64.decode(data.as_bytes())?,
            )?;
        }
        for (line, said) in [
            ("etcdctl put a 1; etcdctl get a", "OK\na\n1\n"),
            (r#"printf 'value("a") = "1"\n\nput a 2\n\n\n' | etcdctl txn"#, "SUCCESS"),
            ("! timeout 3 etcdctl watch --rev 1 a", "PUT\na\n1\nPUT\na\n2\n"),
            ("etcdctl del --prev-kv a", "1\na\n2\n"),
            (
                "id=$(etcdctl lease grant 60 | cut -d' ' -f2); etcdctl put --lease $id b 1; etcdctl lease keep-alive --once $id; etcdctl lease timetolive --keys $id",
                "attached keys([b])",
            ),
            (
                "etcdctl put --lease $(etcdctl lease grant 3 | cut -d' ' -f2) c 1; while etcdctl get c | grep -q c; do sleep 0.2; done; etcdctl lease list",
                "found 1 leases",
            ),
            ("etcdctl lock l echo held", "held"),
            ("! timeout 3 etcdctl elect e chosen", "chosen"),
            (
                "etcdctl compact --physical 5; etcdctl defrag; ! etcdctl get --rev 4 a",
                "required revision has been compacted",
            ),
            (
                "etcdctl endpoint health --cluster; etcdctl endpoint status --cluster | grep -c true",
                "1\n",
            ),
            (
                "etcdctl endpoint hashkv --cluster --rev 9 | cut -d, -f2 | uniq -c",
                " 3 ",
            ),
            (
                "etcdctl get --keys-only --prefix /registry/core/namespaces/",
                "kube-system",
            ),
            ("! etcdctl del --prefix /registry/", "--etcd-registry-writes"),
            ("! etcdctl member remove 1", "engenho expel"),
            ("! etcdctl snapshot save file", "make-mirror"),
            (
                "! ETCDCTL_CERT=ana.crt ETCDCTL_KEY=ana.key etcdctl --command-timeout 1s get a",
                "Error",
            ),
            (
                "unset ETCDCTL_CERT ETCDCTL_KEY; ! etcdctl --command-timeout 1s get a",
                "Error",
            ),
        ] {
            let output = shell(other, line).await?;
            ensure!(
                output.code == Some(0) && (output.stdout.contains(said) || output.stderr.contains(said)),
                "{line}: {output:?}"
            );
        }
        let id = format!("$(etcdctl member list | grep ' {},' | cut -d, -f1)", other.name);
        // For this command, etcdctl 3.4 reads its environment twice and then reports a conflict.
        let flags = "--endpoints $ETCDCTL_ENDPOINTS --cacert ca.crt --cert client.crt --key client.key";
        shell(
            leader,
            &format!("env -i $(command -v etcdctl) {flags} move-leader {id}"),
        )
        .await?
        .ok()?;
        ensure!(
            leader.status().await?.leader_name() == Some(&other.name),
            "the leader has not moved"
        );
        cluster.finish().await
    });
}

#[test]
fn a_full_quota_refuses_writes_and_recovers() {
    if let Some(reason) = etcd::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster
            .add(&[
                "--etcd-quota=4Mi",
                "--etcd-registry-writes",
                "--lease-reads",
                "--etcd",
                &etcd::free_address(),
            ])
            .await?;
        let member = &cluster.members[0];
        let mut health = tonic_health::pb::health_client::HealthClient::new(member.etcd()?);
        let health = health
            .check(tonic_health::pb::HealthCheckRequest::default())
            .await?
            .into_inner();
        ensure!(health.status() == tonic_health::pb::health_check_response::ServingStatus::Serving);
        shell(member, "etcdctl put /registry/own 1; etcdctl del /registry/own")
            .await?
            .ok()?;
        let fill = "for n in $(seq 200); do head -c 300000 /dev/urandom | etcdctl put big$n; done";
        let refusal = shell(member, fill).await?.refused(1)?;
        ensure!(refusal.contains("database space exceeded"), "{refusal}");
        create(&member.api()?, "meanwhile").await?;
        let mend = "etcdctl alarm list | grep NOSPACE
            etcdctl compact --physical $(etcdctl del --prefix big -w fields | awk '/Revision/ { print $3 }')
            etcdctl defrag; etcdctl alarm disarm; etcdctl put again 1";
        shell(member, mend).await?.ok()?;
        cluster.finish().await
    });
}

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn kube_apiserver_runs_on_the_etcd_api() {
    let Some(program) = std::env::var_os("ENGENHO_KUBE_APISERVER") else {
        return eprintln!("skipped: ENGENHO_KUBE_APISERVER names no kube-apiserver");
    };
    side_by_side(async || {
        let mut cluster = start(3).await?;
        let (first, address) = (&cluster.members[0], etcd::free_address());
        let (files, urls) = (
            first.data_dir().join("etcd"),
            cluster.members.iter().map(url).collect::<Vec<_>>(),
        );
        let flags = "--etcd-prefix=/upstream --etcd-cafile=ca.crt --etcd-certfile=client.crt --etcd-keyfile=client.key \
            --client-ca-file=ca.crt --cert-dir=. --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
            --endpoint-reconciler-type=none --authorization-mode=RBAC --service-account-issuer=https://upstream \
            --service-account-key-file=client.crt --service-account-signing-key-file=client.key";
        let upstream = Command::new(Path::new(&program))
            .args(flags.split_whitespace())
            .args([
                "--etcd-servers",
                &urls.join(","),
                "--secure-port",
                address.rsplit(':').next().context("no port")?,
            ])
            .current_dir(&files)
            .stdin(Stdio::null())
            .stderr(std::fs::File::create(cluster.root().join("kube-apiserver.log"))?)
            .kill_on_drop(true)
            .spawn()?;
        let client = eventually("kube-apiserver is ready", SETTLED, async || {
            let mut config = engenho_yaml::decode(&std::fs::read(first.kubeconfig())?)?.value;
            let authority = data_encoding::BASE64.encode(&std::fs::read(files.join("apiserver.crt"))?);
            config["clusters"][0]["cluster"] =
                serde_json::json!({"server": format!("https://{address}"), "certificate-authority-data": authority});
            std::fs::write(files.join("kubeconfig"), config.to_string())?;
            let client = engenho_harness::ApiClient::from_kubeconfig(&files.join("kubeconfig"))?;
            client.get("/readyz").await?.want(200)?;
            Ok(client)
        })
        .await?;
        create(&client, "before").await?;
        let leader = cluster.leader().await?;
        cluster.member_mut(&leader)?.kill().await?;
        create(&client, "after").await?;
        // kube-apiserver serves lists from its watch cache, after a progress notification shows that the cache is
        // current.
        let list = eventually("a list is answered", READY, async || {
            client.get(&config_maps("")).await?.want(200)?.json()
        })
        .await?;
        ensure!(list["items"].as_array().is_some_and(|items| items.len() == 2), "{list}");
        drop(upstream);
        cluster.finish().await
    });
}
