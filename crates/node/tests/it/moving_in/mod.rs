//! `engenho import` and `engenho export`.

mod objects;
mod passes;
mod proxy;
mod round_trip;
mod scale;
mod upstream;

use std::path::Path;
use std::time::Duration;

use engenho_harness::{CliOutput, MemberProcess, run};
use serde_json::Value;

/// Deadline against a hang, for a command on a large cluster.
const COMMAND: Duration = Duration::from_secs(3600);

/// Runs `engenho import --from` against a member.
async fn import(target: &MemberProcess, from: &Path, flags: &str) -> anyhow::Result<CliOutput> {
    let mut command = target.command(&["import", "--from", &from.to_string_lossy()]);
    command.args(["--time-zone", "UTC"]).args(flags.split_whitespace());
    run(command, COMMAND).await
}

/// Runs a pass that must succeed, and returns its report.
async fn pass(target: &MemberProcess, from: &Path) -> anyhow::Result<Value> {
    // The default root belongs to the host.
    let flags = format!("--yes -o json --volume-root {}/volumes", target.data_dir().display());
    let output = import(target, from, &flags).await?;
    anyhow::ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
    Ok(serde_json::from_str(&output.stdout)?)
}

fn contains(text: String, part: &str) -> anyhow::Result<()> {
    anyhow::ensure!(text.contains(part), "{part:?} is missing from: {text}");
    Ok(())
}

fn kubeconfig(cluster: Value, user: Value) -> String {
    let config = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "default",
        "clusters": [{"name": "default", "cluster": cluster}],
        "users": [{"name": "default", "user": user}],
        "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
    });
    engenho_yaml::encode(&config)
}
