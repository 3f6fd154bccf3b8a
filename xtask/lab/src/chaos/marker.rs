//! `--capture`: pods send a marker to pods on other machines, and no frame on the switch may contain it.
//!
//! The marker travels in UDP, which needs no handshake, so it also shows on a plain-text path that leads nowhere.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::{Capture, images};
use serde_json::json;

use super::workload;
use super::world::{World, until};

const MARKER: &str = "chaos-marker-7d41e9";
/// The time in which members replace their routes, after they have announced encryption.
const SWITCH_TIME: Duration = Duration::from_secs(5);
/// Enough of a frame for the headers of VXLAN and of the packet inside it.
const SHOWN_BYTES: usize = 96;

/// A search of the switch's frames for the marker.
pub(crate) struct Search {
    capture: Capture,
    /// The time and the headers of the first frame with the marker.
    found: Arc<OnceLock<String>>,
}

impl Search {
    fn start() -> anyhow::Result<Self> {
        let marker = regex::bytes::Regex::new(MARKER)?;
        let found = Arc::new(OnceLock::<String>::new());
        let shared = Arc::clone(&found);
        let capture = Capture::start(move |frame| {
            if marker.is_match(frame) {
                let headers = data_encoding::HEXLOWER.encode(&frame[..frame.len().min(SHOWN_BYTES)]);
                shared.get_or_init(|| format!("at {}, in the frame {headers}", jiff::Timestamp::now()));
            }
        })?;
        Ok(Self { capture, found })
    }

    /// Deploys the senders, and starts the search. A cluster of a previous release is first upgraded, and must show the
    /// marker until then.
    pub(crate) async fn begin(world: &mut World) -> anyhow::Result<Self> {
        if world.previous.is_none() {
            let search = Self::start()?;
            deploy(world).await?;
            return Ok(search);
        }
        deploy(world).await?;
        is_visible().await.context("before the upgrade")?;
        super::operator::upgrade_from_previous(world).await?;
        is_encrypted(world).await?;
        tokio::time::sleep(SWITCH_TIME).await;
        Self::start()
    }

    /// Fails if the marker was seen, or if it no longer reaches other machines.
    pub(crate) async fn check(&self, world: &World) -> anyhow::Result<()> {
        let delivered = is_delivered(world).await;
        is_hidden(&self.found).and(delivered)
    }

    /// Ends the search. Then turns encryption off, to show that the search can find the marker.
    pub(crate) async fn end(self, world: &World) -> anyhow::Result<()> {
        drop(self.capture);
        is_hidden(&self.found)?;
        let command = ["config", "set", "pod-encryption", "off"];
        world.any()?.engenho(&command).await?;
        is_visible().await.context("with encryption off")
    }
}

fn is_hidden(found: &OnceLock<String>) -> anyhow::Result<()> {
    match found.get() {
        Some(frame) => bail!("a secret leaked: the pods' marker was on the switch {frame}"),
        None => Ok(()),
    }
}

async fn is_visible() -> anyhow::Result<()> {
    let search = Search::start()?;
    until("the capture finds the marker in unencrypted traffic", async || {
        search.found.get().map(drop).context("not yet")
    })
    .await
}

/// Runs a pod on each machine, which answers the marker and sends it to the Service of all of them.
async fn deploy(world: &World) -> anyhow::Result<()> {
    let program = images::PROGRAM;
    let script = format!("{program} serve & while :; do {program} ask udp://marker:7000/{MARKER}; sleep 0.1; done");
    let mut pods = workload::deployment("marker", 0, json!({"command": ["/bin/sh", "-c", script]}));
    pods["kind"] = "DaemonSet".into();
    pods["spec"].as_object_mut().context("no spec")?.remove("replicas");
    let mut service = workload::service("marker");
    service["spec"]["ports"] = json!([{"port": 7000, "protocol": "UDP"}]);
    workload::create_all(world, "shop", &[service, pods]).await
}

async fn is_encrypted(world: &World) -> anyhow::Result<()> {
    until("all members report pod encryption", async || {
        for machine in &world.machines {
            let encryption = machine.json(&["status"]).await?["podEncryption"].take();
            let count = encryption["on"].as_array().map(Vec::len);
            ensure!(count == Some(world.machines.len()), "{}: {encryption}", machine.name());
        }
        Ok(())
    })
    .await
}

async fn is_delivered(world: &World) -> anyhow::Result<()> {
    const PODS: &str = "/api/v1/namespaces/shop/pods";
    until("each machine's pod gets the marker to another machine", async || {
        let list = world.get(&format!("{PODS}?labelSelector=app%3Dmarker")).await?;
        let pods = list["items"].as_array().context("no items")?;
        ensure!(pods.len() == world.machines.len(), "there are {} pods", pods.len());
        for pod in pods {
            let name = pod["metadata"]["name"].as_str().context("no name")?;
            let path = format!("{PODS}/{name}/log?sinceSeconds=5");
            let log = world.api()?.get(&path).await?.want(200)?.text();
            ensure!(has_remote_reply(&log, name), "{name} has no such reply: {log}");
        }
        Ok(())
    })
    .await
}

/// Returns true if the output of `ask` has a reply from a pod other than `sender`.
fn has_remote_reply(log: &str, sender: &str) -> bool {
    let mut responders = log
        .lines()
        .filter_map(|line| line.split_once(" ok ")?.1.split(' ').next());
    responders.any(|responder| responder != sender)
}

#[cfg(test)]
mod tests {
    use super::has_remote_reply;

    #[test]
    fn only_another_pods_reply_is_a_delivery() {
        let local = "udp://marker:7000/m ok a one 10.42.0.1\nudp://marker:7000/m failed no answer in time\n";
        assert!(!has_remote_reply(local, "a"));
        assert!(has_remote_reply(local, "b"));
    }
}
