//! Errors of the device manager.

/// A failed allocation or device plugin call. The messages appear in a pod's status and events.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error("cannot allocate unregistered device {resource}")]
    Unregistered { resource: String },
    #[error("no healthy devices present; cannot allocate unhealthy devices {resource}")]
    Unhealthy { resource: String },
    #[error("requested number of devices unavailable for {resource}. Requested: {missing}, Available: {available}")]
    Unavailable {
        resource: String,
        missing: usize,
        available: usize,
    },
    #[error("rpc error: code = {code:?} desc = {message}")]
    Rpc { code: tonic::Code, message: String },
    #[error("device plugin PreStartContainer rpc failed with err: {problem}")]
    PreStart { problem: Box<DeviceError> },
    #[error("device plugin returned no container in its Allocate response")]
    EmptyResponse,
    #[error("{0}")]
    Endpoint(String),
}
