//! Request data that strategies write into objects.

use std::collections::BTreeMap;

/// The time and the user of a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Request<'a> {
    /// The current time as RFC 3339 in UTC, in whole seconds.
    pub now: &'a str,
    /// The authenticated user.
    pub user: User<'a>,
}

/// An authenticated user, as a CertificateSigningRequest records it.
#[derive(Debug, Clone, Copy, Default)]
pub struct User<'a> {
    /// User name.
    pub name: &'a str,
    /// UID, or empty if the authenticator provided none.
    pub uid: &'a str,
    /// Groups.
    pub groups: &'a [String],
    /// Extra attributes.
    pub extra: Option<&'a BTreeMap<String, Vec<String>>>,
}
