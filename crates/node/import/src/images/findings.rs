//! The images that workloads need and no member has, and the pulls that would wait for the cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engenho_admin::api::ImagePeers;
use engenho_admin::images::{FindImagePeers, ListBinaries};
use engenho_admin::{Client, ClientError};
use engenho_import_plan::{Finding, Severity};
use foundation::failure::FailureKind;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};

use crate::finding;
use crate::inventory::{Inventory, Need};

const CONCURRENT_LOOKUPS: usize = 16;
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(30);
const CARRY: &str = "run `engenho import images` on each machine that ran the source, or `engenho import images --pull` \
    on one member while the source still serves";

/// The names of the members that have all of an image.
type Holders = BTreeSet<String>;

/// Returns `None` if the members could not be asked.
async fn holders(members: &Client, image: &str) -> Option<Holders> {
    match members.call(&FindImagePeers(image.to_owned())).await {
        Ok(ImagePeers { blobs, .. }) => {
            let has_all = |name: &&String| blobs.iter().all(|blob| blob.members.get(*name) == Some(&blob.bytes));
            let names = blobs.iter().take(1).flat_map(|blob| blob.members.keys());
            Some(names.filter(has_all).cloned().collect())
        }
        // 0.4.0 fails alike if no member has the image, and if it cannot ask. Another question tells them apart.
        Err(ClientError::Failed(failure))
            if failure.kind == FailureKind::Failed && members.call(&ListBinaries).await.is_ok() =>
        {
            Some(Holders::new())
        }
        Err(_) => None,
    }
}

/// Returns whether a member is known to have an image.
pub(crate) async fn is_held(members: &Client, image: &str) -> bool {
    holders(members, image).await.is_some_and(|holders| !holders.is_empty())
}

/// Returns the holders of the images that could be looked up. Without a cluster, there are none.
pub(crate) async fn look_up(members: Option<&Client>, needs: &BTreeMap<String, Need>) -> BTreeMap<String, Holders> {
    let Some(members) = members else {
        return needs.keys().map(|image| (image.clone(), Holders::new())).collect();
    };
    let (mut held, deadline) = (BTreeMap::new(), Instant::now() + LOOKUPS_TIMEOUT);
    let mut lookups = stream::iter(needs.keys())
        .map(async |image| (image, holders(members, image).await))
        .buffer_unordered(CONCURRENT_LOOKUPS);
    while let Ok(Some((image, answer))) = timeout_at(deadline, lookups.next()).await {
        held.extend(answer.map(|answer| (image.clone(), answer)));
    }
    held
}

