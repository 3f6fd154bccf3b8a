//! Choice between adoption and copy, and of each volume's node. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use engenho_apimachinery::json::{items, text, texts};
use engenho_mounts::local_path::DEFAULT_ROOT;
use serde_json::Value;

use crate::flags::PlacementFlags;
use crate::machines::{HOSTNAME, Machine};
use crate::plan::PROVISIONED_BY;
use crate::record::{Method, Origin, Record, State, claim, is_called, name};

/// Directories of the operating system, whose content belongs to the machine.
const SYSTEM: [&str; 5] = ["/dev", "/proc", "/sys", "/run", "/var/run"];
const SYSTEM_EXACTLY: [&str; 6] = ["/", "/etc", "/var", "/var/lib", "/var/log", "/lib/modules"];

/// The kind of a path that exists on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    DirectoryWithData,
    NoDirectory,
}

/// The inputs of placement.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub flags: PlacementFlags,
    pub sources: Vec<Machine>,
    pub targets: Vec<Machine>,
    /// The name of this machine among `targets`.
    pub here: Option<String>,
    pub is_source_api_here: bool,
    /// The nodes of each claim's pods.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub found: BTreeMap<PathBuf, Found>,
    /// The records of an earlier pass, by the PV's UID.
    pub earlier: BTreeMap<String, Record>,
}

pub(crate) enum Placement<'a> {
    /// A directory on one node.
    Directory {
        record: Box<Record>,
        node: &'a Machine,
        /// True if only its path suggests this machine.
        is_guess: bool,
        /// True if an earlier pass found it on another node of the source.
        has_roamed: bool,
    },
    /// A device, file or system directory, on these nodes. Nothing is copied.
    Special(Vec<&'a Machine>),
    /// A directory that is not tied to one of the source's nodes, of which these are members.
    Shared(Vec<&'a Machine>),
    /// No member is known that could take a copy.
    Nowhere,
}

/// Returns the field of a PV's spec that has its path.
pub(crate) fn source_field(volume: &Value) -> Option<&'static str> {
    ["local", "hostPath"]
        .into_iter()
        .find(|field| volume["spec"][field].is_object())
}

pub(crate) fn path_of(volume: &Value) -> Option<&Path> {
    Some(Path::new(text(&volume["spec"][source_field(volume)?]["path"])))
}

