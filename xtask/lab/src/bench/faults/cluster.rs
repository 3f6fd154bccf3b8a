//! The cluster of one row: three voters, a standby and a member of the class node, with the application and its clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_harness::{ApiClient, ClusterBuilder, MemberProcess, NetnsTestbed, StatusReport, eventually_every, images};
use serde_json::{Value, json};

use super::clients::{self, Client, HOST, TIMEOUT};
use super::plan::{Case, Fault, Victim, name};
use super::results::CLIENTS;
use crate::chaos::{collection, deployment, ingress, service};
use crate::machine::{Machine, run};

pub(crate) const MACHINES: u8 = 5;
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);
pub(crate) const POLL: Duration = Duration::from_millis(500);
/// Index of the member of the class node.
pub(crate) const NODE: usize = 4;
const API_VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 50);
const PODS: &str = "/api/v1/namespaces/default/pods";
/// Every client must succeed for this long before the fault.
const CALM: Duration = Duration::from_secs(3);

async fn until<T>(what: &str, ask: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    eventually_every(what, DEADLINE, POLL, ask).await
}

/// A pod that is not being deleted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pod {
    pub name: String,
    pub node: String,
    pub is_ready: bool,
}

/// The machines, and the indexes of those that have a part in the row.
pub(crate) struct Cluster {
    pub testbed: NetnsTestbed,
    pub machines: Vec<Machine>,
    pub victim: usize,
    /// A follower with the application's other pod.
    pub peer: usize,
    /// The member whose `status` and API are watched. It starts as the standby.
    pub observer: usize,
}

impl Cluster {
    /// Creates the machines.
    pub(crate) fn new(testbed: NetnsTestbed, case: Case, root: &Path, binary: &Path) -> anyhow::Result<Self> {
        let mut machines = Vec::new();
        for (index, host) in testbed.hosts().iter().enumerate() {
            let mut machine = Machine::new(host, root, binary)?;
            let flags = &mut machine.member.flags;
            flags.push(format!("--pod-encryption={}", name(&case.encryption)));
            // Nobody holds a virtual IP without a quorum, so that row uses the machine's own address.
            if index != NODE && case.fault != Fault::RebootWithoutQuorum {
                flags.push(format!("--api-vip={API_VIP}"));
                flags.push("--lb-pool=192.168.77.100-192.168.77.109".to_owned());
            }
            machines.push(machine);
        }
        Ok(Self {
            testbed,
            machines,
            victim: 0,
            peer: 0,
            observer: 0,
        })
    }

    /// Starts the members, and assigns their parts.
    pub(crate) async fn form(&mut self, case: Case, root: &Path) -> anyhow::Result<()> {
        ClusterBuilder::on(&self.testbed)
            .formation(3, 1)
            .nodes(1)
            .image(&images::make(root)?.archive)
            .deadline(DEADLINE)
            .start(self.machines.iter_mut().map(|machine| &mut machine.member))
            .await?;
        let status = self.settled().await?;
        let leader = self.index(status.leader_name())?;
        let mut followers = status.names_of("voter");
        followers.retain(|name| Some(*name) != status.leader_name());
        self.peer = self.index(followers.pop())?;
        self.observer = self.index(status.names_of("standby").pop())?;
        self.victim = match case.victim {
            Victim::Leader => leader,
            Victim::Follower => self.index(followers.pop())?,
            Victim::Node => NODE,
        };
        Ok(())
    }

    /// Returns the index of a machine.
    pub(crate) fn index(&self, name: Option<&str>) -> anyhow::Result<usize> {
        let found = self.machines.iter().position(|machine| Some(machine.name()) == name);
        found.context("no member has that role")
    }

    pub(crate) fn observer(&self) -> &MemberProcess {
        &self.machines[self.observer].member
    }

    /// Waits until all members have their roles.
    pub(crate) async fn settled(&self) -> anyhow::Result<StatusReport> {
        let check = |status: &StatusReport| match status.unsettled() {
            None if status.members.len() == self.machines.len() => Ok(()),
            reason => Err(reason.unwrap_or("a member is missing".to_owned())),
        };
        self.observer()
            .until("the cluster has its formation", DEADLINE, check)
            .await
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.observer().api()?.get(path).await?.want(200)?.json()
    }

    async fn patch(&self, path: &str, patch: Value) -> anyhow::Result<()> {
        let api = self.observer().api()?;
        until(path, async || api.merge_patch(path, &patch).await?.want(200).map(drop)).await
    }

