//! The warnings that `engenho status` shows.

use std::collections::{BTreeMap, BTreeSet};

use engenho_announce::NodeAnnouncement;
use parking_lot::Mutex;
use revoada::Member;

/// Current warnings, keyed by the task that reports them.
#[derive(Default)]
pub struct Warnings(Mutex<BTreeMap<&'static str, Vec<String>>>);

impl Warnings {
    /// Replaces the warnings of one source, and logs the new ones.
    pub fn set(&self, source: &'static str, warnings: Vec<String>) {
        let before = self.0.lock().insert(source, warnings.clone()).unwrap_or_default();
        for warning in warnings.iter().filter(|warning| !before.contains(warning)) {
            tracing::warn!(source, "{}", crate::escape::clean(warning));
        }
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
        let mut all: Vec<String> = self.0.lock().values().flatten().cloned().collect();
        all.extend(differences(&settings.collect()));
        all
    }
}

/// Returns a warning for each setting whose digest differs between members.
fn differences(members: &BTreeMap<&str, BTreeMap<String, String>>) -> Vec<String> {
    let keys: BTreeSet<&String> = members.values().flat_map(BTreeMap::keys).collect();
    let describe = |key: &String| {
        let mut groups: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
        for (name, settings) in members {
            groups.entry(settings.get(key)).or_default().push(name);
        }
        let groups: Vec<String> = groups.values().map(|names| names.join(", ")).collect();
        let listed = groups.join(" versus ");
        (groups.len() > 1).then(|| format!("--{key} differs between members ({listed}): give all members the same"))
    };
    keys.into_iter().filter_map(describe).collect()
}
