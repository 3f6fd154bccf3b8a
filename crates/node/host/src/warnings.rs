//! The warnings that `engenho status` shows.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use revoada::{Alarm, Member};

use crate::announce::NodeAnnouncement;

/// Current warnings, keyed by the task that reports them.
#[derive(Default)]
pub struct Warnings {
    by_source: Mutex<BTreeMap<&'static str, Vec<String>>>,
    alarms: Mutex<BTreeMap<&'static str, Vec<Alarm>>>,
    control_keys: BTreeSet<String>,
}

impl Warnings {
    /// Returns an empty set that compares the settings in `control_keys` only between control members.
    pub fn with_control_keys(control_keys: BTreeSet<String>) -> Self {
        Self {
            control_keys,
            ..Self::default()
        }
    }

    /// Replaces the warnings of one source, and logs the new ones.
    pub fn set(&self, source: &'static str, warnings: Vec<String>) {
        let before = self
            .by_source
            .lock()
            .insert(source, warnings.clone())
            .unwrap_or_default();
        for warning in warnings.iter().filter(|warning| !before.contains(warning)) {
            tracing::warn!(source, "{}", foundation::escape::clean(warning));
        }
    }

    /// Replaces the alarms of one source, and logs the new ones.
    pub fn set_alarms(&self, source: &'static str, alarms: Vec<Alarm>) {
        let before = self.alarms.lock().insert(source, alarms.clone()).unwrap_or_default();
        for alarm in alarms.iter().filter(|alarm| !before.contains(alarm)) {
            tracing::warn!(
                source,
                alarm = alarm.kind,
                "{}",
                foundation::escape::clean(&alarm.message)
            );
        }
    }

    /// Returns the alarms of all sources.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.alarms.lock().values().flatten().cloned().collect()
    }

    /// Returns this member's warnings, and one for each setting that differs between live members.
    pub fn all(&self, member: &Member) -> Vec<String> {
        let peer_states = member.watch_peer_states().borrow().clone();
        let serving = peer_states
            .values()
            .filter(|peer_state| peer_state.liveness.is_alive() && !peer_state.announcement.api.is_empty());
        let settings = serving.filter_map(|peer_state| {
            Some((
                peer_state.announcement.name.as_str(),
                NodeAnnouncement::of(&peer_state.announcement).settings?,
            ))
        });
        let mut all: Vec<String> = self.by_source.lock().values().flatten().cloned().collect();
        let view = member.membership_view();
        let nodes = view.chain().nodes().iter().filter_map(|id| peer_states.get(id));
        let nodes = BTreeSet::from_iter(nodes.map(|peer_state| peer_state.announcement.name.as_str()));
        let is_unused = |name: &str, key: &str| self.control_keys.contains(key) && nodes.contains(name);
        all.extend(differences(&settings.collect(), is_unused));
        all
    }
}

/// Returns a warning for each setting whose digest differs between the members that use it.
fn differences(
    members: &BTreeMap<&str, BTreeMap<String, String>>,
    is_unused: impl Fn(&str, &str) -> bool,
) -> Vec<String> {
    let keys: BTreeSet<&String> = members.values().flat_map(BTreeMap::keys).collect();
    let describe = |key: &String| {
        let mut groups: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
        for (name, settings) in members.iter().filter(|(name, _)| !is_unused(name, key)) {
            groups.entry(settings.get(key)).or_default().push(name);
        }
        let groups: Vec<String> = groups.values().map(|names| names.join(", ")).collect();
        let listed = groups.join(" versus ");
        (groups.len() > 1)
            .then(|| format!("--{key} differs between members ({listed}): choose one value with `engenho config set`"))
    };
    keys.into_iter().filter_map(describe).collect()
}
