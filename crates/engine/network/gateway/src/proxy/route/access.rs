//! Access control by client address.

use std::net::IpAddr;

use http::StatusCode;

use crate::proxy::reply::Refusal;
use crate::tables::ranges::Ranges;

/// Refuses a client that is missing from an allow list, or is on a deny list.
pub(crate) fn check_source(client: IpAddr, ranges: &Ranges, is_allow_list: bool) -> Result<(), Refusal> {
    match ranges.contains(client) == is_allow_list {
        true => Ok(()),
        false => Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this client address is not allowed",
        )),
    }
}