pub(crate) fn terms(volume: &Value) -> &[Value] {
    items(&volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"])
}

impl Facts {
    /// Returns the source's nodes that may hold a volume's data.
    pub(crate) fn holders(&self, volume: &Value) -> Vec<Machine> {
        let terms = terms(volume);
        let mut nodes = self.sources.clone();
        nodes.retain(|node| terms.is_empty() || terms.iter().any(|term| node.matches(term)));
        // Rancher's provisioner gives no affinity to a volume in its `sharedFileSystemPath`.
        let is_on_share =
            terms.is_empty() && volume["metadata"]["annotations"][PROVISIONED_BY] == "rancher.io/local-path";
        let is_everywhere = is_on_share && nodes.iter().all(|node| self.twin(node).is_some());
        if !is_everywhere
            && let Some(users) = claim(volume).and_then(|claim| self.users.get(&claim))
            && nodes.iter().any(|node| users.contains(&node.name))
        {
            nodes.retain(|node| users.contains(&node.name));
        }
        if nodes.is_empty() {
            // The Node is gone, but the affinity may still name it.
            let all = terms
                .iter()
                .flat_map(|term| [&term["matchExpressions"], &term["matchFields"]])
                .flat_map(items);
            let naming =
                all.filter(|one| one["operator"] == "In" && matches!(text(&one["key"]), HOSTNAME | "metadata.name"));
            nodes.extend(naming.flat_map(|one| texts(&one["values"])).map(Machine::named));
        }
        nodes
    }

    /// Returns whether every machine that may hold a volume's data has a member.
    pub(crate) fn has_all_twins(&self, volume: &Value) -> bool {
        self.holders(volume).iter().all(|holder| self.twin(holder).is_some())
    }

    pub(crate) fn target(&self, name: &str) -> Option<&Machine> {
        self.targets.iter().find(|node| node.name == name)
    }

    /// Returns the member on the machine of one of the source's nodes.
    fn twin(&self, source: &Machine) -> Option<&Machine> {
        if let Some((_, node)) = self.flags.same_machine.iter().rfind(|(old, _)| *old == source.name) {
            return self.target(node);
        }
        let alike = self.targets.iter().filter(|node| source.likeness(node).is_some());
        alike.max_by_key(|node| (source.likeness(node), self.here.as_ref() == Some(&node.name)))
    }

    /// Returns the placement that the flags give to a name.
    fn requested(&self, is_meant: &dyn Fn(&str) -> bool) -> Option<(Method, &Machine)> {
        let lists = [
            (Method::Copy, &self.flags.volume_node),
            (Method::Adopt, &self.flags.same_machine),
        ];
        lists.into_iter().find_map(|(method, pairs)| {
            let (_, node) = pairs.iter().rfind(|(old, _)| is_meant(old))?;
            Some((method, self.target(node)?))
        })
    }

    /// Returns this machine if a node without IDs seems to be it. The path alone is not enough, unless it is unique.
    fn guess(&self, volume: &Value, holder: &Machine, path: &Path) -> Option<&Machine> {
        let is_unique = name(volume).starts_with("pvc-") && path.to_string_lossy().contains(name(volume));
        let is_likely = !holder.has_ids()
            && self.found.get(path) == Some(&Found::DirectoryWithData)
            && (is_unique || (self.is_source_api_here && self.sources.len() <= 1));
        self.target(self.here.as_ref().filter(|_| is_likely)?)
    }

    pub(crate) fn place(&self, volume: &Value, path: &Path) -> Placement<'_> {
        let holders = self.holders(volume);
        let own_request = self.requested(&|old| is_called(volume, old));
        let twins: Vec<&Machine> = match own_request {
            Some((Method::Adopt, node)) => vec![node],
            _ => holders.iter().filter_map(|holder| self.twin(holder)).collect(),
        };
        let is_here = twins.iter().any(|node| self.here.as_ref() == Some(&node.name));
        if is_special(volume, path) || (is_here && self.found.get(path) == Some(&Found::NoDirectory)) {
            return Placement::Special(twins);
        }
        let earlier = self.earlier.get(text(&volume["metadata"]["uid"]));
        let earlier = earlier.and_then(|record| Some((record, self.target(&record.node)?)));
        let holder = match holders.as_slice() {
            [holder] => holder.clone(),
            [_, ..] if own_request.is_none() && earlier.is_none() => return Placement::Shared(twins),
            _ => Machine::default(),
        };
        let twin = twins.first().copied().filter(|_| holders.len() == 1);
        let requested = own_request.or_else(|| self.requested(&|old| old == holder.name));
        let has_roamed = earlier.is_some_and(|(record, _)| {
            !holder.name.is_empty() && !record.origin.node.is_empty() && record.origin.node != holder.name
        });
        let kept = earlier.filter(|(record, _)| !has_roamed || record.chosen_method() == Method::Copy);
        let known = requested
            .or(kept.map(|(record, node)| (record.chosen_method(), node)))
            .or(twin.map(|node| (Method::Adopt, node)));
        let guessed = self.guess(volume, &holder, path).filter(|_| known.is_none());
        // Pods that select a node by name must find their volumes there.
        let receiver = self.target(&holder.name).or_else(|| self.target(self.here.as_ref()?));
        let receiver = receiver.or(self.targets.first().filter(|_| self.targets.len() == 1));
        let chosen = known.or(guessed.map(|node| (Method::Adopt, node)));
        let Some((method, node)) = chosen.or(receiver.map(|node| (Method::Copy, node))) else {
            return Placement::Nowhere;
        };
        let is_local = method == Method::Adopt || twin.is_some_and(|twin| twin.name == node.name);
        let earlier = earlier.map(|(record, _)| record);
        let root = self
            .flags
            .volume_root
            .as_deref()
            .or_else(|| earlier?.destination.parent());
        let destination = root.unwrap_or(Path::new(DEFAULT_ROOT)).join(name(volume));
        let resumed = earlier.filter(|record| record.node == node.name && record.destination == destination);
        let route = resumed.filter(|_| !has_roamed).and_then(|record| record.route.clone());
        let record = Record {
            origin: match earlier {
                // The pods that showed the volume's node have stopped.
                Some(record) if holder.name.is_empty() => record.origin.clone(),
                _ => Origin {
                    address: holder.addresses.first().unwrap_or(&holder.name).clone(),
                    node: holder.name,
                    machine_id: holder.machine_id,
                    path: path.to_owned(),
                },
            },
            node: node.name.clone(),
            method: if self.flags.copy_volumes { Method::Copy } else { method },
            destination,
            fingerprint: resumed.and_then(|record| record.fingerprint.clone()),
            is_moving: false,
            route: route.or(is_local.then(|| format!("{}={}", name(volume), path.display()))),
            newest_change: resumed.and_then(|record| record.newest_change.clone()),
            state: State::Pending,
            // The target skips a PV that is sent as in the previous pass, which would leave it ready.
            checked_at: earlier.and_then(|record| record.checked_at.clone()),
        };
        Placement::Directory {
            record: Box::new(record),
            node,
            is_guess: guessed.is_some(),
            has_roamed,
        }
    }
}

fn is_special(volume: &Value, path: &Path) -> bool {
    volume["spec"]["volumeMode"] == "Block"
        || !matches!(
            text(&volume["spec"]["hostPath"]["type"]),
            "" | "Directory" | "DirectoryOrCreate"
        )
        || (SYSTEM.iter().any(|system| path.starts_with(system)) && !path.starts_with("/run/media"))
        || SYSTEM_EXACTLY.iter().any(|system| path == Path::new(system))
}
