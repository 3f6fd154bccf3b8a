//! `engenho envtest`: its folder, and the two servers as controller-runtime starts them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use engenho_harness::{ApiClient, eventually, free_port};
use engenho_pki::{ClientSubject, ClusterCa, ServingNames};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::{HANG, binary, side_by_side};

const NAMESPACES: &str = "/api/v1/namespaces";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Runs `engenho envtest` without a kubectl, and with a member's configuration that it must not read.
async fn envtest(binary: &Path, dir: &Path, version: &str) -> Result<Output> {
    let mut command = Command::new(binary);
    command.args(["envtest", version, "--bin-dir"]).arg(dir);
    Ok(command
        .env("PATH", dir)
        .env("ENGENHO_CONFIG", dir.join("missing"))
        .output()
        .await?)
}

fn printed(output: &Output) -> Result<PathBuf> {
    ensure!(output.status.success(), "{output:?}");
    Ok(std::str::from_utf8(&output.stdout)?.trim_end().into())
}

fn ensure_refused(output: &Output, text: &str) -> Result<()> {
    let is_named = String::from_utf8_lossy(&output.stderr).contains(text);
    ensure!(
        !output.status.success() && output.stdout.is_empty() && is_named,
        "{output:?}"
    );
    Ok(())
}

/// The files and ports of one control plane.
struct Plane {
    dir: TempDir,
    assets: PathBuf,
    etcd_url: String,
    port: u16,
    admin: ApiClient,
    ana: ApiClient,
}

impl Plane {
    async fn new() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let [etcd_port, port] = [(); 2].map(|()| free_port(Ipv4Addr::LOCALHOST.into()));
        let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
        let (ca, day) = (ClusterCa::generate("test", now_ms)?, Duration::from_secs(86_400));
        let serving = ca.issue_serving(
            "localhost",
            &ServingNames::api_server("cluster.local", &[])?,
            day,
            now_ms,
        )?;
        std::fs::write(dir.path().join("apiserver.crt"), serving.certificate_pem())?;
        std::fs::write(dir.path().join("apiserver.key"), serving.key_pem().as_bytes())?;
        std::fs::write(dir.path().join("ca.crt"), ca.certificate_pem())?;
        let client = |subject: ClientSubject| -> Result<ApiClient> {
            let issued = ca.issue_client(&subject, day, now_ms)?;
            let data = |pem: &str| data_encoding::BASE64.encode(pem.as_bytes());
            let cluster = json!({
                "server": format!("https://127.0.0.1:{port}"),
                "certificate-authority-data": data(&ca.certificate_pem()),
            });
            let user = json!({
                "client-certificate-data": data(&issued.certificate_pem()),
                "client-key-data": data(&issued.key_pem()),
            });
            let path = dir.path().join("kubeconfig");
            std::fs::write(
                &path,
                json!({"clusters": [{"cluster": cluster}], "users": [{"user": user}]}).to_string(),
            )?;
            ApiClient::from_kubeconfig(&path)
        };
        Ok(Self {
            admin: client(ClientSubject::admin())?,
            ana: client(ClientSubject::new("ana", ["testers"]))?,
            assets: printed(&envtest(binary(), dir.path(), "1.34.x").await?)?,
            etcd_url: format!("http://127.0.0.1:{etcd_port}"),
            port,
            dir,
        })
    }

    fn etcd(&self) -> Result<Child> {
        let mut command = Command::new(self.assets.join("etcd"));
        command.args([
            "--data-dir=data",
            "--unsafe-no-fsync=true",
            "--listen-client-urls",
            &self.etcd_url,
        ]);
        Ok(command.current_dir(&self.dir).kill_on_drop(true).spawn()?)
    }

    async fn api_server(&self, controllers: &str, flags: &[&str]) -> Result<Child> {
        let mut command = Command::new(self.assets.join("kube-apiserver"));
        command.args(["--cert-dir=.", "--client-ca-file=ca.crt", "--authorization-mode=RBAC"]);
        command.args([
            "--service-account-signing-key-file=apiserver.key",
            "--service-account-key-file=ca.crt",
        ]);
        command.args([
            "--etcd-servers",
            &self.etcd_url,
            "--secure-port",
            &self.port.to_string(),
        ]);
        command.args(flags).env("ENGENHO_ENVTEST_CONTROLLERS", controllers);
        let child = command.current_dir(&self.dir).kill_on_drop(true).spawn()?;
        self.until("/healthz", 200).await?;
        Ok(child)
    }

    async fn until(&self, path: &str, status: u16) -> Result<()> {
        eventually(path, HANG, async || self.admin.get(path).await?.want(status).map(drop)).await
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.admin.get(path).await?.want(200)?.json()
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn pod() -> Value {
    json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}})
}

