//! The comparison of a kill with what the survival model said before it.

mod plan;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::{eventually_every, volumes};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use self::plan::{Loss, Objects, Promise, Promises, is_operators, is_workload, items};
use super::world::{World, until};
use crate::machine::Machine;

/// A pod that pod failover leaves alone is replaced after its toleration of 300 s.
const DEADLINE: Duration = Duration::from_secs(420);
const POLL: Duration = Duration::from_millis(400);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const HTTP: u16 = 80;

/// The kills of a run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Kills {
    all: u32,
    /// Those with a complete prediction and a kept quorum.
    compared: u32,
    /// Number of promises that were kept.
    promises: usize,
}

impl std::fmt::Display for Kills {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            all,
            compared,
            promises,
        } = self;
        write!(f, "{compared} of {all} kills compared, {promises} promises kept")
    }
}

/// What the model says about the loss of one machine.
pub(crate) struct Prediction {
    /// `None` if a member of the previous release was asked.
    loss: Option<Loss>,
    is_complete: bool,
    promises: Promises,
    index: usize,
}

async fn objects(world: &World, asked: &Machine) -> anyhow::Result<Objects> {
    let api = asked.member.api()?;
    let pods = api.get("/api/v1/pods").await?.want(200)?.json()?;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
    let leases = api.get(leases).await?.want(200)?.json()?;
    let volumes = match api.get(volumes::PATH).await? {
        reply if reply.status == 404 && world.previous.is_some() => Value::Null,
        reply => reply.want(200)?.json()?,
    };
    Ok(Objects::new(&pods, &leases, &volumes))
}

impl Prediction {
    /// Asks another member about the loss of a machine.
    pub(crate) async fn of(world: &World, index: usize) -> anyhow::Result<Self> {
        let asked = world.other_than(index)?;
        let name = world.machines[index].name();
        until(&format!("the loss of {name} is predicted"), async || {
            let before = objects(world, asked).await?;
            let report = asked.json(&["status"]).await?["survives"].take();
            ensure!(before == objects(world, asked).await?, "the cluster is changing");
            let mut losses = report["machines"].as_array().into_iter().flatten();
            let loss = losses.find(|loss| loss["name"] == name).map(Loss::deserialize);
            let loss = loss.transpose()?;
            ensure!(
                loss.is_some() || report.is_null() && world.previous.is_some(),
                "{report}"
            );
            let kept = loss.as_ref().filter(|loss| loss.quorum == "kept");
            let is_complete = kept.is_some_and(|loss| loss.omitted == 0) && report["unchecked"] == json!([]);
            let promises = kept.map(|loss| before.promises(loss, is_complete));
            Ok(Self {
                promises: promises.unwrap_or_default(),
                loss,
                is_complete,
                index,
            })
        })
        .await
    }

    /// Fails unless the quorum is kept, and the model has checked everything.
    pub(crate) fn complete(self) -> anyhow::Result<Self> {
        ensure!(self.is_complete, "{:?}", self.loss);
        Ok(self)
    }

    /// Returns whether another member can take the machine's vote.
    pub(crate) fn has_successor(&self) -> bool {
        self.loss.as_ref().is_some_and(|loss| !loss.successors.is_empty())
    }

    /// Like [`Self::verify`], and counts the kill.
    pub(crate) async fn compare(&self, world: &World, has_lost_pods: bool) -> anyhow::Result<()> {
        self.verify(world, has_lost_pods).await?;
        let mut kills = world.kills.get();
        kills.all += 1;
        kills.compared += u32::from(self.is_complete);
        kills.promises += self.promises.len();
        world.kills.set(kills);
        let returning = self.promises.iter().filter(|(_, it)| **it == Promise::Returns);
        let returning = Vec::from_iter(returning.map(|(subject, _)| subject));
        let continuing = self.promises.len() - returning.len();
        match self.is_complete {
            true => println!("  as predicted: {continuing} continue, and {returning:?} return"),
            false => println!("  no complete prediction: {:?}", self.loss),
        }
        Ok(())
    }

