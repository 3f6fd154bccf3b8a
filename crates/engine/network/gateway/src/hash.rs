//! The hash map of the tables that each request reads.

/// A map with a fast, randomly seeded hash. Its keys must come from the configuration: a map to which clients add keys
/// needs the standard hash, which resists collision attacks better.
pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
