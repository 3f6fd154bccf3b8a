//! The users' workloads: a site behind an Ingress with TLS, databases on volumes, and an image with a single copy.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use engenho_harness::images::{self, ImageBuilder};
use engenho_harness::web::Browser;
use serde_json::{Value, json};

use super::addon;
use super::world::{World, until};
use super::writer::Database;

/// The site's host name.
pub(crate) const HOST: &str = "shop.example.test";
/// An imported image that only the first machine has. A Deployment without replicas names it.
pub(crate) const RARE_IMAGE: &str = "localhost/tests/rare:1";
/// The database on a replicated volume.
pub(crate) const REPLICATED: &str = "replicated";
const FIRST_NODE_PORT: u16 = 30_100;

/// A self-signed certificate of [`HOST`].
pub(crate) struct Site {
    pub certificate: String,
    pub key: String,
    /// The generated secret value that the site's pods respond with, once it is known.
    pub secret: Option<String>,
}

impl Site {
    /// Generates a key and a certificate.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()])?;
        Ok(Self {
            certificate: made.cert.pem(),
            key: made.signing_key.serialize_pem(),
            secret: None,
        })
    }

    /// Returns the TLS Secret `tls`.
    pub(crate) fn tls_secret(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "type": "kubernetes.io/tls",
            "stringData": {"tls.crt": self.certificate, "tls.key": self.key}})
    }
}

/// Returns a Deployment of the test server. `container` has further fields of its container.
pub(crate) fn deployment(name: &str, replicas: u32, mut container: Value) -> Value {
    container["name"] = "server".into();
    if container["image"].is_null() {
        container["image"] = images::SERVER.into();
    }
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}},
            "spec": {"terminationGracePeriodSeconds": 2, "containers": [container]}}}})
}

/// Returns a Service for port 80 of a [`deployment`].
pub(crate) fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}})
}

/// Returns an Ingress that sends these path prefixes of a host to the Service `web`.
pub(crate) fn ingress(name: &str, host: &str, paths: impl IntoIterator<Item = String>) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let path = |path| json!({"path": path, "pathType": "Prefix", "backend": backend});
    let paths: Vec<Value> = paths.into_iter().map(path).collect();
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name},
        "spec": {"ingressClassName": "engenho", "rules": [{"host": host, "http": {"paths": paths}}]}})
}

/// Returns an Ingress for [`HOST`] with the certificate in the Secret `tls`.
pub(crate) fn site_ingress() -> Value {
    let mut ingress = ingress("web", HOST, ["/".to_owned()]);
    ingress["spec"]["tls"] = json!([{"hosts": [HOST], "secretName": "tls"}]);
    ingress
}

/// Returns a SecretSource `random` of generated values, and a Secret `session` with this many references to it.
pub(crate) fn generated_secret(references: usize) -> [Value; 2] {
    let source = json!({"apiVersion": "cofre.engenho.io/v1alpha1", "kind": "SecretSource",
        "metadata": {"name": "random"}, "spec": {"generate": {"type": "token", "rotation": "never"}}});
    let mut data = json!({"NAME": "cofre://random/name"});
    for number in 1..references {
        data[format!("K{number}")] = format!("cofre://random/{number}").into();
    }
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "stringData": data,
        "metadata": {"name": "session", "annotations": {"cofre.engenho.io/references": "true"}}});
    [source, secret]
}

