//! Restore of namespaces and objects in a running cluster.
