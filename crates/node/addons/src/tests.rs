//! Tests of the synchronisation and the leader against an in-process API server, with a clock that the test moves.

use std::convert::Infallible;
use std::fs;
use std::io::Write;

use engenho_apiserver::body;
use engenho_client::Client;
use engenho_controller_testing::{World, until};
use serde_json::{Value, json};

use super::*;

const DAY_S: u64 = 24 * 3600;
const NAMESPACE: &str = "---\n{apiVersion: v1, kind: Namespace, metadata: {name: shop}}\n";
const SHOP: &str = "/api/v1/namespaces/shop";

fn map(name: &str) -> String {
    format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}\n")
}

/// A member that leads.
struct Rig {
    world: World,
    client: Client,
    dir: tempfile::TempDir,
    syncer: Syncer,
    pruner: Pruner,
    origin: &'static str,
    now: Now,
    with_subfolders: bool,
}

impl Rig {
    async fn new() -> Self {
        let world = World::new(Vec::new());
        for name in ["default", "kube-system"] {
            world
                .send("POST", "/api/v1/namespaces", json!({"metadata": {"name": name}}))
                .await;
        }
        let api = world.api.clone();
        let client = Client::new(move |request: http::Request<bytes::Bytes>| {
            let api = api.clone();
            let mut request = request.map(body::full);
            let groups = vec!["system:masters".into()];
            request.extensions_mut().insert(Identity {
                user: "test".into(),
                groups,
                ..Identity::default()
            });
            async move { Ok::<_, Infallible>(api.handle(request).await) }
        });
        Self {
            world,
            client,
            dir: tempfile::tempdir().unwrap(),
            syncer: Syncer::default(),
            pruner: Pruner::default(),
            origin: "cluster 0",
            with_subfolders: true,
            now: Now {
                unix_s: 1_700_000_000,
                uptime_s: 0,
            },
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces the inode too, because two writes can have the same ctime.
    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path("new"), text).unwrap();
        fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Lets time pass, runs until nothing changes, and returns the warnings.
    async fn after(&mut self, seconds: u64) -> String {
        self.now = Now {
            unix_s: self.now.unix_s + seconds,
            uptime_s: self.now.uptime_s + seconds,
        };
        let secrets = self.client.namespaced("kube-system");
        let folder = Folder(self.path(""));
        let (now, origin, mut warnings) = (self.now, self.origin, Vec::new());
        for _ in 0..2 {
            let listing = &folder.list(self.with_subfolders).unwrap();
            let cx = sync::Context {
                secrets: &secrets,
                listing,
                is_replica: true,
                with_subfolders: self.with_subfolders,
                origin: &|| origin.to_owned(),
                now,
            };
            warnings = self.syncer.sync(&folder, &cx).await.unwrap().unwrap().findings;
            apply::reconcile(&self.client, &secrets, &mut self.pruner, || now)
                .await
                .unwrap();
        }
        Vec::from_iter(warnings.iter().map(ToString::to_string)).join("\n")
    }

    /// Lets every wait pass.
    async fn much_later(&mut self) -> String {
        for _ in 0..2 {
            self.after(DAY_S).await;
        }
        self.after(DAY_S).await
    }

    async fn has(&self, path: &str) -> bool {
        let found = self.world.get(path).await;
        found.is_some_and(|found| found["metadata"]["deletionTimestamp"].is_null())
    }

    async fn has_map(&self, name: &str) -> bool {
        self.has(&format!("/api/v1/namespaces/default/configmaps/{name}")).await
    }
}

#[tokio::test]
async fn empty_or_open_file_removes_nothing() {
    let mut rig = Rig::new().await;
    let whole = map("a") + NAMESPACE + &map("b");
    rig.write("app.yaml", &whole);
    assert_eq!(rig.after(0).await, "");
    for empty in ["", "# Source: app\n---\n"] {
        rig.write("app.yaml", empty);
        assert!(rig.much_later().await.contains("app.yaml: the file is empty"));
    }
    let mut file = fs::File::create(rig.path("app.yaml")).unwrap();
    file.write_all(map("a").as_bytes()).unwrap();
    assert!(rig.much_later().await.contains("still open for writing"));
    assert!(rig.has(SHOP).await && rig.has_map("b").await);

    drop(file);
    rig.after(0).await;
    rig.after(14).await;
    assert!(rig.has_map("b").await);
    rig.after(1).await;
    assert!(!rig.has_map("b").await && rig.has(SHOP).await);
    let kept = fs::read_dir(rig.path(".replaced")).unwrap().next().unwrap().unwrap();
    assert_eq!(fs::read_to_string(kept.path()).unwrap(), whole);
}

#[tokio::test]
async fn namespace_is_announced_and_never_pruned() {
    let mut rig = Rig::new().await;
    rig.write("app.yaml", NAMESPACE);
    rig.after(0).await;
    fs::remove_file(rig.path("app.yaml")).unwrap();
    assert_eq!(rig.after(0).await, "");
    let announced = "Namespace shop was removed, but is not pruned, because it can hold data";
    assert!(rig.after(3).await.contains(announced));
    let events = rig.world.get("/api/v1/namespaces/default/events").await.unwrap();
    assert!(events["items"][0]["message"].as_str().unwrap().contains(announced));

    fs::rename(rig.path(".removed/app.yaml"), rig.path("app.yaml")).unwrap();
    rig.after(DAY_S).await;
    assert_eq!(rig.much_later().await, "");
    assert!(rig.has(SHOP).await);

    rig.write("app.yaml", &map("a"));
    rig.after(0).await;
    assert!(rig.much_later().await.contains(announced));
    assert!(rig.has(SHOP).await);
    assert_eq!(rig.world.send("DELETE", SHOP, json!({})).await.0, 200);
    assert_eq!(rig.after(0).await, "");
}

const DEFINITION: &str = "---\n{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: dbs.a.test}, \
    spec: {group: a.test, scope: Cluster, names: {plural: dbs, kind: Db}, \
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}\n";
const ROLE: &str = "---\n{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: op}, \
    rules: [{apiGroups: [a.test], resources: [dbs], verbs: [patch]}]}\n";
const DB: &str = "---\n{apiVersion: a.test/v1, kind: Db, metadata: {name: db, finalizers: [a.test/backup]}}\n";
const DB_PATH: &str = "/apis/a.test/v1/dbs/db";

fn deployment(name: &str) -> String {
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "a"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec});
    format!("---\n{object}\n")
}

