//! k3s's upgrade Plans and their Jobs, as Git and system-upgrade-controller create them after an import.

use super::*;

const PLANS: &str = "/apis/upgrade.cattle.io/v1/namespaces/default/plans";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

#[tokio::test(start_paused = true)]
async fn upgrade_plan_selects_no_node_and_its_job_starts_no_pod() {
    let mut target = Target::empty().await;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let spec = json!({"group": "upgrade.cattle.io", "scope": "Namespaced", "names": {"plural": "plans", "kind": "Plan"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "plans.upgrade.cattle.io"}, "spec": spec});
    target
        .world
        .create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
        .await;
    target.restart_controllers().await;

    let world = &target.world;
    let own = json!({"kubernetes.io/os": "linux"});
    let none = json!({"kubernetes.io/os": "linux", "engenho.io/upgraded-by-plans": "true"});
    for (name, image, expected) in [("k3s", "rancher/k3s-upgrade", &none), ("apt", "ubuntu", &own)] {
        let spec = json!({"nodeSelector": {"matchLabels": own}, "upgrade": {"image": image}});
        let plan =
            json!({"apiVersion": "upgrade.cattle.io/v1", "kind": "Plan", "metadata": {"name": name}, "spec": spec});
        let created = world.create(PLANS, plan).await;
        let patch = json!({"spec": {"nodeSelector": {"matchLabels": {"engenho.io/upgraded-by-plans": null}}}});
        let patched = world.patch(&format!("{PLANS}/{name}"), patch).await;
        for plan in [created, patched] {
            assert_eq!(plan["spec"]["nodeSelector"]["matchLabels"], *expected);
            assert_eq!(plan["metadata"]["generation"], 1);
        }
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "upgrade", "image": image}]});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": pod}},
            "metadata": {"name": name, "labels": {"upgrade.cattle.io/plan": name}}});
        world.create(JOBS, job).await;
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    let pods = world.list("/api/v1/namespaces/default/pods").await;
    let images = Vec::from_iter(pods.iter().map(|pod| pod["spec"]["containers"][0]["image"].clone()));
    assert_eq!(images, ["ubuntu"]);
}
