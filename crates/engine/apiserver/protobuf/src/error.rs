//! Protobuf decoding and encoding errors.

/// Error from decoding an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The magic prefix is missing.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    NoMagic,
    /// Neither the envelope nor the caller gives a kind.
    #[error("the protobuf envelope has no apiVersion or kind")]
    NoKind,
    /// The kind has no protobuf encoding.
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind {
        /// `v1` or `group/version`.
        api_version: String,
        /// Kind.
        kind: String,
    },
    /// The input ends within a value.
    #[error("unexpected EOF")]
    Truncated,
    /// A varint exceeds 64 bits.
    #[error("proto: integer overflow")]
    Overflow,
    /// A tag with field number 0 or an unknown wire type, or an end-group tag without a start.
    #[error("proto: illegal tag {tag}")]
    IllegalTag {
        /// The tag as read.
        tag: u64,
    },
    /// A field has the wrong wire type.
    #[error("proto: wrong wireType = {wire} for field {field}")]
    WireType {
        /// JSON name of the field.
        field: String,
        /// The wire type that was found.
        wire: u8,
    },
    /// Messages nest too deeply.
    #[error("the object nests deeper than {depth_max} levels")]
    TooDeep {
        /// The limit.
        depth_max: usize,
    },
    /// The object would take too much memory.
    #[error("the object takes more than {memory_bytes_max} bytes of memory when decoded")]
    TooLarge {
        /// The limit.
        memory_bytes_max: usize,
    },
    /// Embedded JSON is invalid.
    #[error("embedded JSON is invalid: {reason}")]
    Json {
        /// The JSON parser's message.
        reason: String,
    },
    /// A time outside the years 0 to 9999.
    #[error("Unix time {seconds} is outside the years 0 to 9999")]
    Time {
        /// Seconds since the Unix epoch.
        seconds: i64,
    },
    /// An `IntOrString` has an invalid type tag.
    #[error("impossible IntOrString.Type {found}")]
    IntOrString {
        /// Value of `type`.
        found: i64,
    },
}

/// Error from encoding an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The object has no `apiVersion` or no `kind`.
    #[error("the object has no apiVersion and kind")]
    NoKind,
    /// The kind has no protobuf encoding.
    #[error("objects of kind {kind:?} in version {api_version:?} have no protobuf encoding")]
    UnknownKind {
        /// `v1` or `group/version`.
        api_version: String,
        /// Kind.
        kind: String,
    },
    /// A value does not match its field's type.
    #[error("{path}: expected {expected}, found {found}")]
    Type {
        /// Dot-separated path of the value.
        path: String,
        /// Description of the expected type.
        expected: &'static str,
        /// The actual value, truncated.
        found: String,
    },
}

impl EncodeError {
    /// Creates a type error with an empty path, which [`Self::within`] fills in.
    pub(crate) fn unexpected(expected: &'static str, found: &serde_json::Value) -> Self {
        let found = found.to_string();
        Self::Type {
            path: String::new(),
            expected,
            found: found.chars().take(80).collect(),
        }
    }

    /// Prepends the field `name` to the error's path.
    pub(crate) fn within(mut self, name: &str) -> Self {
        if let Self::Type { path, .. } = &mut self {
            *path = if path.is_empty() {
                name.to_owned()
            } else {
                format!("{name}.{path}")
            };
        }
        self
    }
}