/// Returns the findings on the needed images. A warning's code starts with `image-` and means that pods cannot start.
pub(crate) fn findings(
    inventory: &Inventory,
    needs: &BTreeMap<String, Need>,
    held: &BTreeMap<String, Holders>,
    nodes: &[&str],
) -> Vec<Finding> {
    let (dns_servers, mut servers) = (inventory.dns_servers(), BTreeMap::new());
    let mut groups = BTreeMap::<(Severity, &str, String, &str), BTreeSet<String>>::new();
    for (image, need) in needs {
        let registry = image.split('/').next().unwrap_or_default();
        let server = servers
            .entry(registry)
            .or_insert_with(|| inventory.server_of(registry))
            .as_ref();
        let dns_server = need.workloads.intersection(&dns_servers).next();
        let lacks = match held.get(image) {
            Some(_) => "no member has these images",
            None => "failed to ask the members for these images",
        };
        let holders = held.get(image).filter(|holders| !holders.is_empty());
        let lacking = nodes
            .iter()
            .filter(|node| holders.is_some_and(|holders| !holders.contains(**node)));
        let lacking = Vec::from_iter(lacking.copied()).join(", ");
        let group = match (holders.is_some(), server, dns_server) {
            (true, ..) if need.is_never_pulled && !lacking.is_empty() => (
                Severity::Warning,
                "image-never-pulled",
                format!("pods with these images cannot start on {lacking}, because `imagePullPolicy: Never` also forbids a fetch from other members"),
                "if they can be scheduled there, run `engenho image pull IMAGE` on those nodes",
            ),
            (true, None, None) => continue,
            (true, ..) if !need.is_always_pulled => continue,
            (true, ..) => (
                Severity::Note,
                "image-pulled-always",
                "these images are pulled at every start, through a registry or DNS server inside the cluster; while that \
                 is down, their pods wait up to 20 s, and then start from the members' copy with the Event ImageFallback"
                    .to_owned(),
                "keep them off members with --content off, or set `imagePullPolicy: IfNotPresent`",
            ),
            (false, Some(server), _) => (
                Severity::Warning,
                "image-registry-inside",
                format!(
                    "{lacks}, and their registry {registry} appears to run inside the cluster ({server}); their pods \
                     CANNOT START before it does, and never if it needs one of them"
                ),
                CARRY,
            ),
            (false, ..) if need.is_never_pulled => (
                Severity::Warning,
                "image-never-pulled",
                format!("{lacks}, and their pods CANNOT START, because they have `imagePullPolicy: Never`"),
                "run `engenho import images` on each machine that ran the source",
            ),
            (false, None, Some(dns_server)) => (
                Severity::Warning,
                "image-dns-inside",
                format!(
                    "{lacks}, which the DNS server {dns_server} needs; if the machines resolve names through it, NO \
                     IMAGE CAN BE PULLED, not even its own"
                ),
                CARRY,
            ),
            (false, None, None) if dns_servers.is_empty() => (
                Severity::Note,
                "image-missing",
                format!("{lacks}, so they must be pulled from their registries"),
                CARRY,
            ),
            (false, None, None) => (
                Severity::Warning,
                "image-waits-for-dns",
                format!("{lacks}; if the machines resolve names through the cluster's own DNS server, they cannot be pulled before it runs"),
                CARRY,
            ),
        };
        let users = Vec::from_iter(need.workloads.iter().take(2).map(String::as_str)).join(" and ");
        let policy = if need.is_always_pulled { "; pulled always" } else { "" };
        groups
            .entry(group)
            .or_default()
            .insert(format!("{image} ({users}{policy})"));
    }
    let groups = groups.into_iter();
    let mut all =
        Vec::from_iter(groups.filter_map(|((severity, code, problem, remedy), images)| {
            finding(severity, code, &problem, remedy, images)
        }));
    if inventory.is_mixed() && !needs.is_empty() {
        let problem = "the nodes have different architectures, and the images were looked up for only one of them";
        all.push(Finding::new(
            Severity::Note,
            "image-architectures",
            problem,
            "run `engenho import images` on machines of each architecture",
        ));
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::inventory::tests::{balancer, deployment, inventory};

    #[test]
    fn images_behind_the_clusters_own_registry_or_dns_are_warnings() {
        let objects = [
            ("Deployment a/web", deployment("web", "web:1", "IfNotPresent")),
            ("Deployment a/own", deployment("own", "192.0.2.8:5000/own", "Always")),
            ("Deployment a/local", deployment("local", "local:1", "Never")),
            ("Deployment a/dns", deployment("dns", "pihole/pihole", "Always")),
            (
                "Service a/dns",
                balancer("dns", "192.0.2.7", json!([{"port": 53, "protocol": "UDP"}])),
            ),
            (
                "Service a/registry",
                balancer("registry", "192.0.2.8", json!([{"port": 5000}])),
            ),
        ];
        let codes = |objects: &[(&str, serde_json::Value)], holders: Option<&str>| {
            let inventory = inventory(objects);
            let (needs, holders) = (
                inventory.images(),
                holders.map(|names| Holders::from_iter(names.split_whitespace().map(str::to_owned))),
            );
            let held = BTreeMap::from_iter(needs.keys().filter_map(|image| Some((image.clone(), holders.clone()?))));
            let found = findings(&inventory, &needs, &held, &["n1", "n2"]);
            Vec::from_iter(
                found
                    .iter()
                    .map(|one| format!("{:?} {} {}", one.severity, one.code, one.count)),
            )
        };
        let loud = ["dns-inside", "never-pulled", "registry-inside", "waits-for-dns"]
            .map(|code| format!("Warning image-{code} 1"));
        assert_eq!(codes(&objects, Some("")), loud);
        assert_eq!(codes(&objects, None), loud);
        assert_eq!(codes(&objects, Some("n1"))[0], "Warning image-never-pulled 1");
        assert_eq!(codes(&objects, Some("n1 n2")), ["Note image-pulled-always 2"]);
        assert_eq!(codes(&objects[..2], Some("")), ["Note image-missing 2"]);
    }
}
