//! etcd's gRPC errors (`rpctypes`). Clients match on both code and message, so both must be exactly etcd's.

use engenho_store::{StoreError, WatchError, WriteError};
use revoada_core::consensus::{ProposeError, ReadError};
use tonic::{Code, Status};

/// An etcd error: its gRPC code, and its message without the `etcdserver: ` prefix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EtcdError(Code, &'static str);

pub(crate) const EMPTY_KEY: EtcdError = EtcdError(Code::InvalidArgument, "key is not provided");
pub(crate) const KEY_NOT_FOUND: EtcdError = EtcdError(Code::InvalidArgument, "key not found");
pub(crate) const VALUE_PROVIDED: EtcdError = EtcdError(Code::InvalidArgument, "value is provided");
pub(crate) const LEASE_PROVIDED: EtcdError = EtcdError(Code::InvalidArgument, "lease is provided");
pub(crate) const TOO_MANY_OPS: EtcdError = EtcdError(Code::InvalidArgument, "too many operations in txn request");
pub(crate) const DUPLICATE_KEY: EtcdError = EtcdError(Code::InvalidArgument, "duplicate key given in txn request");
pub(crate) const INVALID_SORT: EtcdError = EtcdError(Code::InvalidArgument, "invalid sort option");
pub(crate) const TOO_LARGE: EtcdError = EtcdError(Code::InvalidArgument, "request is too large");
pub(crate) const COMPACTED: EtcdError = EtcdError(Code::OutOfRange, "mvcc: required revision has been compacted");
pub(crate) const FUTURE_REVISION: EtcdError =
    EtcdError(Code::OutOfRange, "mvcc: required revision is a future revision");
pub(crate) const NO_SPACE: EtcdError = EtcdError(Code::ResourceExhausted, "mvcc: database space exceeded");
pub(crate) const TOO_MANY_REQUESTS: EtcdError = EtcdError(Code::ResourceExhausted, "too many requests");
pub(crate) const LEASE_NOT_FOUND: EtcdError = EtcdError(Code::NotFound, "requested lease not found");
pub(crate) const LEASE_EXISTS: EtcdError = EtcdError(Code::FailedPrecondition, "lease already exists");
pub(crate) const LEASE_TTL: EtcdError = EtcdError(Code::OutOfRange, "too large lease TTL");
pub(crate) const NOT_LEADER: EtcdError = EtcdError(Code::FailedPrecondition, "not leader");
pub(crate) const BAD_TRANSFEREE: EtcdError = EtcdError(Code::FailedPrecondition, "bad leader transferee");
pub(crate) const AUTH_NOT_ENABLED: EtcdError = EtcdError(Code::FailedPrecondition, "authentication is not enabled");
pub(crate) const NO_ROOT_USER: EtcdError = EtcdError(Code::FailedPrecondition, "root user does not exist");
pub(crate) const USER_NOT_FOUND: EtcdError = EtcdError(Code::FailedPrecondition, "user name not found");
pub(crate) const ROLE_NOT_FOUND: EtcdError = EtcdError(Code::FailedPrecondition, "role name not found");
pub(crate) const NO_LEADER: EtcdError = EtcdError(Code::Unavailable, "no leader");
pub(crate) const TIMEOUT: EtcdError = EtcdError(Code::Unavailable, "request timed out");
pub(crate) const STOPPED: EtcdError = EtcdError(Code::Unavailable, "server stopped");

impl From<EtcdError> for Status {
    fn from(EtcdError(code, text): EtcdError) -> Self {
        Self::new(code, format!("etcdserver: {text}"))
    }
}

pub(crate) fn read_only(key: &[u8]) -> Status {
    Status::permission_denied(format!(
        "engenho: \"{}\" is in the key range of this cluster's Kubernetes objects, which are read-only here: use keys outside of /registry/ \
         (for kube-apiserver: --etcd-prefix), or turn on --etcd-registry-writes with `engenho config set`",
        key[..key.len().min(200)].escape_ascii()
    ))
}

pub(crate) fn of_store(error: StoreError) -> Status {
    Status::from(match error {
        StoreError::Compacted { .. } => COMPACTED,
        StoreError::FutureRevision { .. } => FUTURE_REVISION,
        StoreError::TooManyOps { .. } => TOO_MANY_OPS,
        StoreError::KeyEmpty => EMPTY_KEY,
        StoreError::KeyNotFound { .. } => KEY_NOT_FOUND,
        StoreError::TooLarge { .. } => TOO_LARGE,
        StoreError::DuplicateKey { .. } => DUPLICATE_KEY,
        StoreError::LeaseNotFound { .. } => LEASE_NOT_FOUND,
        StoreError::LeaseExists { .. } => LEASE_EXISTS,
        StoreError::LeaseTtl { .. } => LEASE_TTL,
        StoreError::AnswerTooLarge { .. } => return Status::resource_exhausted(format!("engenho: {error}")),
        other => return Status::internal(format!("engenho: {other}")),
    })
}

pub(crate) fn of_write(error: WriteError) -> Status {
    match error {
        WriteError::Store(error) => of_store(error),
        WriteError::Propose(ProposeError::NoQuorum { .. }) => NO_LEADER.into(),
        WriteError::Propose(ProposeError::Unknown { .. }) => TIMEOUT.into(),
        WriteError::Propose(ProposeError::TooLarge { .. }) => TOO_LARGE.into(),
        WriteError::Propose(other) => Status::unavailable(format!("engenho: {other}")),
        other => Status::internal(format!("engenho: {other}")),
    }
}

pub(crate) fn of_read(error: ReadError) -> Status {
    match error {
        ReadError::NoQuorum { .. } => NO_LEADER.into(),
        ReadError::Timeout { .. } => TIMEOUT.into(),
    }
}

pub(crate) fn of_watch(error: WatchError) -> Status {
    match error {
        WatchError::Compacted { .. } => COMPACTED.into(),
        WatchError::Closed => STOPPED.into(),
    }
}

/// Returns the error for a store response that does not match its request.
pub(crate) fn mismatch() -> Status {
    of_write(WriteError::Mismatch)
}
