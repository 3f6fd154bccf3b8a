//! engenho's own APIs, with real outside programs: cosign, litewitness, compliance-trestle and Chromium.

mod compliance;
pub(crate) mod console;
mod objects;
pub(crate) mod registry;
mod signatures;
mod warnings;
mod witnesses;

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Result;
use engenho_harness::{ApiClient, CliOutput, MemberProcess, NetnsTestbed, run};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::support::{READY, side_by_side};

/// Returns whether all programs are in `PATH`, and reports a skip otherwise.
pub(crate) fn has_programs(names: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let missing = names
        .iter()
        .find(|name| !std::env::split_paths(&path).any(|dir| dir.join(name).is_file()));
    missing
        .inspect(|name| eprintln!("skipped: {name} is not in PATH; .ci/run installs it"))
        .is_none()
}

/// Runs a test in a network namespace with only a loopback interface, because the programs have public defaults.
pub(crate) fn offline(programs: &[&str], test: impl AsyncFnOnce() -> Result<()> + Send) {
    if !has_programs(programs)
        || NetnsTestbed::missing()
            .inspect(|reason| eprintln!("skipped: {reason}"))
            .is_some()
    {
        return;
    }
    let isolated = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        assert!(
            std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .unwrap()
                .success()
        );
        side_by_side(test);
    };
    if let Err(panic) = std::thread::scope(|scope| scope.spawn(isolated).join()) {
        std::panic::resume_unwind(panic);
    }
}

/// Runs shell commands in a directory that is also their home.
pub(crate) struct Shell(pub PathBuf);

impl Shell {
    pub(crate) fn new(root: &Path) -> Result<Self> {
        std::fs::create_dir_all(root.join("home"))?;
        Ok(Self(root.join("home")))
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.0).env_clear();
        command
            .env("HOME", &self.0)
            .env("COSIGN_PASSWORD", "")
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }

    pub(crate) async fn run(&self, script: &str) -> Result<String> {
        Ok(run(self.command(script), 2 * READY).await?.ok()?.trim().to_owned())
    }

    pub(crate) fn start(&self, server: &str) -> Result<Child> {
        Ok(self
            .command(&format!("exec {server} >>servers.log 2>&1"))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()?)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }
}

pub(crate) async fn cli(member: &MemberProcess, line: &str) -> Result<CliOutput> {
    member.cli(&Vec::from_iter(line.split(' '))).await
}

async fn cli_json(member: &MemberProcess, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &cli(member, &format!("{line} -o json")).await?.ok()?,
    )?)
}

/// Gives a user one rule in all namespaces.
async fn grant(api: &ApiClient, user: &str, rule: Value) -> Result<()> {
    let (base, metadata) = ("/apis/rbac.authorization.k8s.io/v1", json!({"generateName": "grant-"}));
    let role = api
        .post(
            &format!("{base}/clusterroles"),
            &json!({"metadata": metadata, "rules": [rule]}),
        )
        .await?
        .want(201)?
        .json()?;
    let binding = json!({"metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": role["metadata"]["name"]}, "subjects": [{"kind": "User", "name": user}]});
    api.post(&format!("{base}/clusterrolebindings"), &binding)
        .await?
        .want(201)
        .map(drop)
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}
