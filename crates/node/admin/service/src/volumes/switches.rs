//! The moves and other replacements of volumes that have not ended, for `engenho status`.

use engenho_apimachinery::storage_key;
use engenho_store::{KeyRange, RangeRequest, Store};
use engenho_volume_api::{GROUP, VolumeSwitch};
use foundation::finding::Finding;

use crate::AdminService;

/// Maximum number of switches that are named.
const NAMED_MAX: usize = 20;

impl AdminService {
    /// Reads the local replica, which needs no quorum.
    pub(crate) fn switch_findings(&self) -> Vec<Finding> {
        let Some(store) = self.stores.current() else {
            return Vec::new();
        };
        let prefix = storage_key::resource(GROUP, "volumeswitches");
        self.caches
            .switches
            .of_prefix(&store, &prefix, || findings(&store, &prefix))
    }
}

fn findings(store: &Store, prefix: &str) -> Vec<Finding> {
    let read = store.range(&RangeRequest::new(KeyRange::prefix(prefix.to_owned())));
    let stored = read.iter().flat_map(|read| &read.kvs);
    let switches = stored.filter_map(|kv| serde_json::from_slice::<VolumeSwitch>(&kv.value).ok());
    let running = switches.filter(|switch| !switch.has_ended()).take(NAMED_MAX);
    let describe = |switch: VolumeSwitch| {
        let remedy = "correct the cause of the refusal, such as a quota or a webhook; the leader keeps trying";
        let finding = match switch.status.is_refused {
            true => Finding::warning("VolumeSwitchStuck", switch.summary(), remedy),
            false => Finding::notice("VolumeSwitching", switch.summary(), ""),
        };
        finding.about("volumeswitch", switch.name())
    };
    running.map(describe).collect()
}
