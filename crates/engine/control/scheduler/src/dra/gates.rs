//! The feature gates that device allocation reads, looked up once for each scheduling attempt.

use engenho_features::{Feature, Features, KubernetesVersion};

use super::binding_conditions;

#[derive(Clone, Copy)]
pub(crate) struct Gates {
    pub prioritized_list: bool,
    pub partitionable: bool,
    pub consumable_capacity: bool,
    pub taints: bool,
    pub binding_conditions: bool,
    /// Set if only complete pools are used, and an invalid pool rules out a node without failing the attempt.
    pub whole_pools: bool,
}

impl Gates {
    pub(crate) fn new(features: Features) -> Self {
        let partitionable = features.enabled(Feature::DRAPartitionableDevices);
        Self {
            prioritized_list: features.enabled(Feature::DRAPrioritizedList),
            partitionable,
            consumable_capacity: features.enabled(Feature::DRAConsumableCapacity),
            taints: features.enabled(Feature::DRADeviceTaints),
            binding_conditions: binding_conditions::are_enabled(features),
            whole_pools: partitionable || features.version() >= KubernetesVersion::V1_36,
        }
    }
}
