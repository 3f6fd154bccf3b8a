//! Watches of the ConfigMaps that configure cluster DNS and of the Nodes' names, and reports of what is not in force.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_client::{Client, Key, Kind, Selector, Subscription, Watch, WatchEvent, skip_on_panic};
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::{ConfigMap, Event, EventSource, Node, ObjectReference, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch::Sender;

use crate::corefile::{self, COREDNS, COREDNS_CUSTOM, Data, Effect, HostTable, Problem};
use crate::custom::Custom;
use crate::zone::key;
use crate::{Shared, snapshot};

const NAMESPACE: &str = "kube-system";
const KUBE_DNS: &str = "kube-dns";
const MAPS: [&str; 3] = [KUBE_DNS, COREDNS, COREDNS_CUSTOM];
/// With this annotation, the pods of the Service `kube-dns` only relay to this server.
const DNS_PODS: &str = "engenho.io/dns-pods";
/// Maximum number of problems that are reported.
const PROBLEMS_MAX: usize = 10;
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The inputs of the configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// It has a file of its own, which earlier releases read.
    #[serde(skip)]
    pub kube_dns: Data,
    coredns: Data,
    coredns_custom: Data,
    /// The InternalIPs of the Nodes.
    nodes: BTreeMap<String, Vec<IpAddr>>,
}

impl Settings {
    fn map_mut(&mut self, name: &str) -> &mut Data {
        match name {
            COREDNS => &mut self.coredns,
            COREDNS_CUSTOM => &mut self.coredns_custom,
            _ => &mut self.kube_dns,
        }
    }

    fn problems(&self, shared: &Shared) -> Vec<Problem> {
        let invalid = Custom::parse(&self.kube_dns).1.into_iter().map(|error| Problem {
            map: KUBE_DNS,
            text: format!("key {error}"),
            effect: Effect::Malformed,
        });
        invalid.chain(self.corefile(shared).1).collect()
    }

    fn corefile(&self, shared: &Shared) -> (corefile::Corefile, Vec<Problem>) {
        let (domain, own) = {
            let zone = shared.zone.read();
            (zone.domain.clone(), zone.own.clone())
        };
        corefile::load(&domain, &own, &self.coredns, &self.coredns_custom)
    }

    fn has_same_maps(&self, other: &Self) -> bool {
        (&self.kube_dns, &self.coredns, &self.coredns_custom)
            == (&other.kube_dns, &other.coredns, &other.coredns_custom)
    }

    /// Puts the settings in force. A change of the ConfigMaps empties the caches.
    pub(crate) fn apply(&self, shared: &Shared, before: Option<&Self>) {
        let mut nodes = HostTable::default();
        for (name, addresses) in &self.nodes {
            if let Ok(name) = corefile::name(name) {
                addresses.iter().for_each(|ip| nodes.add(*ip, name.clone(), true));
            }
        }
        *shared.nodes.write() = nodes;
        if before.is_none_or(|before| !before.has_same_maps(self)) {
            let custom = Custom::parse(&self.kube_dns).0;
            shared.upstream.configure(self.corefile(shared).0, custom);
        }
        shared.settings_revision.fetch_add(1, Ordering::Release);
    }
}

/// The state of the cluster, as far as it is known.
#[derive(Clone, Default, PartialEq)]
struct Observed {
    settings: Settings,
    uids: BTreeMap<&'static str, Option<String>>,
    /// True if another DNS server, which reads CoreDNS's ConfigMaps itself, has a Service with our address.
    is_replaced: Option<bool>,
}

/// Keeps the configuration up to date. `reporter` writes Events as the named node. Never returns.
pub(crate) async fn follow(
    client: &Client,
    shared: &Shared,
    memory: Option<&Path>,
    reporter: Option<&(Client, String)>,
) {
    let saved = memory.map_or(Some(Settings::default()), snapshot::load_settings);
    let is_known = saved.is_some();
    let observed = Sender::new(Observed {
        settings: saved.unwrap_or_default(),
        ..Observed::default()
    });
    let update = |change: &dyn Fn(&mut Observed)| {
        observed.send_if_modified(|observed| {
            let before = observed.clone();
            change(observed);
            *observed != before
        });
    };
    let map = |name: &'static str| {
        let watch = Watch::new(Selector::name(name)).paged().uncached();
        let reduce = move |map: &ConfigMap| {
            let is_named = map.metadata.name.as_deref() == Some(name);
            is_named.then(|| (map.metadata.uid.clone(), map.data.clone().unwrap_or_default()))
        };
        track(client.namespaced(NAMESPACE).watch(watch), reduce, move |found| {
            let (uid, data) = found.values().next().cloned().unwrap_or_default();
            update(&|observed| {
                observed.uids.insert(name, uid.clone());
                *observed.settings.map_mut(name) = data.clone();
            });
        })
    };
    let nodes = track(client.all().watch(Watch::all().paged()), internal_ips, |nodes| {
        update(&|observed| observed.settings.nodes.clone_from(nodes));
    });
    let own = shared.zone.read().own.clone();
    let replaces = |service: &Service| replaces(service, &own).then_some(());
    let services = track(client.all().watch(Watch::all()), replaces, |found| {
        update(&|observed| observed.is_replaced = Some(!found.is_empty()));
    });
    tokio::join!(
        Box::pin(futures_util::future::join_all(MAPS.map(map))),
        Box::pin(nodes),
        Box::pin(services),
        Box::pin(apply_changes(&observed, is_known, shared, memory, reporter)),
    );
}

