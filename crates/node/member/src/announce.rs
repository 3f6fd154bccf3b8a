//! Re-exports of the announcement's types, which `engenho-announce` defines.

pub use engenho_announce::{
    ContractReport, KubeletReport, NodeAnnouncement, OwnAddresses, POD_ENCRYPTION_LEVEL, PodKey, StaticPodReferences,
    TrafficReport,
};
