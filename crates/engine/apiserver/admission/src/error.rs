//! The error of admission.

/// The reason why a request is not admitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionError<E> {
    /// 403 Forbidden, for the request's resource and [`crate::Request::shown_name`].
    Forbidden {
        /// The text that follows `is forbidden: `.
        message: String,
    },
    /// 404 Not Found, for an object that the request depends on.
    NotFound {
        /// API group of the missing object.
        group: String,
        /// Plural resource name of the missing object.
        resource: String,
        /// Name of the missing object.
        name: String,
    },
    /// A [`crate::Lookup`] failed.
    Lookup(E),
}

impl<E> AdmissionError<E> {
    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::Forbidden {
            message: message.into(),
        }
    }

    pub(crate) fn not_found(group: &str, resource: &str, name: &str) -> Self {
        Self::NotFound {
            group: group.to_owned(),
            resource: resource.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl<E> From<E> for AdmissionError<E> {
    fn from(error: E) -> Self {
        Self::Lookup(error)
    }
}