fn internal_ips(node: &Node) -> Option<Vec<IpAddr>> {
    let addresses = node.status.as_ref()?.addresses.iter().flatten();
    let internal = addresses.filter(|address| address.type_ == "InternalIP");
    Some(internal.filter_map(|address| address.address.parse().ok()).collect())
}

fn replaces(service: &Service, own: &[IpAddr]) -> bool {
    let mut annotations = service.metadata.annotations.iter();
    let address = |text: &String| text.parse::<IpAddr>().ok();
    !annotations.any(|all| all.contains_key(DNS_PODS))
        && service.spec.as_ref().is_some_and(|spec| {
            let address = spec.cluster_ip.as_ref().and_then(address);
            spec.selector.is_some() && address.is_some_and(|address| own.contains(&address))
        })
}

/// Reduces each object to a value or none, and calls `publish` with all values when they change. Never returns.
async fn track<K: Kind, V: Clone + PartialEq>(
    mut events: Subscription<K>,
    reduce: impl Fn(&K) -> Option<V>,
    publish: impl Fn(&BTreeMap<String, V>),
) {
    let reduce = |object: &K| skip_on_panic(K::KIND, &Key::of_metadata(object.metadata()), || reduce(object)).flatten();
    let mut values = BTreeMap::<String, V>::new();
    loop {
        let (key, value) = match events.next().await {
            WatchEvent::Listed(list) => {
                let skipped = BTreeSet::from_iter(list.skipped().iter().map(key));
                values.retain(|key, _| skipped.contains(key));
                let entry = |object: K| Some((key(object.metadata()), reduce(&object)?));
                values.extend(list.objects().filter_map(entry));
                publish(&values);
                continue;
            }
            WatchEvent::Applied(object) => (key(object.metadata()), reduce(&object)),
            WatchEvent::Deleted(object) => (key(object.metadata()), None),
            WatchEvent::Failed(_) => continue,
        };
        let before = match value.clone() {
            Some(value) => values.insert(key, value),
            None => values.remove(&key),
        };
        if before != value {
            publish(&values);
        }
    }
}

/// `is_known` is false if no settings are in force yet. They then wait until every ConfigMap is listed.
async fn apply_changes(
    observed: &Sender<Observed>,
    mut is_known: bool,
    shared: &Shared,
    memory: Option<&Path>,
    reporter: Option<&(Client, String)>,
) {
    let mut changes = observed.subscribe();
    let (mut in_force, mut reported) = (changes.borrow().settings.clone(), Vec::new());
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let Observed {
            mut settings,
            uids,
            is_replaced,
        } = changes.borrow_and_update().clone();
        if !is_known && uids.len() < MAPS.len() {
            continue;
        }
        let mut problems = settings.problems(shared);
        // As CoreDNS does on a reload, so that a typo takes no name away.
        for problem in problems.iter().filter(|problem| problem.effect == Effect::Malformed) {
            let before = in_force.map_mut(problem.map);
            if !before.is_empty() {
                settings.map_mut(problem.map).clone_from(before);
            }
        }
        if !is_known || settings != in_force {
            settings.apply(shared, is_known.then_some(&in_force));
            is_known = true;
            in_force = settings;
            if let Some(path) = memory {
                snapshot::save_settings(path, in_force.clone()).await;
            }
        }
        problems.retain(|problem| problem.map == KUBE_DNS || is_replaced == Some(false));
        problems.truncate(PROBLEMS_MAX);
        shared.findings.set("DNS settings", problems.iter().map(finding));
        for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
            if let Some((client, node)) = reporter {
                record_event(client, node, problem, uids.get(problem.map).cloned().flatten()).await;
            }
        }
        reported = problems;
    }
}

fn finding(problem: &Problem) -> Finding {
    const CHANGE: &str = "change it, or install CoreDNS";
    let (effect, remedy) = match problem.effect {
        Effect::Ignored => ("runs without this setting", CHANGE),
        Effect::Closed => ("fails the queries that this setting is for", CHANGE),
        Effect::Malformed => (
            "keeps the previous version of this ConfigMap, or else fails the names that it may be for",
            "",
        ),
    };
    Finding::warning("DnsSettingInvalid", format!("{problem}; cluster DNS {effect}"), remedy).about_cluster()
}

async fn record_event(client: &Client, node: &str, problem: &Problem, uid: Option<String>) {
    let now = Some(Time(Timestamp::now()));
    let event = Event {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", problem.map)),
            ..ObjectMeta::default()
        },
        involved_object: ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("ConfigMap".to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            name: Some(problem.map.to_owned()),
            uid,
            ..ObjectReference::default()
        },
        type_: Some("Warning".to_owned()),
        reason: Some("SettingIgnored".to_owned()),
        message: Some(finding(problem).to_string()),
        source: Some(EventSource {
            component: Some("engenho-dns".to_owned()),
            host: Some(node.to_owned()),
        }),
        count: Some(1),
        first_timestamp: now.clone(),
        last_timestamp: now,
        ..Event::default()
    };
    let events = client.namespaced::<Event>(NAMESPACE);
    if let Ok(Err(error)) = tokio::time::timeout(EVENT_TIMEOUT, events.create(&event)).await {
        tracing::debug!(%error, "failed to write an Event");
    }
}
