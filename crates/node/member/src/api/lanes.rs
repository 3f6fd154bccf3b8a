//! Separation of the clients whose requests a member forwards.
//!
//! An HTTP/2 connection has a limit on its streams and one flow control window, so a client with many watches, or with a
//! few that it does not read, stalls everyone who shares it. Each lane therefore has its own connection to a replica.

use engenho_apiserver::identity::UNAUTHENTICATED;
use engenho_apiserver::{Peer, client_of, identity_from_headers};
use http::HeaderMap;

/// Number of lanes. The first is the member's own.
pub(super) const LANES: usize = 64;

/// The sender of a forwarded request, as far as this member can tell.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Client {
    /// A component of this member, such as its kubelet.
    Member,
    /// A user whom this member has authenticated.
    User(String),
    /// The source of an anonymous request, or of a bearer token that only a replica can verify.
    Address(String),
}

impl Client {
    /// Reads the forwarding headers.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let Some(Peer(address)) = Peer::from_headers(headers) else {
            return Self::Member;
        };
        match identity_from_headers(&mut headers.clone()) {
            Some(user) if !user.in_group(UNAUTHENTICATED) => Self::User(client_of(&user).to_owned()),
            _ => Self::Address(address.to_string()),
        }
    }

    /// Returns a number below [`LANES`].
    pub(crate) fn lane(&self) -> usize {
        let (Self::User(name) | Self::Address(name)) = self else {
            return 0;
        };
        let add = |hash: usize, byte: u8| (hash * 31 + usize::from(byte)) % 1_000_003;
        1 + name.bytes().fold(0, add) % (LANES - 1)
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::{Identity, identity_to_headers};

    use super::*;

    #[test]
    fn no_outside_client_shares_the_lane_of_the_member() {
        let mut headers = HeaderMap::new();
        let user = Identity {
            user: "system:node:n1".to_owned(),
            ..Identity::default()
        };
        identity_to_headers(&user, &mut headers);
        assert_eq!(Client::of(&headers).lane(), 0);
        Peer([192, 0, 2, 1].into()).to_headers(&mut headers);
        assert_eq!(Client::of(&headers), Client::User(user.user));
        let lanes = std::collections::BTreeSet::from_iter((0..=255).map(|host| {
            let mut headers = HeaderMap::new();
            Peer([192, 0, 2, host].into()).to_headers(&mut headers);
            Client::of(&headers).lane()
        }));
        assert!(lanes.len() > LANES / 2 && lanes.iter().all(|lane| (1..LANES).contains(lane)));
    }
}
