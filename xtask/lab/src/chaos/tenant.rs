//! Actions of a user who has only the role `edit`, in a namespace of their own.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::web::Browser;
use engenho_harness::{Access, ApiClient, Reply, eventually_every, images};
use hyper::Method;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use xtask::diff::corpus::Corpus;

use super::inflate::inflate;
use super::plan::{Action, Step};
use super::workload::{self, Site, collection, deployment, ingress, service};
use super::world::{DEADLINE, World, until};

/// The grace period of the pod that is deleted by force.
const GRACE_SECONDS: u64 = 1800;
/// Time for its container to be killed. Upstream needs about 2 s.
const FORCED_STOP: Duration = Duration::from_secs(45);

/// A namespace and its user.
pub(crate) struct Tenant {
    namespace: String,
    token: String,
}

/// Creates a tenant, who carries out the step's action. The API may refuse any of the tenant's objects.
pub(crate) async fn act(world: &World, step: &Step) -> anyhow::Result<Tenant> {
    let tenant = Tenant::new(world).await?;
    match step.action {
        Action::TakePorts => tenant.take_ports(world).await?,
        Action::TakeHost => tenant.take_host(world).await?,
        Action::GuardedIngress => tenant.guarded_ingress(world, step).await?,
        Action::LargeIngress => tenant.large_ingress(world).await?,
        Action::ManyReferences => tenant.many_references(world).await?,
        Action::ForceDelete => tenant.force_delete(world).await?,
        _ => tenant.odd_objects(world, step).await?,
    }
    Ok(tenant)
}