    async fn create(&self, object: Value) -> anyhow::Result<()> {
        let (api, path) = (self.observer().api()?, collection("default", &object));
        until(&path, async || match api.post(&path, &object).await? {
            reply if reply.status == 409 => Ok(()),
            reply => reply.want(201).map(drop),
        })
        .await
    }

    /// Lists the pods.
    pub(crate) async fn pods(&self) -> anyhow::Result<Vec<Pod>> {
        let (list, text) = (self.get(PODS).await?, |it: &Value| {
            it.as_str().unwrap_or_default().to_owned()
        });
        let items = list["items"].as_array().context("no items")?.iter();
        let live =
            items.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] != "Failed");
        Ok(Vec::from_iter(live.map(|pod| Pod {
            name: text(&pod["metadata"]["name"]),
            node: text(&pod["spec"]["nodeName"]),
            is_ready: has_condition(pod, "Ready"),
        })))
    }

    /// Waits until an application has one Ready pod on each of these machines.
    async fn runs_on(&self, app: &str, indexes: &[usize]) -> anyhow::Result<()> {
        until(&format!("the pods of {app} are Ready"), async || {
            let mut pods = self.pods().await?;
            pods.retain(|pod| pod.name.starts_with(app));
            let has_one = |index: &usize| {
                pods.iter()
                    .any(|pod| pod.is_ready && pod.node == self.machines[*index].name())
            };
            ensure!(pods.len() == indexes.len() && indexes.iter().all(has_one), "{pods:?}");
            Ok(())
        })
        .await
    }

    /// Deploys `web` on the victim and its peer, and `other` on every machine. Nothing binds a pod to its machine.
    pub(crate) async fn deploy(&self, case: Case) -> anyhow::Result<()> {
        let node = |index: usize| format!("/api/v1/nodes/{}", self.machines[index].name());
        let spread = |app: &str, replicas: usize| {
            let term = json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"});
            let mut deployment = deployment(app, replicas as u32, json!({}));
            deployment["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"] =
                json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term}]});
            deployment
        };
        let (all, chosen) = (Vec::from_iter(0..self.machines.len()), [self.victim, self.peer]);
        until("all Nodes take pods", async || {
            for index in &all {
                let node = self.get(&node(*index)).await?;
                let is_tainted = node["spec"]["taints"]
                    .as_array()
                    .is_some_and(|taints| !taints.is_empty());
                ensure!(has_condition(&node, "Ready") && !is_tainted, "{node}");
            }
            Ok(())
        })
        .await?;
        self.create(spread("other", all.len())).await?;
        self.runs_on("other", &all).await?;
        if case.fault == Fault::RebootWithoutQuorum {
            // The pods then have addresses that a fresh allocation would not give them.
            self.observer().api()?.delete(PODS).await?.want(200)?;
            self.runs_on("other", &all).await?;
        }
        let cordon = async |is_on: bool| {
            for index in all.iter().filter(|index| !chosen.contains(index)) {
                self.patch(&node(*index), json!({"spec": {"unschedulable": is_on}}))
                    .await?;
            }
            anyhow::Ok(())
        };
        cordon(true).await?;
        let mut balancer = service("web");
        if case.fault != Fault::RebootWithoutQuorum {
            balancer["spec"]["type"] = "LoadBalancer".into();
        }
        for object in [balancer, ingress("web", HOST, ["/".to_owned()]), spread("web", 2)] {
            self.create(object).await?;
        }
        self.runs_on("web", &chosen).await?;
        cordon(false).await
    }

    /// Moves a virtual IP to the victim. The cluster leaves an address with any holder that can serve it.
    async fn give_to_victim(&self, address: IpAddr) -> anyhow::Result<()> {
        let (victim, name) = (&self.machines[self.victim], address.to_string().replace('.', "-"));
        let lease = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/engenho-address-{name}");
        until(&format!("the victim holds {address}"), async || {
            self.patch(&lease, json!({"spec": {"holderIdentity": victim.name()}}))
                .await?;
            self.victim_holds(address)
        })
        .await
    }

    fn victim_holds(&self, address: IpAddr) -> anyhow::Result<()> {
        let shown = run(self.machines[self.victim].host.netns.command("ip").arg("address"))?;
        ensure!(
            shown.contains(&format!(" {address}/")),
            "the victim does not hold {address}"
        );
        Ok(())
    }

    async fn address_of(&self, path: &str) -> anyhow::Result<IpAddr> {
        until(&format!("{path} has a virtual IP"), async || {
            let status = self.get(path).await?["status"].take();
            let address = status["loadBalancer"]["ingress"][0]["ip"]
                .as_str()
                .context("none yet")?
                .parse()?;
            ensure!(
                self.machines.iter().all(|machine| machine.host.address != address),
                "{status}"
            );
            Ok(address)
        })
        .await
    }

    /// Moves the virtual IPs to the victim, starts the clients, and waits until they all succeed.
    pub(crate) async fn start_clients(
        &self,
        case: Case,
        root: &Path,
    ) -> anyhow::Result<BTreeMap<&'static str, Client>> {
        let [api, service, ingress, balancer] = CLIENTS;
        let (victim, is_control) = (&self.machines[self.victim], self.victim != NODE);
        let (is_alone, path) = (
            case.fault == Fault::RebootWithoutQuorum,
            "/api/v1/namespaces/default/services/web",
        );
        let visit = |address: IpAddr| Client::start(10, move |_| clients::get((address, 80).into()));
        let (mut clients, mut held) = (BTreeMap::new(), Vec::new());
        if !is_alone {
            let own = self.address_of(path).await?;
            let gateway = self
                .address_of("/apis/networking.k8s.io/v1/namespaces/default/ingresses/web")
                .await?;
            held = [own]
                .into_iter()
                .chain([gateway, API_VIP.into()].into_iter().filter(|_| is_control))
                .collect();
            for address in &held {
                self.give_to_victim(*address).await?;
            }
            clients.extend([
                (api, self.writer(root).await?),
                (ingress, visit(gateway)),
                (balancer, visit(own)),
            ]);
        } else if is_control {
            clients.insert(ingress, visit(victim.host.address.into()));
        }
        let cluster_ip = self.get(path).await?["spec"]["clusterIP"].take();
        let address = SocketAddr::new(cluster_ip.as_str().context("no cluster IP")?.parse()?, 80);
        // The machines that will be healthy take turns.
        let users = self
            .machines
            .iter()
            .filter(|machine| (machine.name() == victim.name()) == is_alone);
        let users = Vec::from_iter(users.map(|machine| machine.host.clone()));
        let from_machine = move |number: usize| {
            let user = &users[number % users.len()];
            user.netns.enter()?;
            clients::get(address).with_context(|| format!("from {}", user.name))
        };
        clients.insert(service, Client::start(20, from_machine));
        until("all clients succeed", async || {
            // A power cut must not lose the images, as it would not on a machine that has been up for a while.
            rustix::fs::syncfs(std::fs::File::open(&victim.disk.root)?)?;
            let started = Instant::now();
            tokio::time::sleep(CALM).await;
            for (name, client) in &clients {
                let requests = client.since(started - TIMEOUT);
                ensure!(requests.len() >= 10, "{name} has too few answers");
                if let Some(error) = requests.into_iter().find_map(|request| request.error) {
                    bail!("{name}: {error}");
                }
            }
            Ok(())
        })
        .await?;
        held.into_iter().try_for_each(|address| self.victim_holds(address))?;
        Ok(clients)
    }

    /// Starts the client that writes through the API's virtual IP.
    async fn writer(&self, root: &Path) -> anyhow::Result<Client> {
        let (kubeconfig, runtime) = (root.join("vip.kubeconfig"), tokio::runtime::Handle::current());
        let issue = ["kubeconfig", "--out", &kubeconfig.to_string_lossy()];
        self.machines[self.observer].engenho(&issue).await?;
        let server = ApiClient::from_kubeconfig(&kubeconfig)?.address();
        ensure!(server.ip() == API_VIP, "the kubeconfig names {server}");
        Ok(Client::start(5, move |number| {
            // Overlapping writes to one object would conflict, and so fail because of each other.
            let object = json!({"metadata": {"name": format!("written-{number}")}});
            let api = ApiClient::from_kubeconfig(&kubeconfig)?;
            let write = api.post("/api/v1/namespaces/default/configmaps", &object);
            runtime
                .block_on(async { tokio::time::timeout(TIMEOUT, write).await })??
                .want(201)
                .map(drop)
        }))
    }

    /// Removes the machines.
    pub(crate) fn remove(mut self) -> anyhow::Result<()> {
        self.machines
            .iter_mut()
            .try_for_each(|machine| machine.remove(&self.testbed))
    }
}

fn has_condition(object: &Value, kind: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}
