//! Messages and clients of the Container Runtime Interface v1, named as in `proto/cri/v1/api.proto`.
//!
//! Maps are `BTreeMap`s, as labels and annotations of objects are, and bytes are [`bytes::Bytes`].
#![allow(clippy::all, missing_docs)]

use std::fmt;

tonic::include_proto!("runtime.v1");

/// Says which credentials there are, not what they are.
impl fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hidden = |secret: &str| if secret.is_empty() { "" } else { "[hidden]" };
        f.debug_struct("AuthConfig")
            .field("username", &self.username)
            .field("password", &hidden(&self.password))
            .field("auth", &hidden(&self.auth))
            .field("server_address", &self.server_address)
            .field("identity_token", &hidden(&self.identity_token))
            .field("registry_token", &hidden(&self.registry_token))
            .finish()
    }
}
