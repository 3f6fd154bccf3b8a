//! Messages, clients and servers of etcd's API, version 3, generated from `proto/etcd/v3`.

mod codec;

/// All of it as a `FileDescriptorSet`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Versions of keys, and their changes.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Keys, watches, leases, members, maintenance.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// Locks.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// Elections.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}