#[test]
fn folder_is_shared_by_jobs_and_names_what_it_lacks() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let dir = dir.path().join("it's here");
        let jobs = futures_util::future::try_join_all((0..4).map(|_| envtest(binary(), &dir, "1.34"))).await?;
        let assets = printed(&jobs[0])?;
        ensure!(jobs.iter().all(|job| job.stdout == jobs[0].stdout), "{jobs:?}");
        ensure_refused(&envtest(binary(), &dir, "1.20.x").await?, "1.34")?;

        let help = Command::new(assets.join("kube-apiserver"))
            .arg("--help")
            .output()
            .await?;
        ensure!(help.status.success() && !String::from_utf8(help.stdout)?.contains("--insecure-port"));
        for program in ["etcd", "kube-apiserver"] {
            let output = Command::new(assets.join(program)).arg("--no-such=1").output().await?;
            ensure_refused(&output, "unknown flag: --no-such")?;
        }
        // The folder's own kubectl must not find itself.
        let kubectl = Command::new(assets.join("kubectl"))
            .env("PATH", &assets)
            .output()
            .await?;
        ensure_refused(&kubectl, "not in PATH")
    });
}

#[test]
fn server_is_bare_and_keeps_objects_until_a_restart_adds_controllers() {
    side_by_side(async || {
        let plane = Plane::new().await?;
        let _etcd = plane.etcd()?;
        let flags = [
            "--disable-admission-plugins=ServiceAccount",
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
            "--service-node-port-range=100-100",
        ];
        let mut server = plane.api_server("", &flags).await?;
        ensure!(plane.get("/version").await?["minor"] == "34");
        for path in ["/apis", NAMESPACES, "/apis/rbac.authorization.k8s.io/v1/clusterroles"] {
            ensure!(!plane.get(path).await?.to_string().contains("engenho"), "{path}");
        }
        for path in ["/api/v1/nodes", "/api/v1/serviceaccounts", MAPS] {
            ensure!(plane.get(path).await?["items"] == json!([]), "{path}");
        }
        plane.admin.post(PODS, &pod()).await?.want(201)?;
        let service = json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
        let service = plane
            .admin
            .post("/api/v1/namespaces/default/services", &service)
            .await?;
        ensure!(service.want(201)?.json()?["spec"]["ports"][0]["nodePort"] == 100);

        let mut role = named("maps");
        role["rules"] = json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]}]);
        let mut binding = named("maps");
        binding["roleRef"] = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "maps"});
        binding["subjects"] = json!([{"kind": "Group", "name": "testers"}]);
        for (plural, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
            let path = format!("/apis/rbac.authorization.k8s.io/v1/{plural}");
            plane.admin.post(&path, &object).await?.want(201)?;
        }
        let mut owned = named("owned");
        for (blocks, status) in [(true, 403), (false, 201)] {
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "x", "uid": "1", "blockOwnerDeletion": blocks});
            owned["metadata"]["ownerReferences"] = json!([owner]);
            plane.ana.post(MAPS, &owned).await?.want(status)?;
        }
        plane.admin.post(NAMESPACES, &named("doomed")).await?.want(201)?;
        plane.admin.delete("/api/v1/namespaces/doomed").await?.want(200)?;
        let before = plane.get("/api/v1/namespaces/doomed").await?;

        server.kill().await?;
        let ranges = ["10.0.0.0/24", "fd00::/112"];
        let dual_stack = format!("--service-cluster-ip-range={}", ranges.join(","));
        let mut server = plane.api_server("", &[&dual_stack]).await?;
        let default = plane.get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await?;
        ensure!(default["spec"]["cidrs"] == json!(ranges), "{default}");
        ensure!(plane.get("/api/v1/namespaces/doomed").await? == before);
        plane.get(&format!("{MAPS}/owned")).await?;
        server.kill().await?;

        let _server = plane.api_server("gc", &[]).await?;
        plane.until("/api/v1/namespaces/doomed", 404).await?;
        plane.until(&format!("{MAPS}/owned"), 404).await
    });
}

