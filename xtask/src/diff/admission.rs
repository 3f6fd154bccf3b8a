//! Requests that pass through the webhooks and policies in the `admission` section of `samples.yaml`.
//!
//! Each of those matches one group, so a request selects them by impersonation and concurrent cases do not interfere.

use anyhow::ensure;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use engenho_harness::eventually;
use hyper::Method;
use serde_json::{Value, json};

use super::Run;
use super::generate::Generator;
use super::manifests::{self, PROPAGATION};
use super::mutate::{Change, pointer};
use super::resources;
use super::servers::{Request, User};

/// Each webhook's or policy's group, and the percentage of requests that it gets.
const GROUPS: [(&str, usize); 6] = [
    ("stamp", 40),
    ("observe", 80),
    ("deny", 4),
    ("warning-policy", 60),
    ("denying-policy", 10),
    (MUTATING_POLICY, 30),
];
const MUTATING_POLICY: &str = "mutating-policy";

/// Creates the webhooks and policies that this Kubernetes version has, and waits until each acts on both servers.
pub(crate) async fn install(run: &Run) -> anyhow::Result<()> {
    let served = resources::of_version(run.servers.upstream(), "admissionregistration.k8s.io/v1").await?;
    let mut objects = run.corpus.admission.clone();
    objects.retain(|object| served.iter().any(|resource| resource.holds(object)));
    manifests::install(run, &objects).await?;
    let has_mutating_policy = objects.iter().any(|object| object["kind"] == "MutatingAdmissionPolicy");
    for (group, _) in GROUPS {
        if group == MUTATING_POLICY && !has_mutating_policy {
            continue;
        }
        let object = json!({"metadata": {"name": "probe"}});
        let probe = Request::new(Method::POST, "/api/v1/namespaces/default/configmaps", Some(object));
        let probe = probe.dry_run().by(&member_of(&[group]));
        eventually(&format!("admission by `{group}` is active"), PROPAGATION, async || {
            for response in run.servers.send([&probe, &probe]).await? {
                let text = format!("{:?} {}", response.warnings, response.body);
                ensure!(response.status < 500 && text.contains(group), "{text}");
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Returns an administrator whose requests pass through a random choice of webhooks and policies.
pub(crate) fn user(generator: &mut Generator<'_>) -> User {
    let chosen = GROUPS.iter().filter(|(_, percent)| generator.chance(*percent));
    member_of(&chosen.map(|(group, _)| *group).collect::<Vec<_>>())
}

/// Like [`user`], and a mutating webhook also makes `change` to `object`.
pub(crate) fn patching_user(generator: &mut Generator<'_>, object: &Value, change: &Change<'_>) -> User {
    let path = pointer(&change.path);
    let operation = match (&change.value, object.pointer(&path)) {
        (None, _) => json!({"op": "remove", "path": path}),
        (Some(value), None) => json!({"op": "add", "path": path, "value": value}),
        (Some(value), Some(_)) => json!({"op": "replace", "path": path, "value": value}),
    };
    let patch = BASE64_STANDARD.encode(json!([operation]).to_string());
    user(generator)
        .impersonating("group", "patch")
        .impersonating("extra-patch", &patch)
}

fn member_of(groups: &[&str]) -> User {
    let admin = User::default()
        .impersonating("user", "admitted")
        .impersonating("group", "system:masters");
    groups
        .iter()
        .fold(admin, |user, group| user.impersonating("group", group))
}
