//! Errors of JSON patch, merge patch and strategic merge patch, and their HTTP status codes.

use crate::decode::DecodeError;

/// The reason that an operation of a JSON patch does not apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("missing path")]
    MissingPath,
    #[error("missing from")]
    MissingFrom,
    #[error("missing value")]
    MissingValue,
    #[error("missing member")]
    MissingMember,
    #[error("invalid index")]
    InvalidIndex,
    #[error("test failed")]
    TestFailed,
    #[error("unknown operation")]
    UnknownOperation,
    #[error("the object would be nested deeper than the limit")]
    TooDeep,
}

/// Error for a patch that is malformed or does not apply to the object.
///
/// [`PatchError::http_status`] returns the status code that Kubernetes responds with, and `Display` its message.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PatchError {
    /// The patch is not valid JSON.
    #[error("error decoding patch: {source}")]
    Decode {
        #[source]
        source: DecodeError,
    },
    /// The patch is JSON of the wrong type.
    #[error("error decoding patch: json: cannot unmarshal {found} into Go value of type {wanted}")]
    WrongType { found: &'static str, wanted: &'static str },
    /// The `op`, `path` or `from` of an operation is not a string.
    #[error(
        "error decoding patch: json: cannot unmarshal {found} into Go struct field jsonPatchOp.{member} of type string"
    )]
    OperationMember { member: &'static str, found: &'static str },
    /// A merge patch that is `null`.
    #[error("Invalid JSON Patch")]
    NullPatch,
    /// A JSON patch has too many operations.
    #[error("The allowed maximum operations in a JSON patch is {limit}, got {count}")]
    TooManyOperations { count: usize, limit: usize },
    /// An operation of a JSON patch doesn't apply to the object.
    #[error("JSON patch operation {index} ({op} {path:?}) does not apply: {reason}")]
    OperationFailed {
        index: usize,
        op: String,
        path: String,
        reason: Obstacle,
    },
    /// `copy` operations exceed the limit on added size.
    #[error("Unable to copy, the accumulated size increase of copy is {size_bytes}, exceeding the limit {limit_bytes}")]
    CopyTooLarge { size_bytes: usize, limit_bytes: usize },
    /// The operations exceed the limit on values visited or moved.
    #[error("The patch visits or moves more than {limit} values")]
    TooMuchWork { limit: usize },
    /// A `$deleteFromPrimitiveList/...` directive isn't well formed.
    #[error("invalid patch format of primitive list")]
    PrimitiveListFormat,
    /// A `$retainKeys` directive is not a list, or omits a field that the patch sets.
    #[error("invalid patch format of retainKeys")]
    RetainKeysFormat,
    /// A `$setElementOrder/...` directive isn't well formed.
    #[error("invalid patch format of setElementOrder list")]
    SetElementOrderFormat,
    /// A list whose items are lists can't be merged.
    #[error("lists of lists are not supported")]
    ListOfLists,
    /// The resource does not support strategic merge patch (custom resources).
    #[error("strategic merge patch format is not supported")]
    StrategicUnsupported,
    /// The order of the patch's items contradicts its `$setElementOrder`.
    #[error("The order in patch list:\n{patch}\n doesn't match $setElementOrder list:\n{order}\n")]
    OrderMismatch { patch: String, order: String },
    /// An item of a merged list lacks its merge key.
    #[error("map: {item} does not contain declared merge key: {key}")]
    NoMergeKey { item: String, key: String },
    /// A directive or list has the wrong JSON type.
    #[error("expected a {wanted}, but received a {found}")]
    BadArgument { wanted: &'static str, found: &'static str },
    /// A `$patch` directive other than replace, delete (or merge in lists).
    #[error("unknown patch type: {directive} in map: {map}")]
    UnknownDirective { directive: String, map: String },
    /// `$patch: merge` inside a list.
    #[error("merging lists cannot yet be specified in the patch")]
    MergeDirectiveInList,
    /// The lists to merge have items of different JSON types.
    #[error("list element types are not identical: {lists}")]
    MixedTypes { lists: String },
    /// A list of objects with the merge strategy but no merge key.
    #[error("cannot merge lists without merge key for {name}")]
    NoKeyForList { name: String },
    /// A field to merge is not in the schema.
    #[error("unable to find api field for the json field {field:?}")]
    UnknownField { field: String },
    /// The patch exceeds the nesting limit.
    #[error("the patch is nested deeper than {limit} levels")]
    TooDeep { limit: usize },
}

impl PatchError {
    /// Returns the HTTP status code that Kubernetes responds with.
    #[must_use]
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Decode { .. }
            | Self::WrongType { .. }
            | Self::OperationMember { .. }
            | Self::NullPatch
            | Self::PrimitiveListFormat
            | Self::RetainKeysFormat
            | Self::SetElementOrderFormat
            | Self::StrategicUnsupported
            | Self::TooDeep { .. } => 400,
            Self::TooManyOperations { .. } => 413,
            Self::OperationFailed { .. } | Self::CopyTooLarge { .. } | Self::TooMuchWork { .. } | Self::ListOfLists => {
                422
            }
            Self::OrderMismatch { .. }
            | Self::NoMergeKey { .. }
            | Self::BadArgument { .. }
            | Self::UnknownDirective { .. }
            | Self::MergeDirectiveInList
            | Self::MixedTypes { .. }
            | Self::NoKeyForList { .. }
            | Self::UnknownField { .. } => 500,
        }
    }
}

impl From<DecodeError> for PatchError {
    fn from(source: DecodeError) -> Self {
        Self::Decode { source }
    }
}