impl Rig {
    /// Applies [`DEFINITION`] and establishes it, as the CRD controller would.
    async fn define(&mut self, file: &str, rest: &str) {
        self.write(file, &format!("{DEFINITION}{rest}"));
        assert_eq!(self.after(0).await, "");
        let conditions = ["NamesAccepted", "Established"].map(|name| json!({"type": name, "status": "True"}));
        let names = json!({"plural": "dbs", "singular": "db", "kind": "Db", "listKind": "DbList"});
        let status = json!({"status": {"conditions": conditions, "acceptedNames": names}});
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/dbs.a.test/status";
        assert_eq!(self.world.send("PATCH", path, status).await.0, 200);
        until("the CRD to be served", || self.world.get("/apis/a.test/v1/dbs")).await;
    }

    async fn has_deployment(&self, name: &str) -> bool {
        self.has(&format!("/apis/apps/v1/namespaces/default/deployments/{name}"))
            .await
    }

    async fn finalize_db(&self) {
        let finalized = json!({"metadata": {"finalizers": null}});
        assert_eq!(self.world.send("PATCH", DB_PATH, finalized).await.0, 200);
    }
}

#[tokio::test]
async fn operator_outlives_the_custom_resources_of_another_file() {
    let mut rig = Rig::new().await;
    rig.define("crd.yaml", "").await;
    rig.write("op.yaml", &(deployment("op") + ROLE + &map("op")));
    rig.write("app.yaml", &(deployment("app") + DB));
    assert_eq!(rig.after(0).await, "");
    rig.write("op.yaml", &map("a"));
    rig.write("app.yaml", &map("b"));
    rig.after(0).await;
    assert!(rig.after(15).await.contains("needed until Db db is gone"));
    assert!(!rig.has_deployment("app").await && rig.has(DB_PATH).await);
    assert!(rig.much_later().await.contains("Db db was removed, but is not pruned"));
    assert_eq!(rig.world.send("DELETE", DB_PATH, json!({})).await.0, 200);
    assert!(rig.after(0).await.contains("it is terminating"));
    assert!(!rig.has(DB_PATH).await && rig.has_deployment("op").await && rig.has_map("op").await);
    rig.finalize_db().await;
    assert_eq!(rig.after(0).await, "");
    assert!(!rig.has_deployment("op").await && !rig.has_map("op").await);
}

