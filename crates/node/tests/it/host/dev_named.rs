//! Named clusters of `engenho dev`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use engenho_harness::{ApiClient, CliOutput, NetnsTestbed, eventually, images, run};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use crate::support::{self, SETTLED, binary, side_by_side};

/// A directory of named clusters, which are deleted on drop.
pub(super) struct Clusters(pub TempDir);

impl Clusters {
    fn command(&self, line: &str) -> std::process::Command {
        let mut command = std::process::Command::new(binary());
        command.args(line.split(' ')).env_remove("KUBECONFIG");
        command
            .env("ENGENHO_DATA_DIR", self.0.path())
            .env("HOME", self.0.path());
        command
    }

    /// Returns only once no process holds the command's output.
    pub(super) async fn run(&self, line: &str) -> Result<CliOutput> {
        run(Command::from(self.command(line)), 3 * SETTLED).await
    }

    pub(super) async fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.run(&format!("dev {line} -o json")).await?.ok()?,
        )?)
    }

    async fn until_state(&self, state: &str) -> Result<()> {
        eventually(state, SETTLED, async || {
            let listed = self.json("list").await?;
            ensure!(listed["clusters"][0]["state"] == state, "{listed}");
            Ok(())
        })
        .await
    }
}

impl Drop for Clusters {
    fn drop(&mut self) {
        let _ = self.command("dev delete --all").output();
    }
}

pub(super) fn path<'a>(cluster: &'a Value, field: &str) -> Result<&'a Path> {
    cluster[field].as_str().map(Path::new).context("no path")
}

#[test]
fn named_cluster_survives_a_lost_member_and_a_stop() {
    side_by_side(async || {
        let clusters = Clusters(tempfile::tempdir()?);
        let refused = clusters
            .run("dev create a --runtime none --registries /missing")
            .await?;
        assert!(refused.refused(2)?.contains("/missing"));
        assert_eq!(std::fs::read_dir(clusters.0.path())?.count(), 0);

        let created = clusters
            .json("create a --nodes 3 --runtime none --label own=yes --merge")
            .await?;
        let kubeconfig = std::fs::read(path(&created, "kubeconfig")?)?;
        let api = || ApiClient::from_kubeconfig(path(&created, "kubeconfig")?);
        api()?
            .get("/api/v1/namespaces/default/serviceaccounts/default")
            .await?
            .want(200)?;
        let node = api()?.get("/api/v1/nodes/n3").await?.want(200)?.json()?;
        assert_eq!(node["metadata"]["labels"]["own"], "yes");
        assert!(
            clusters
                .run("dev create a")
                .await?
                .refused(1)?
                .contains("already exists")
        );

        let first = std::fs::read_to_string(path(&created, "dir")?.join("n1/lock"))?;
        let first = Pid::from_raw(first.trim().parse()?).context("no PID")?;
        kill_process(first, Signal::STOP)?;
        clusters.run("status --dev a").await?.ok()?;
        kill_process(first, Signal::KILL)?;
        clusters.until_state("degraded").await?;
        support::create(&api()?, "kept").await?;
        clusters.run("status --dev a").await?.ok()?;
        assert_eq!(clusters.json("start a").await?["pid"], created["pid"]);

        clusters.json("stop a").await?;
        assert_eq!(clusters.json("list").await?["clusters"][0]["state"], "stopped");
        std::fs::remove_dir_all(path(&created, "dir")?.join("n2"))?;
        assert_eq!(clusters.json("start a").await?["changed"], true);
        assert!(std::fs::read(path(&created, "kubeconfig")?)? == kubeconfig);
        assert_eq!(support::value(&api()?, "kept").await?, "kept");

        let shared = || std::fs::read_to_string(clusters.0.path().join(".kube/config"));
        assert!(shared()?.contains("engenho-dev-a"));
        for is_changed in [true, false] {
            assert_eq!(clusters.json("delete a").await?["clusters"][0]["changed"], is_changed);
        }
        assert!(!path(&created, "dir")?.exists() && !shared()?.contains("engenho-dev-a"));
        Ok(())
    });
}