/// Returns the claim, Deployment and Service of a database.
pub(crate) fn database_objects(name: &str, node_port: u16) -> [Value; 3] {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}});
    let container = json!({"args": ["serve", "--journal", format!("/data/{name}.journal")],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let mut deployment = deployment(name, 1, container);
    deployment["spec"]["strategy"] = json!({"type": "Recreate"});
    deployment["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    let mut service = service(name);
    service["spec"]["type"] = "NodePort".into();
    service["spec"]["ports"][0]["nodePort"] = node_port.into();
    [claim, deployment, service]
}

/// Returns the URL path of the collection that has objects of this kind.
pub(crate) fn collection(namespace: &str, object: &Value) -> String {
    let version = object["apiVersion"].as_str().unwrap_or("v1");
    let plural = match object["kind"].as_str().unwrap_or_default().to_lowercase() {
        kind if kind == "endpoints" => kind,
        kind if kind.ends_with('s') => kind + "es",
        kind if kind.ends_with("cy") => kind.trim_end_matches('y').to_owned() + "ies",
        kind => kind + "s",
    };
    let prefix = if version == "v1" { "api" } else { "apis" };
    format!("/{prefix}/{version}/namespaces/{namespace}/{plural}")
}

/// Creates objects in a namespace as an administrator.
pub(crate) async fn create_all(world: &World, namespace: &str, objects: &[Value]) -> anyhow::Result<()> {
    for object in objects {
        world.create(&collection(namespace, object), object).await?;
    }
    Ok(())
}

/// Imports the images that the operator keeps on a machine.
pub(crate) async fn import_images(world: &World, index: usize) -> anyhow::Result<()> {
    let machine = &world.machines[index];
    let archive = world.images.archive.to_string_lossy();
    machine.engenho(&["image", "import", &archive]).await?;
    if index == 0 {
        let image = ImageBuilder::new().file("rare", 0o644, vec![7; 100_000]).build();
        machine.member.import(&image, RARE_IMAGE).await?;
    }
    Ok(())
}

/// Deploys the site, a database from an add-on file, and one on a replicated volume.
pub(crate) async fn deploy(world: &mut World) -> anyhow::Result<()> {
    let namespace = json!({"metadata": {"name": "shop"}});
    world.create("/api/v1/namespaces", &namespace).await?;
    create_all(world, "shop", &generated_secret(1)).await?;
    let objects = [
        world.site.tls_secret(),
        deployment("web", 2, json!({"envFrom": [{"secretRef": {"name": "session"}}]})),
        deployment("rare", 0, json!({"image": RARE_IMAGE})),
        service("web"),
        site_ingress(),
    ];
    create_all(world, "shop", &objects).await?;
    let node_port = register_database(world, addon::DATABASE);
    addon::install(world, node_port).await?;
    let [_, deployment, service] = database_objects(REPLICATED, register_database(world, REPLICATED));
    let claim = engenho_harness::volumes::claim(REPLICATED, "replicated", "16Mi");
    create_all(world, "shop", &[claim, deployment, service]).await?;
    first_record(world).await
}

/// Deploys another database through the API, and returns its name.
pub(crate) async fn add_database(world: &World) -> anyhow::Result<String> {
    let name = world.unique("db");
    create_all(world, "shop", &database_objects(&name, register_database(world, &name))).await?;
    first_record(world).await.map(|()| name)
}

/// Makes the writer write to a new database, and returns its node port.
fn register_database(world: &World, name: &str) -> u16 {
    let mut node_port = FIRST_NODE_PORT;
    world.writer.update(|record| {
        node_port += record.databases.len() as u16;
        record.databases.push(Database {
            name: name.to_owned(),
            node_port,
            records: Vec::new(),
            is_served: true,
        });
    });
    node_port
}

async fn first_record(world: &World) -> anyhow::Result<()> {
    until("a new database acknowledges a record", async || {
        let databases = world.writer.record().databases;
        ensure!(
            databases.iter().all(|database| !database.records.is_empty()),
            "none yet"
        );
        Ok(())
    })
    .await
}

/// Returns the address of the gateway that serves Ingresses.
pub(crate) async fn gateway(world: &World) -> anyhow::Result<IpAddr> {
    let ingress = world
        .get("/apis/networking.k8s.io/v1/namespaces/shop/ingresses/web")
        .await?;
    let address = ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
    Ok(address.context("the Ingress has no address")?.parse()?)
}

/// Requests the site over TLS, trusting only its owner's certificate. Returns the secret value in the response.
pub(crate) async fn visit(world: &World) -> anyhow::Result<String> {
    let address = SocketAddr::new(gateway(world).await?, 443);
    let (mut browser, _) = Browser::connect_tls(address, HOST, world.site.certificate.as_bytes()).await?;
    let response = browser.get(HOST, "/").await?;
    ensure!(response.status() == 200, "status {}", response.status());
    let body = String::from_utf8_lossy(response.body());
    Ok(body.split(' ').nth(1).context("the response has no value")?.to_owned())
}
