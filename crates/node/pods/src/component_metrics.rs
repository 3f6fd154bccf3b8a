//! Metrics ports of the scheduler, the controller manager, the Service proxy and etcd. Each is open only while a Service
//! in `kube-system` leads to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::{Client, Watch, WatchEvent};
use engenho_control::Component;
use engenho_kubelet::{MetricsSource, Server};
use engenho_member::tls;
use foundation::finding::Finding;
use foundation::task;
use k8s_openapi::api::core::v1::Service;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::KubeletDeps;

/// Delay before a port that could not be opened is tried again.
const RETRY: Duration = Duration::from_secs(5);
const SOURCE: &str = "component metrics";

/// The source of the components' metrics.
pub trait ComponentMetrics: Send + Sync {
    /// Returns whether this member runs the component, or would run it as the leader.
    fn runs(&self, component: Component) -> bool;

    /// Returns a component's metrics in the Prometheus text format, or the reason that it does not work.
    fn render(&self, component: Component) -> Result<String, String>;
}

/// Opens and closes the ports until `stop`.
pub(super) fn start(deps: &KubeletDeps, reader: &Client, server: &Server, stop: &CancellationToken) {
    let (own, reader, server) = (deps.clone(), reader.clone(), server.clone());
    let follow = move || follow(own.clone(), reader.clone(), server.clone());
    deps.member
        .run(task::restarting_until("component metrics", stop.clone(), follow));
}

async fn follow(deps: KubeletDeps, reader: Client, server: Server) {
    // The proxy has the same watch, so this one costs no request.
    let mut services = reader.all::<Service>().watch(Watch::all());
    let mut targets = BTreeSet::new();
    let mut open: BTreeMap<(Component, IpAddr), DropGuard> = BTreeMap::new();
    let mut retries = tokio::time::interval(RETRY);
    let mut has_failed = false;
    loop {
        tokio::select! {
            event = services.next() => {
                if !update(&mut targets, event) {
                    continue;
                }
            }
            _ = retries.tick(), if has_failed => {}
        }
        let source = deps.slot.component_metrics();
        let mut wanted = BTreeSet::from_iter(targets.iter().map(|(_, component)| *component));
        wanted.retain(|component| source.as_ref().is_some_and(|source| source.runs(*component)));
        open.retain(|(component, _), _| wanted.contains(component));
        // The proxy has its port on the loopback address already, and no pod could reach that address.
        let mut addresses = deps.announcer.extra().ips;
        addresses.retain(|address| !address.is_loopback());
        let mut failures = Vec::new();
        for component in wanted {
            for &address in &addresses {
                if open.contains_key(&(component, address)) {
                    continue;
                }
                match listen(&deps, &server, component, address).await {
                    Ok(guard) => drop(open.insert((component, address), guard)),
                    Err(error) => {
                        let remedy = format!("free the TCP port {} of {address}", component.port());
                        failures.push(Finding::warning("MetricsPortFailed", format!("{error:#}"), remedy));
                    }
                }
            }
        }
        has_failed = !failures.is_empty();
        deps.findings.set(SOURCE, failures);
    }
}

/// Updates the pairs of a Service's UID and a component that it leads to. Returns whether they changed.
fn update(targets: &mut BTreeSet<(Option<String>, Component)>, event: WatchEvent<Service>) -> bool {
    let of = |service: &Service| {
        Vec::from_iter(Component::targets_of(service).map(|component| (service.metadata.uid.clone(), component)))
    };
    let before = targets.clone();
    match event {
        WatchEvent::Listed(list) => *targets = list.objects().flat_map(|service| of(&service)).collect(),
        WatchEvent::Applied(service) => {
            targets.retain(|(uid, _)| *uid != service.metadata.uid);
            targets.extend(of(&service));
        }
        WatchEvent::Deleted(service) => targets.retain(|(uid, _)| *uid != service.metadata.uid),
        WatchEvent::Failed(_) => {}
    }
    *targets != before
}

/// Serves a component's port until the guard is dropped. As upstream, those of the proxy and etcd have no TLS or
/// authentication.
async fn listen(deps: &KubeletDeps, server: &Server, component: Component, address: IpAddr) -> Result<DropGuard> {
    let (name, port) = (component.name(), component.port());
    let tls = match component {
        Component::Proxy | Component::Etcd => None,
        _ => Some(tls::config(
            deps.revocations.clone(),
            Arc::clone(&deps.certificates),
            b"http/1.1",
        )?),
    };
    let listener = TcpListener::bind((address, port))
        .await
        .with_context(|| format!("the metrics of {name} are not served"))?;
    let slot = Arc::clone(&deps.slot);
    let metrics: MetricsSource = Arc::new(move || match slot.component_metrics() {
        Some(source) => source.render(component),
        None => Err("the member is stopping".to_owned()),
    });
    let (server, stop) = (server.clone(), CancellationToken::new());
    let guard = stop.clone().drop_guard();
    let serving = async move { server.listen_for_component(listener, tls, metrics, stop).await };
    drop(task::critical("component metrics listener", serving).spawn());
    Ok(guard)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn port_is_wanted_until_its_last_service_is_gone() {
        let service = |uid: &str, port: u16| -> Arc<Service> {
            let metadata = json!({"namespace": "kube-system", "uid": uid});
            Arc::new(from_value(json!({"metadata": metadata, "spec": {"ports": [{"port": port}]}})).unwrap())
        };
        let mut targets = BTreeSet::new();
        assert!(!update(&mut targets, WatchEvent::Applied(service("a", 80))));
        assert!(update(&mut targets, WatchEvent::Applied(service("a", 10_259))));
        assert!(update(&mut targets, WatchEvent::Applied(service("b", 10_259))));
        assert!(update(&mut targets, WatchEvent::Deleted(service("a", 10_259))));
        assert_eq!(targets, BTreeSet::from([(Some("b".to_owned()), Component::Scheduler)]));
        assert!(update(&mut targets, WatchEvent::Applied(service("b", 80))));
        assert!(targets.is_empty());
    }
}
