//! Downloads the reference data from a freshly started kube-apiserver.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_features::KubernetesVersion;
use engenho_harness::{ApiClient, eventually};
use serde_json::Value;

use super::source::{list, text, texts};
use crate::upstream::Upstream;

const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Starts the server and fills `root` with `discovery/`, `openapi/`, `tables/` and `boot/`. Returns its version.
pub(crate) async fn download(kube_apiserver: &Path, etcd: &Path, root: &Path) -> anyhow::Result<KubernetesVersion> {
    let upstream = Upstream::start(kube_apiserver, etcd).await?;
    let folder = ResponseSaver {
        client: &upstream.client,
        root,
    };
    let kubernetes = upstream.version().await?;
    // A controller inside the server writes this status, possibly after the server is ready.
    eventually("every FlowSchema has a status", Duration::from_secs(60), async || {
        let schemas = upstream
            .client
            .get("/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas")
            .await?
            .json()?;
        ensure!(
            list(&schemas, "items")?
                .iter()
                .all(|schema| schema["status"]["conditions"].is_array())
        );
        Ok(())
    })
    .await?;

    let mut versions = vec!["api/v1".to_owned()];
    for group in list(&folder.save("apis", JSON, "discovery/apis").await?, "groups")? {
        for version in list(group, "versions")? {
            versions.push(format!("apis/{}", text(version, "groupVersion")?));
        }
    }
    for version in &versions {
        let resources = folder
            .save(version, JSON, &format!("discovery/resources_{}", flat(version)))
            .await?;
        for resource in list(&resources, "resources")? {
            if texts(resource, "verbs").contains(&"list") {
                let path = format!("{version}/{}", text(resource, "name")?);
                folder.save(&path, TABLE, &format!("tables/{}", flat(&path))).await?;
                if super::boot::LISTS.contains(&flat(&path).as_str()) {
                    folder.save(&path, JSON, &format!("boot/{}", flat(&path))).await?;
                }
            }
        }
    }
    folder.save("openapi/v2", JSON, "openapi/v2").await?;
    let index = folder.save("openapi/v3", JSON, "openapi/v3/index").await?;
    for path in index["paths"].as_object().context("/openapi/v3 lists no paths")?.keys() {
        folder
            .save(
                &format!("openapi/v3/{path}"),
                JSON,
                &format!("openapi/v3/{}", flat(path)),
            )
            .await?;
    }
    println!("forge: read the reference data from kube-apiserver {kubernetes}");
    upstream.stop().await?;
    Ok(kubernetes)
}

/// Saves responses as files.
struct ResponseSaver<'a> {
    client: &'a ApiClient,
    root: &'a Path,
}

impl ResponseSaver<'_> {
    async fn save(&self, path: &str, accept: &str, name: &str) -> anyhow::Result<Value> {
        let body = self.client.get_accepting(&format!("/{path}"), accept).await?;
        let file = self.root.join(format!("{name}.json"));
        fs::create_dir_all(file.parent().unwrap_or(self.root))?;
        fs::write(&file, &body).with_context(|| format!("failed to write {}", file.display()))?;
        serde_json::from_slice(&body).with_context(|| format!("failed to parse /{path}"))
    }
}

/// Returns the file name for an API path.
fn flat(path: &str) -> String {
    path.trim_start_matches('.').replace('/', "_")
}
