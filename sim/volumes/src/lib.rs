//! Deterministic simulation of volume replication, reproducible by seed.
