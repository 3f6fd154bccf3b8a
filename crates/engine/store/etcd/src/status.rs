//! Errors as etcd's clients know them. They tell them apart by code and text, so both are etcd's to the letter.

use engenho_store::{StoreError, WatchError, WriteError};
use revoada_core::consensus::{ProposeError, ReadError};
use tonic::{Code, Status};

/// One of etcd's errors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Known(Code, &'static str);

pub(crate) const EMPTY_KEY: Known = Known(Code::InvalidArgument, "key is not provided");
pub(crate) const KEY_NOT_FOUND: Known = Known(Code::InvalidArgument, "key not found");
pub(crate) const VALUE_PROVIDED: Known = Known(Code::InvalidArgument, "value is provided");
pub(crate) const LEASE_PROVIDED: Known = Known(Code::InvalidArgument, "lease is provided");
pub(crate) const TOO_MANY_OPS: Known = Known(Code::InvalidArgument, "too many operations in txn request");
pub(crate) const DUPLICATE_KEY: Known = Known(Code::InvalidArgument, "duplicate key given in txn request");
pub(crate) const INVALID_SORT: Known = Known(Code::InvalidArgument, "invalid sort option");
pub(crate) const TOO_LARGE: Known = Known(Code::InvalidArgument, "request is too large");
pub(crate) const COMPACTED: Known = Known(Code::OutOfRange, "mvcc: required revision has been compacted");
pub(crate) const FUTURE_REVISION: Known = Known(Code::OutOfRange, "mvcc: required revision is a future revision");
pub(crate) const NO_SPACE: Known = Known(Code::ResourceExhausted, "mvcc: database space exceeded");
pub(crate) const TOO_MANY_REQUESTS: Known = Known(Code::ResourceExhausted, "too many requests");
pub(crate) const LEASE_NOT_FOUND: Known = Known(Code::NotFound, "requested lease not found");
pub(crate) const LEASE_EXISTS: Known = Known(Code::FailedPrecondition, "lease already exists");
pub(crate) const LEASE_TTL: Known = Known(Code::OutOfRange, "too large lease TTL");
pub(crate) const NOT_LEADER: Known = Known(Code::FailedPrecondition, "not leader");
pub(crate) const BAD_TRANSFEREE: Known = Known(Code::FailedPrecondition, "bad leader transferee");
pub(crate) const AUTH_NOT_ENABLED: Known = Known(Code::FailedPrecondition, "authentication is not enabled");
pub(crate) const NO_ROOT_USER: Known = Known(Code::FailedPrecondition, "root user does not exist");
pub(crate) const USER_NOT_FOUND: Known = Known(Code::FailedPrecondition, "user name not found");
pub(crate) const ROLE_NOT_FOUND: Known = Known(Code::FailedPrecondition, "role name not found");
pub(crate) const NO_LEADER: Known = Known(Code::Unavailable, "no leader");
pub(crate) const TIMEOUT: Known = Known(Code::Unavailable, "request timed out");
pub(crate) const STOPPED: Known = Known(Code::Unavailable, "server stopped");

impl From<Known> for Status {
    fn from(Known(code, text): Known) -> Self {
        Self::new(code, format!("etcdserver: {text}"))
    }
}

pub(crate) fn read_only(key: &[u8]) -> Status {
    Status::permission_denied(format!(
        "engenho: \"{}\" is among this cluster's Kubernetes objects, which are read-only here: use keys outside of /registry/ \
         (for kube-apiserver: --etcd-prefix), or start all members with --etcd-registry-writes",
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

/// The store answered something else than it was asked.
pub(crate) fn mismatch() -> Status {
    of_write(WriteError::Mismatch)
}