impl Tenant {
    async fn new(world: &World) -> anyhow::Result<Self> {
        let namespace = world.unique("tenant");
        let metadata = json!({"name": "user"});
        world
            .create("/api/v1/namespaces", &json!({"metadata": {"name": namespace}}))
            .await?;
        let objects = [
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}),
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": metadata,
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
                "subjects": [{"kind": "ServiceAccount", "name": "user", "namespace": namespace}]}),
            // As on any cluster, only a quota limits the number of a namespace's pods.
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": {"pods": "4"}}}),
        ];
        workload::create_all(world, &namespace, &objects).await?;
        let request = format!("/api/v1/namespaces/{namespace}/serviceaccounts/user/token");
        let token = until("the tenant can use the namespace", async || {
            let issued = world
                .api()?
                .post(&request, &json!({"spec": {}}))
                .await?
                .want(201)?
                .json()?;
            let token = issued["status"]["token"].as_str().context("no token")?.to_owned();
            let api = world.any()?.member.api_as(Access::Token(token.clone()))?;
            let quota = api
                .get(&format!("/api/v1/namespaces/{namespace}/resourcequotas/user"))
                .await?;
            ensure!(
                quota.want(200)?.json()?["status"]["used"].is_object(),
                "the quota has no status"
            );
            api.get(&format!("/api/v1/namespaces/{namespace}/serviceaccounts/default"))
                .await?
                .want(200)?;
            Ok(token)
        });
        Ok(Self {
            token: token.await?,
            namespace,
        })
    }

    /// Deletes the namespace as an administrator.
    pub(crate) async fn remove(self, world: &World) -> anyhow::Result<()> {
        world.delete(&format!("/api/v1/namespaces/{}", self.namespace)).await
    }

    fn api(&self, world: &World) -> anyhow::Result<ApiClient> {
        world.any()?.member.api_as(Access::Token(self.token.clone()))
    }

    /// Sends an object until the API has accepted or refused it.
    async fn submit(&self, world: &World, object: &Value) -> anyhow::Result<Reply> {
        let (path, body) = (collection(&self.namespace, object), object.to_string());
        until(
            &format!("the cluster responds to a tenant's POST to {path}"),
            async || {
                let api = self.api(world)?;
                let reply = api
                    .send(Method::POST, &path, "application/json", body.clone(), DEADLINE)
                    .await?;
                // As upstream, a Service that needs more node ports than are free gets 500.
                ensure!(
                    reply.status < 500 && reply.status != 429 || reply.text().contains("range is full"),
                    "status {}: {}",
                    reply.status,
                    reply.text()
                );
                Ok(reply)
            },
        )
        .await
    }

    /// Creates ordinary objects, which the API must accept.
    async fn create(&self, world: &World, objects: &[Value]) -> anyhow::Result<()> {
        for object in objects {
            let reply = self.submit(world, object).await?;
            ensure!(
                matches!(reply.status, 201 | 409),
                "status {}: {}",
                reply.status,
                reply.text()
            );
        }
        Ok(())
    }

    /// Runs a web server, and waits until it has an endpoint.
    async fn serve(&self, world: &World) -> anyhow::Result<()> {
        let mut web = deployment("web", 1, json!({}));
        if world.faulty.is_some() {
            // The faulty machine's Node may still be Ready, and not every fault makes the cluster move its pods.
            web["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": world.any()?.name()});
        }
        self.create(world, &[web, service("web")]).await?;
        let path = format!("/apis/apps/v1/namespaces/{}/deployments/web", self.namespace);
        until("the tenant's pod is ready", async || {
            let status = world.get(&path).await?["status"].take();
            ensure!(status["readyReplicas"] == 1, "{status}");
            Ok(())
        })
        .await
    }

    async fn take_ports(&self, world: &World) -> anyhow::Result<()> {
        let addresses = world.machines[0].member.addresses;
        let ports = [
            (addresses.mesh.port(), "UDP"),
            (addresses.api.port(), "TCP"),
            (8473, "UDP"),
            (10_250, "TCP"),
        ];
        let hosts: Vec<String> = world
            .machines
            .iter()
            .map(|machine| machine.host.address.to_string())
            .collect();
        self.create(world, &[deployment("web", 1, json!({}))]).await?;
        for (port, protocol) in ports {
            for (kind, external) in [("LoadBalancer", &[][..]), ("ClusterIP", &hosts[..])] {
                let mut service = service("web");
                service["metadata"]["name"] = format!("{}-{port}", kind.to_lowercase()).into();
                service["spec"]["type"] = kind.into();
                service["spec"]["externalIPs"] = external.into();
                service["spec"]["ports"] = json!([{"port": port, "protocol": protocol, "targetPort": 7000}]);
                self.submit(world, &service).await?;
            }
        }
        // Host ports need this grant, and must not capture a member's port even with it.
        let grant = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
        let namespace = format!("/api/v1/namespaces/{}", self.namespace);
        until("the tenant may use host ports", async || {
            world.api()?.merge_patch(&namespace, &grant).await?.want(200).map(drop)
        })
        .await?;
        let port = |(at, (port, protocol))| json!({"containerPort": 7000 + at, "hostPort": port, "protocol": protocol});
        let host_ports: Vec<Value> = ports.into_iter().enumerate().map(port).collect();
        self.submit(world, &deployment("host", 3, json!({"ports": host_ports})))
            .await?;
        // Rules that capture a port take effect within this time, and the checks then fail.
        tokio::time::sleep(Duration::from_secs(8)).await;
        Ok(())
    }

    /// Brings a certificate and a path for the site's host. The checks still expect the owner's certificate.
    async fn take_host(&self, world: &World) -> anyhow::Result<()> {
        self.serve(world).await?;
        self.create(world, &[Site::new()?.tls_secret()]).await?;
        let mut foreign = workload::site_ingress();
        foreign["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/tenant".into();
        self.submit(world, &foreign).await?;
        self.routes_are_current(world).await
    }

    /// Waits until the gateway serves an Ingress that is newer than all others.
    async fn routes_are_current(&self, world: &World) -> anyhow::Result<()> {
        let host = format!("{}.example.test", self.namespace);
        self.create(world, &[ingress("open", &host, ["/".to_owned()])]).await?;
        until("the tenant's Ingress is served", async || {
            ensure!(status_of(world, &host).await? == 200, "not yet");
            Ok(())
        })
        .await
    }

    async fn guarded_ingress(&self, world: &World, step: &Step) -> anyhow::Result<()> {
        const GUARDS: [(&str, &str); 4] = [
            (
                "traefik.ingress.kubernetes.io/router.middlewares",
                "default-login@kubernetescrd",
            ),
            ("ingress.kubernetes.io/auth-url", "http://login.example.test/"),
            ("haproxy.org/auth-type", "basic-auth"),
            ("konghq.com/plugins", "key-auth"),
        ];
        self.serve(world).await?;
        let (name, value) = GUARDS[step.variant as usize % GUARDS.len()];
        let host = format!("guarded.{}.example.test", self.namespace);
        let mut guarded = ingress("guarded", &host, ["/".to_owned()]);
        guarded["metadata"]["annotations"][name] = value.into();
        self.submit(world, &guarded).await?;
        self.routes_are_current(world).await?;
        let is_served = status_of(world, &host).await? == 200;
        ensure!(
            !is_served,
            "protection leaked: an Ingress with {name} is served to everybody"
        );
        Ok(())
    }

    async fn large_ingress(&self, world: &World) -> anyhow::Result<()> {
        let host = format!("large.{}.example.test", self.namespace);
        let mut large = ingress("large", &host, (0..4000).map(|number| format!("/{number}")));
        large["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/upstream-vhost": "v".repeat(200_000)});
        self.serve(world).await?;
        self.submit(world, &large).await?;
        self.routes_are_current(world).await
    }

    async fn many_references(&self, world: &World) -> anyhow::Result<()> {
        let [source, secret] = workload::generated_secret(30_000);
        workload::create_all(world, &self.namespace, &[source]).await?;
        self.submit(world, &secret).await?;
        let consumer = deployment("consumer", 1, json!({"envFrom": [{"secretRef": {"name": "session"}}]}));
        self.create(world, &[consumer]).await?;
        self.serve(world).await
    }

    /// Submits an inflated sample of each kind that the tenant may create.
    async fn odd_objects(&self, world: &World, step: &Step) -> anyhow::Result<()> {
        let (corpus, mut rng) = (Corpus::load()?, StdRng::seed_from_u64(step.variant));
        let role = "/apis/rbac.authorization.k8s.io/v1/clusterroles/edit";
        let rules = until("the role edit is read", async || world.get(role).await).await?["rules"].take();
        let has = |rule: &Value, field: &str, item: &str| {
            rule[field].as_array().is_some_and(|all| all.contains(&item.into()))
        };
        let mut kinds: Vec<(String, Vec<&Value>)> = Vec::new();
        for sample in &corpus.samples {
            let path = collection(&self.namespace, sample);
            let plural = path.rsplit('/').next().unwrap_or_default();
            let mut rules = rules.as_array().into_iter().flatten();
            if rules.any(|rule| has(rule, "verbs", "create") && has(rule, "resources", plural)) {
                match kinds.iter_mut().find(|(known, _)| *known == path) {
                    Some((_, samples)) => samples.push(sample),
                    None => kinds.push((path, vec![sample])),
                }
            }
        }
        let mut accepted = 0;
        for (_, samples) in &kinds {
            let sample = samples.choose(&mut rng).context("no sample")?;
            let mut object: Value = serde_json::from_str(&sample.to_string().replace("$name", "odd"))?;
            object["metadata"] = json!({"name": "odd"});
            inflate(&mut object, &mut rng);
            accepted += usize::from(self.submit(world, &object).await?.status == 201);
        }
        println!(
            "         the API accepted objects of {accepted} of {} kinds",
            kinds.len()
        );
        ensure!(accepted > 0, "the API refused every object, so the step tested nothing");
        Ok(())
    }

    async fn force_delete(&self, world: &World) -> anyhow::Result<()> {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "stubborn"}, "spec": {
            "terminationGracePeriodSeconds": GRACE_SECONDS,
            "containers": [{"name": "server", "image": images::SERVER, "args": ["stubborn", &self.namespace]}]}});
        self.create(world, &[pod]).await?;
        let command_line = format!("{}\0stubborn\0{}\0", images::PROGRAM, self.namespace);
        let is_running = || {
            let mut processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
            processes.any(|entry| {
                std::fs::read(entry.path().join("cmdline")).is_ok_and(|line| line == command_line.as_bytes())
            })
        };
        let path = format!("/api/v1/namespaces/{}/pods/stubborn", self.namespace);
        until("the tenant's pod runs", async || {
            ensure!(
                is_running() && world.get(&path).await?["status"]["phase"] == "Running",
                "not yet"
            );
            Ok(())
        })
        .await?;
        self.api(world)?
            .delete(&format!("{path}?gracePeriodSeconds=0"))
            .await?
            .want(200)?;
        eventually_every(
            "a deleted pod stops",
            FORCED_STOP,
            Duration::from_millis(250),
            async || {
                ensure!(!is_running(), "its container is still running");
                Ok(())
            },
        )
        .await
    }
}

/// Returns the status of a plain HTTP request to the gateway.
async fn status_of(world: &World, host: &str) -> anyhow::Result<u16> {
    let mut browser = Browser::connect(SocketAddr::new(workload::gateway(world).await?, 80)).await?;
    Ok(browser.get(host, "/").await?.status().as_u16())
}
