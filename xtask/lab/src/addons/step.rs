//! The command that runs one step of an add-on through `step.sh`.

use std::path::Path;
use std::process::Command;

use super::Fetched;
use crate::conformance::debian;

/// A link to the network namespace of a cluster's clients, in the cluster's folder.
pub(crate) const NETNS: &str = "netns";
/// The names of all steps.
pub(crate) const NAMES: [&str; 5] = ["install", "before", "after", "e2e", "remove"];

/// Returns the command of a step on the cluster in the folder `root`.
pub(crate) fn command(fetched: &Fetched, step: &str, root: &Path) -> anyhow::Result<Command> {
    let Fetched { addon, roots } = fetched;
    let variable = |origin| format!("{origin:?}_ROOT").to_uppercase();
    let mut replacements = Vec::new();
    for (name, image) in &addon.images {
        replacements.extend(image.replaces.iter().map(|upstream| format!("{upstream}={name}")));
    }
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", root.join(NETNS).display()))
        .arg("bash")
        .arg(super::folder().join("step.sh"))
        .args([&addon.name, step])
        .arg(root)
        .current_dir(&addon.folder)
        .env("ENGENHO_TOOLS", debian::tools()?)
        .env("CHART", fetched.chart().unwrap_or_default())
        .env("MANIFESTS", addon.manifests.join("\n"))
        .env("REPLACEMENTS", replacements.join(" "))
        .env("NAMESPACE", addon.namespace.as_ref().unwrap_or(&addon.name))
        .env("PODS", addon.pod_prefixes().join(" "))
        .envs(roots.iter().map(|(origin, root)| (variable(origin), root)));
    Ok(command)
}
