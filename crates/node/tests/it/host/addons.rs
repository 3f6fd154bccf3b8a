//! The add-on manager, which applies the manifests in `DATA_DIR/addons`.

use std::fs;

use anyhow::ensure;
use engenho_harness::{Cluster, eventually};

use super::{SOON, until_status, until_warning};
use crate::support::{SETTLED, binary, config_map, config_maps, side_by_side};

/// A custom resource that precedes its CRD and its namespace.
const WIDGET: &str = "
{apiVersion: example.org/v1, kind: Widget, metadata: {name: w, namespace: shop}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

#[test]
fn manifests_are_applied_replicated_and_pruned() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 3).await?;
        cluster.settled(SETTLED).await?;
        let file = |member: &str, name: &str| cluster.member(member).unwrap().data_dir().join("addons").join(name);
        let until_file = async |member: &str, name: &str, wanted: Option<&str>| {
            let is_there = async || {
                let found = fs::read_to_string(file(member, name)).ok();
                ensure!(found.as_deref() == wanted, "{found:?}");
                Ok(())
            };
            eventually(&format!("{name} on {member}"), SOON, is_there).await
        };
        let (n2, api) = (cluster.member("n2")?, cluster.running()?.api()?);
        let uid = async |name: &str| {
            anyhow::Ok(api.get(&config_maps(name)).await?.want(200)?.json()?["metadata"]["uid"].clone())
        };
        let mut kept = config_map("kept", "1");
        kept["metadata"]["annotations"] = serde_json::json!({"engenho.io/prune": "false"});
        let first = format!("{}\n---\n{}\n---\n{kept}\n", config_map("a", "1"), config_map("b", "1"));
        fs::write(file("n2", "maps.yaml"), &first)?;
        fs::write(file("n3", "widget.yml"), WIDGET)?;
        until_status(&api, &config_maps("kept"), 200).await?;
        until_status(&api, "/apis/example.org/v1/namespaces/shop/widgets/w", 200).await?;
        until_file("n1", "maps.yaml", Some(&first)).await?;
        let before = uid("a").await?;

        // An edit on another member prunes the objects that it removes.
        let second = config_map("a", "2").to_string();
        fs::write(file("n1", "maps.yaml"), &second)?;
        until_status(&api, &config_maps("b"), 404).await?;
        until_file("n2", "maps.yaml", Some(&second)).await?;

        // A rename prunes nothing, even if the new file is invalid at first.
        fs::write(file("n2", "renamed.json"), "{kind: [")?;
        fs::remove_file(file("n2", "maps.yaml"))?;
        until_warning(n2, "maps.yaml: not pruned", true).await?;
        fs::write(file("n2", "renamed.json"), &second)?;
        until_file("n3", "renamed.json", Some(&second)).await?;
        until_file("n3", "maps.yaml", None).await?;

        // A lost directory is downloaded again.
        fs::rename(file("n3", ""), cluster.root().join("lost"))?;
        until_file("n3", "widget.yml", Some(WIDGET)).await?;

        fs::write(file("n3", "bad.yaml"), config_map("Not_A_Name", "1").to_string())?;
        until_warning(n2, "add-on bad.yaml: ConfigMap Not_A_Name", true).await?;
        fs::remove_file(file("n3", "widget.yml"))?;
        // Objects that hold data stay, and every member announces it.
        until_warning(n2, "Namespace shop was removed, but is not pruned", true).await?;
        until_file("n3", ".removed/widget.yml", Some(WIDGET)).await?;
        api.get("/apis/example.org/v1/namespaces/shop/widgets/w")
            .await?
            .want(200)?;
        fs::write(file("n3", "widget.yml"), WIDGET)?;
        until_warning(n2, "it can hold data", false).await?;
        assert_eq!(uid("a").await?, before);
        uid("kept").await?;
        cluster.finish().await
    });
}