#[test]
fn start_after_a_restore_makes_all_members_follow_the_restored_one() {
    side_by_side(async || {
        let clusters = Clusters(tempfile::tempdir()?);
        let created = clusters.json("create a --nodes 3 --runtime none").await?;
        let (top, dir) = (clusters.0.path().display(), path(&created, "dir")?);
        std::fs::write(clusters.0.path().join("passphrase"), "a long enough passphrase")?;
        let snapshot = format!(
            "{top}/snapshot --passphrase-file {top}/passphrase --data-dir {}/n3",
            dir.display()
        );
        clusters.run(&format!("snapshot save {snapshot}")).await?.ok()?;
        let api = || ApiClient::from_kubeconfig(path(&created, "kubeconfig")?);
        support::create(&api()?, "later").await?;
        clusters.json("stop a").await?;
        clusters
            .run(&format!("snapshot restore {snapshot} --replace --yes"))
            .await?
            .ok()?;
        clusters.json("start a").await?;
        for name in ["n1", "n2", "n3"] {
            let line = format!("status -o json --data-dir {}", dir.join(name).display());
            let status: Value = serde_json::from_str(&clusters.run(&line).await?.ok()?)?;
            assert_eq!(status["epoch"], 2, "{name}: {status}");
        }
        api()?
            .get("/api/v1/namespaces/default/configmaps/later")
            .await?
            .want(404)?;
        Ok(())
    });
}

#[test]
fn delete_spares_other_directories_and_the_default_cluster_of_another_user() {
    side_by_side(async || {
        let clusters = Clusters(tempfile::tempdir()?);
        let foreign = clusters.0.path().join("config/dev.json");
        std::fs::create_dir(clusters.0.path().join("config"))?;
        std::fs::write(&foreign, "{}")?;
        assert_eq!(clusters.json("delete --all").await?["clusters"], json!([]));
        assert!(foreign.exists());

        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: the users of sudo need root");
            return Ok(());
        }
        let with_sudo = async |uid: &str, line: &str| {
            let mut command = clusters.command(line);
            command.env("SUDO_UID", uid);
            run(Command::from(command), 3 * SETTLED).await
        };
        with_sudo("1000", "dev create --runtime none").await?.ok()?;
        for line in ["dev create", "dev stop", "dev delete"] {
            assert!(with_sudo("1001", line).await?.refused(1)?.contains("another user"));
        }
        with_sudo("1001", "dev delete dev").await?.ok()?;
        assert!(!clusters.0.path().join("dev").exists());
        Ok(())
    });
}

#[test]
fn killed_supervisor_leaves_no_pods_and_no_network() {
    if let Some(reason) = NetnsTestbed::missing().or_else(images::missing) {
        return eprintln!("skipped: {reason}");
    }
    let dir = tempfile::tempdir().unwrap();
    let archive = images::make(dir.path()).unwrap().archive;
    let ground = NetnsTestbed::new(1, dir.path()).unwrap();
    let test = async || {
        let network = async || {
            let mut command = Command::new("sh");
            command.args(["-c", "ip -br link | cut -d' ' -f1; nft list tables"]);
            run(command, SETTLED).await?.ok()
        };
        let (clusters, before) = (Clusters(tempfile::tempdir()?), network().await?);
        let created = clusters.json("create").await?;
        let import = format!("image import {} --dev dev", archive.display());
        clusters.run(&import).await?.ok()?;
        let api = ApiClient::from_kubeconfig(path(&created, "kubeconfig")?)?;
        let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": images::SERVER}]}});
        let pod = api
            .post("/api/v1/namespaces/default/pods", &pod)
            .await?
            .want(201)?
            .json()?;
        let uid = pod["metadata"]["uid"].as_str().context("no UID")?;
        let runs = || {
            let cgroups = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            procfs::process::all_processes().map(|all| all.flatten().any(|one| cgroups(one.pid).contains(uid)))
        };
        eventually("the pod runs", SETTLED, async || {
            runs()?.then_some(()).context("it does not")
        })
        .await?;
        let paths = foundation::paths::Paths::new(&path(&created, "dir")?.join("n1"));
        assert!(paths.run.exists());

        let supervisor = created["pid"].as_i64().and_then(|pid| Pid::from_raw(pid as i32));
        kill_process_group(supervisor.context("no PID")?, Signal::KILL)?;
        clusters.until_state("stopped").await?;
        assert!(!runs()? && !paths.run.exists());
        assert_eq!(network().await?, before);
        anyhow::Ok(())
    };
    let _slot = support::slot();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    ground.hosts()[0].netns.run(|| runtime()?.block_on(test())).unwrap();
    ground.remove().unwrap();
}