#[test]
fn changed_authentication_configuration_is_reloaded_and_counted() {
    side_by_side(async || {
        let plane = Plane::new().await?;
        let _etcd = plane.etcd()?;
        let replace = |text: &str| {
            let staged = plane.dir.path().join("staged");
            std::fs::write(&staged, text)?;
            std::fs::rename(&staged, plane.dir.path().join("authn.yaml"))
        };
        let valid = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n";
        replace(valid)?;
        let _server = plane.api_server("", &["--authentication-config=authn.yaml"]).await?;
        for (text, status) in [("kind: Other", "failure"), (valid, "success")] {
            replace(text)?;
            let end = format!("status=\"{status}\"}} 1");
            let name = "apiserver_authentication_config_controller_automatic_reloads_total";
            eventually(status, HANG, async || {
                let response = plane.admin.get("/metrics").await?.want(200)?;
                let metrics = String::from_utf8_lossy(&response.body);
                ensure!(
                    metrics
                        .lines()
                        .any(|line| line.starts_with(name) && line.ends_with(&end))
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

#[test]
fn all_controllers_run_a_pod_on_a_simulated_node() {
    side_by_side(async || {
        let plane = Plane::new().await?;
        let _etcd = plane.etcd()?;
        let mut server = plane.api_server("all", &[]).await?;
        plane.admin.post(PODS, &pod()).await?.want(201)?;
        eventually("the pod runs", HANG, async || {
            let pod = plane.get(&format!("{PODS}/a")).await?;
            ensure!(pod["status"]["phase"] == "Running", "{pod}");
            Ok(())
        })
        .await?;
        let pid = nix::unistd::Pid::from_raw(server.id().context("the server has ended")?.cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM)?;
        ensure!(tokio::time::timeout(HANG, server.wait()).await??.success());
        Ok(())
    });
}

#[test]
fn servers_of_a_killed_test_end_and_remove_only_temporary_directories() {
    side_by_side(async || {
        let plane = Plane::new().await?;
        let data = plane.dir.path().join("k8s_test_framework_1");
        let script = r#""$1/etcd" --data-dir "$2" --listen-client-urls "$3" &
            "$1/kube-apiserver" --etcd-servers "$3" --secure-port "$4" --cert-dir "$TMPDIR" & wait"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).args([&plane.assets, &data]);
        command
            .arg(&plane.etcd_url)
            .arg(plane.port.to_string())
            .env("TMPDIR", plane.dir.path());
        let mut test = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        // This server has no client CA.
        plane.until("/healthz", 401).await?;
        ensure!(data.exists());
        test.start_kill()?;
        // The pipe closes when both servers have ended.
        tokio::time::timeout(HANG, test.wait_with_output()).await??;
        ensure!(!data.exists() && plane.dir.path().join("apiserver.crt").exists());
        Ok(())
    });
}

#[test]
fn server_ends_if_the_test_was_killed_while_it_loaded() {
    side_by_side(async || {
        let plane = Plane::new().await?;
        // The inner shell becomes etcd only once its parent is gone.
        let inner = r#"kill -9 $PPID; read -r line; . "$0""#;
        let mut command = Command::new("sh");
        command.args(["-c", r#"sh -c "$@"; exit"#, "sh", inner]);
        command.arg(plane.assets.join("etcd"));
        command.args(["--data-dir=data", "--listen-client-urls", &plane.etcd_url]);
        command.current_dir(&plane.dir);
        let mut test = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = test.stdin.take();
        test.wait().await?;
        drop(input);
        tokio::time::timeout(HANG, test.wait_with_output()).await??;
        ensure!(plane.dir.path().join("data").exists());
        Ok(())
    });
}
