//! Access control by client address.

use http::StatusCode;
use ipnet::IpNet;

use crate::proxy::Client;
use crate::proxy::reply::Refusal;

/// Refuses a client that is missing from an allow list, or is on a deny list.
pub fn check_source(client: &Client, ranges: &[IpNet], is_allow_list: bool) -> Result<(), Refusal> {
    let address = client.address.ip();
    match ranges.iter().any(|range| range.contains(&address)) == is_allow_list {
        true => Ok(()),
        false => Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this client address is not allowed",
        )),
    }
}