    /// Waits until each promise has come true, while the machine is down. If only its member is, its pods still run.
    pub(crate) async fn verify(&self, world: &World, has_lost_pods: bool) -> anyhow::Result<()> {
        let Some(loss) = self.loss.as_ref().filter(|loss| loss.quorum == "kept") else {
            return Ok(());
        };
        let survivor = world.other_than(self.index)?;
        let recorded = world.writer.record().databases;
        let kept = eventually_every("the model's promises hold", DEADLINE, POLL, async || {
            let now = objects(world, survivor).await?;
            if let Some(subject) = now.interrupted(&self.promises, &loss.name) {
                return Ok(Some(subject));
            }
            for subject in self.promises.keys() {
                now.keeps(subject, &loss.name, has_lost_pods).context(subject.clone())?;
            }
            let api = survivor.member.api()?;
            let patch = json!({"metadata": {"labels": {"probe": world.unique("probe")}}});
            api.merge_patch("/api/v1/namespaces/default", &patch).await?.want(200)?;
            for (before, database) in recorded.iter().zip(world.writer.record().databases) {
                // One record may have been acknowledged before the kill.
                let has_grown = database.records.len() > before.records.len() + 1;
                let is_promised = database.is_served && self.promises_workload(&format!("/{}", database.name));
                ensure!(has_grown || !is_promised, "{} takes no writes", database.name);
            }
            let services = api.get("/api/v1/services").await?.want(200)?.json()?;
            for subject in self.promises.keys() {
                let served = self.is_served(subject, &now, &services, survivor);
                let served = timeout(REQUEST_TIMEOUT, served).await.context("no answer in time");
                served.flatten().context(subject.clone())?;
            }
            Ok(None)
        });
        match kept.await.with_context(|| format!("a wrong promise in {loss:?}"))? {
            Some(subject) => bail!("a wrong promise in {loss:?}: {subject} was interrupted"),
            None => Ok(()),
        }
    }

    /// Returns whether one of the operator's workloads has a promise, and a subject with this ending.
    fn promises_workload(&self, ending: &str) -> bool {
        let mut subjects = self.promises.keys();
        subjects.any(|subject| is_workload(subject) && is_operators(subject) && subject.ends_with(ending))
    }

    /// Requests a virtual IP from outside the cluster, or an operator's workload from a machine, through its Service.
    async fn is_served(&self, subject: &str, now: &Objects, services: &Value, from: &Machine) -> anyhow::Result<()> {
        let (_, name) = subject.split_once('/').context("the subject has no name")?;
        if let Some(owner) = now.owner_of(subject) {
            let address: IpAddr = name.parse()?;
            return match owner.strip_prefix("Service") {
                Some(service) if self.promises_workload(service) => request(TcpSocket::new_v4()?, address).await,
                Some(_) => Ok(()),
                None if owner == "API" => connect(address, from.member.addresses.api.port()).await,
                None => connect(address, HTTP).await,
            };
        }
        let is_own = |service: &&Value| {
            let key = ["namespace", "name"].map(|field| service["metadata"][field].as_str().unwrap_or_default());
            key.join("/") == name && service["spec"]["ports"][0]["port"] == HTTP
        };
        let service = items(services).find(is_own);
        match service.and_then(|service| service["spec"]["clusterIP"].as_str()?.parse().ok()) {
            Some(address) if is_workload(subject) && is_operators(subject) => {
                let socket = from.host.netns.run(|| Ok(TcpSocket::new_v4()?))?;
                request(socket, address).await
            }
            _ => Ok(()),
        }
    }
}

async fn connect(address: IpAddr, port: u16) -> anyhow::Result<()> {
    TcpStream::connect((address, port)).await?;
    Ok(())
}

/// Sends a request to the test server, from the network namespace of `socket`.
async fn request(socket: TcpSocket, address: IpAddr) -> anyhow::Result<()> {
    let mut stream = socket.connect(SocketAddr::new(address, HTTP)).await?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "it responds with {response:?}");
    Ok(())
}