#[tokio::test]
async fn operator_waits_while_resources_of_its_crd_have_finalizers() {
    let mut rig = Rig::new().await;
    rig.define("op.yaml", &deployment("op")).await;
    let metadata = json!({"name": "db", "finalizers": ["a.test/backup"]});
    let db = json!({"apiVersion": "a.test/v1", "kind": "Db", "metadata": metadata});
    rig.world.create("/apis/a.test/v1/dbs", db).await;
    rig.write("op.yaml", &map("a"));
    rig.after(0).await;
    assert!(
        rig.after(15)
            .await
            .contains("needed until CustomResourceDefinition dbs.a.test")
    );
    assert!(rig.has_deployment("op").await);
    rig.finalize_db().await;
    rig.after(0).await;
    assert!(!rig.has_deployment("op").await);
}

#[tokio::test]
async fn annotation_or_objects_of_another_file_keep_a_namespace() {
    let mut rig = Rig::new().await;
    rig.write("a.yaml", NAMESPACE);
    rig.write("b.yaml", &map("b, namespace: shop"));
    rig.after(0).await;
    rig.write("a.yaml", &map("a"));
    assert!(rig.much_later().await.contains("that would delete objects of b.yaml"));
    rig.write("b.yaml", &map("b"));
    assert!(rig.after(0).await.contains("it can hold data"));
    let keep = json!({"metadata": {"annotations": {plan::PRUNE: "false"}}});
    assert_eq!(rig.world.send("PATCH", SHOP, keep).await.0, 200);
    assert_eq!(rig.much_later().await, "");
    assert!(rig.has(SHOP).await);
}

#[tokio::test]
async fn object_that_moves_to_another_file_is_never_deleted() {
    let mut rig = Rig::new().await;
    let moved = "/api/v1/namespaces/default/configmaps/moved";
    rig.write("a.yaml", &(map("a") + &map("moved")));
    rig.after(0).await;
    let uid = rig.world.get(moved).await.unwrap()["metadata"]["uid"].clone();
    rig.write("a.yaml", &map("a"));
    rig.write("b.yaml", &(map("moved") + "["));
    assert!(rig.much_later().await.contains("a.yaml: not pruned"));
    rig.write("b.yaml", &map("moved, labels: {a: 1}"));
    assert!(rig.much_later().await.contains("it may have moved to b.yaml"));
    rig.write("b.yaml", &map("moved"));
    rig.after(0).await;
    fs::rename(rig.path("b.yaml"), rig.path("c.yaml")).unwrap();
    assert_eq!(rig.much_later().await, "");
    assert_eq!(rig.world.get(moved).await.unwrap()["metadata"]["uid"], uid);
}

#[tokio::test]
async fn files_that_are_newer_than_a_restored_cluster_are_kept() {
    let (mut restored, mut member) = (Rig::new().await, Rig::new().await);
    restored.write("a.yaml", &map("old"));
    restored.write("gone.yaml", &map("gone"));
    restored.after(0).await;
    member.write("a.yaml", &map("new"));
    member.write("b.yaml", &map("b"));
    member.after(0).await;

    (restored.dir, restored.syncer, restored.origin) = (member.dir, member.syncer, "cluster 1");
    assert!(restored.much_later().await.contains("a.yaml.conflict"));
    for (file, name) in [
        ("a.yaml", "old"),
        ("a.yaml.conflict", "new"),
        ("b.yaml", "b"),
        ("gone.yaml", "gone"),
    ] {
        assert_eq!(restored.read(file), map(name));
    }
    assert!(restored.has_map("old").await && restored.has_map("b").await);
}

