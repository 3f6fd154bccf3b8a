//! The replication protocol of volumes, as pure state machines.