#[tokio::test]
async fn refusals_name_the_line_and_the_field_but_no_value() {
    let mut rig = Rig::new().await;
    let account = json!({"metadata": {"name": "default"}});
    rig.world
        .create("/api/v1/namespaces/default/serviceaccounts", account)
        .await;
    let pod = |container: &str| format!("kind: Pod, spec: {{containers: [{{name: a, image: a, {container}}}]}}");
    for (fields, wanted) in [
        (
            "kind: Secret, stringData: {password: 7654321}".to_owned(),
            "stringData.password: expected a string",
        ),
        ("kind: Secret, data: {password: '7654321!'}".to_owned(), "base64"),
        ("kind: ConfigMap, data: '7654321'".to_owned(), "data: expected a map"),
        (
            pod("env: [{name: A, value: 7654321}]"),
            "spec.containers[*].env[*].value: expected a string",
        ),
        (
            pod("imagePullPolicy: x7654321"),
            "spec.containers[0].imagePullPolicy: unsupported value",
        ),
        (pod("ports: [{containerPort: 76543210000}]"), "containerPort"),
        (
            "kind: Secret, metadata: {name: a, namespace: absent}".to_owned(),
            "the namespace absent does not exist",
        ),
    ] {
        rig.write(
            "a.yaml",
            &format!("#\n--- {{apiVersion: v1, metadata: {{name: a}}, {fields}}}"),
        );
        let warning = rig.after(0).await;
        assert!(
            warning.contains(" a at line 2: ") && warning.contains(wanted),
            "{warning}"
        );
        let stored: Value = rig.world.get("/api/v1/namespaces/kube-system/secrets").await.unwrap();
        assert!(
            !format!("{warning}{}", stored["items"][0]["metadata"]).contains("7654321"),
            "{warning}"
        );
    }
}

#[tokio::test]
async fn prune_queue_keeps_metadata_of_other_writers() {
    let mut rig = Rig::new().await;
    for text in [map("a") + &map("b"), map("a")] {
        rig.write("app.yaml", &text);
        rig.after(0).await;
    }
    let path = "/api/v1/namespaces/kube-system/secrets/engenho-addons-pruning";
    let patch = json!({"metadata": {"labels": {"backup": "daily"}}});
    let (code, before) = rig.world.send("PATCH", path, patch).await;
    assert_eq!(code, 200);
    rig.much_later().await;
    let after = rig.world.get(path).await.unwrap();
    assert_ne!(after["data"], before["data"]);
    assert_eq!(after["metadata"]["labels"], before["metadata"]["labels"]);
}

#[tokio::test]
async fn extension_can_be_in_capitals() {
    let mut rig = Rig::new().await;
    rig.write("APP.YAML", &map("a"));
    assert_eq!(rig.after(0).await, "");
    assert!(rig.has_map("a").await);
}

#[tokio::test]
async fn subfolders_are_applied_downloaded_and_pruned() {
    let mut rig = Rig::new().await;
    rig.write("one/app.yaml", &map("a"));
    rig.write("two/deep/app.yaml", &map("b"));
    rig.write(".git/app.yaml", &map("hidden"));
    rig.write("one/.app.yaml", &map("hidden"));
    assert_eq!(rig.after(0).await, "");
    assert!(rig.has_map("a").await && rig.has_map("b").await && !rig.has_map("hidden").await);

    // Another member.
    (rig.dir, rig.syncer) = (tempfile::tempdir().unwrap(), Syncer::default());
    assert_eq!(rig.after(0).await, "");
    assert_eq!(rig.read("two/deep/app.yaml"), map("b"));
    fs::rename(rig.path("one/app.yaml"), rig.path("app.yaml")).unwrap();
    fs::remove_dir_all(rig.path("two")).unwrap();
    assert_eq!(rig.much_later().await, "");
    assert!(rig.has_map("a").await && !rig.has_map("b").await);
    assert_eq!(rig.read(".removed/two/deep/app.yaml"), map("b"));
}

#[tokio::test]
async fn fixture_of_a_subfolder_is_read_and_written_alike() {
    const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
    const FILE: &str = "shop/web/app.yaml";
    let fixture: Value = serde_json::from_str(include_str!("../fixtures/subfolder-level-6.json")).unwrap();
    let mut reader = Rig::new().await;
    reader.world.send("POST", SECRETS, fixture.clone()).await;
    let secrets = reader.client.namespaced("kube-system");
    let stored = secret::list(&secrets).await.unwrap().addons;
    assert!(stored[FILE].is_applied());
    assert_eq!(stored[FILE].inventory().unwrap()[0].name, "a");
    assert_eq!(reader.after(0).await, "");
    assert_eq!(reader.read(FILE), map("a"));

    let mut writer = Rig::new().await;
    writer.write(FILE, &map("a"));
    assert_eq!(writer.after(0).await, "");
    let path = format!("{SECRETS}/{}", fixture["metadata"]["name"].as_str().unwrap());
    let written = writer.world.get(&path).await.unwrap();
    for field in ["labels", "annotations", "finalizers"] {
        assert_eq!(written["metadata"][field], fixture["metadata"][field]);
    }
}

#[tokio::test]
async fn skip_file_stops_changes_and_deletes_nothing() {
    let mut rig = Rig::new().await;
    for (file, name) in [("a.yaml", "a"), ("sub/b.yaml", "b"), ("other/c.yaml", "c")] {
        rig.write(file, &map(name));
    }
    rig.after(0).await;
    fs::rename(rig.path("a.yaml"), rig.path("a.yaml.skip")).unwrap();
    for marker in ["b.yaml.skip", "other.skip", "new.yaml.skip"] {
        rig.write(marker, "");
    }
    rig.write("sub/b.yaml", &map("changed"));
    rig.write("new.yaml", &map("new"));
    assert_eq!(rig.much_later().await, "");
    assert!(rig.has_map("a").await && rig.has_map("b").await && rig.has_map("c").await);
    assert!(!rig.has_map("changed").await && !rig.has_map("new").await);

    fs::remove_file(rig.path("b.yaml.skip")).unwrap();
    rig.much_later().await;
    assert!(rig.has_map("changed").await && !rig.has_map("b").await);
}

#[tokio::test]
async fn subfolder_from_before_an_upgrade_is_not_applied() {
    let mut rig = Rig::new().await;
    rig.with_subfolders = false;
    rig.write("old/app.yaml", &map("old"));
    assert!(rig.after(0).await.contains("remove old.skip"));
    rig.with_subfolders = true;
    assert!(rig.after(0).await.contains("remove old.skip"));
    rig.write("old.skip", "");
    assert_eq!(rig.after(0).await, "");
    assert!(!rig.has_map("old").await);
    fs::remove_file(rig.path("old.skip")).unwrap();
    rig.after(0).await;
    assert!(rig.has_map("old").await);
}

#[tokio::test]
async fn linked_folder_is_read_but_never_written_or_taken_as_removed() {
    let (mut rig, checkout) = (Rig::new().await, tempfile::tempdir().unwrap());
    let file = checkout.path().join("app.yaml");
    fs::write(&file, map("a")).unwrap();
    std::os::unix::fs::symlink(checkout.path(), checkout.path().join("cycle")).unwrap();
    std::os::unix::fs::symlink(checkout.path(), rig.path("git")).unwrap();
    assert_eq!(rig.after(0).await, "");
    assert!(rig.has_map("a").await);

    let secrets = rig.client.namespaced("kube-system");
    let stored = secret::list(&secrets).await.unwrap().addons;
    let upload = secret::Upload::new((map("a") + &map("b")).as_bytes()).unwrap();
    let name = "git/app.yaml";
    upload.store(&secrets, name, stored.get(name)).await.unwrap();
    assert!(rig.after(0).await.contains("git is a symlink"));
    assert_eq!(fs::read_to_string(&file).unwrap(), map("a"));

    drop(checkout);
    assert!(rig.much_later().await.contains("git/: the symlink's target"));
    assert!(rig.has_map("a").await);
}

#[tokio::test]
async fn packaged_files_of_k3s_are_left_out() {
    let mut rig = Rig::new().await;
    let chart = map("packaged") + "# https://%{KUBERNETES_API}%/static/charts/traefik.tgz\n";
    rig.write("traefik.yaml", &chart);
    rig.write(
        "k3s/metrics-server/metrics-apiservice.yaml",
        &map("v1beta1.metrics.k8s.io"),
    );
    rig.write("coredns.yaml", &map("own"));
    let warning = rig.after(0).await;
    assert!(
        warning.contains("metrics-apiservice.yaml, traefik.yaml: these are k3s's"),
        "{warning}"
    );
    assert!(rig.has_map("own").await && !rig.has_map("packaged").await);
    fs::rename(rig.path("traefik.yaml"), rig.path("my-traefik.yaml")).unwrap();
    rig.after(0).await;
    assert!(rig.has_map("packaged").await);
}

#[test]
fn paths_from_secrets_stay_inside_the_folder() {
    for path in [
        "../a.yaml",
        "/etc/a.yaml",
        "a/../../b.yaml",
        "a//b.yaml",
        ".removed/a.yaml",
    ] {
        assert!(!secret::is_manifest(path), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_listing_that_hangs_is_reported() {
    for (seconds, expected) in [(9, &[][..]), (11, &[true, false])] {
        let reports = std::cell::RefCell::new(Vec::new());
        let listing = Box::pin(tokio::time::sleep(std::time::Duration::from_secs(seconds)));
        crate::report_if_slow(listing, |is_slow| reports.borrow_mut().push(is_slow)).await;
        assert_eq!(reports.into_inner(), expected);
    }
}
