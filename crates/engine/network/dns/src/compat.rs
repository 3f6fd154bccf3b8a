//! Deprecated forms of renamed and replaced public items.
#![allow(deprecated)]

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio_util::sync::CancellationToken;

#[deprecated(since = "0.2.0", note = "renamed to `DnsStats`")]
pub type Figures = crate::DnsStats;
#[deprecated(since = "0.2.0", note = "renamed to `ResourceKind`")]
pub type Table = crate::zone::ResourceKind;

/// The fields are those of [`DnsSetup`](crate::DnsSetup).
#[deprecated(since = "0.3.0", note = "use `DnsSetup`")]
#[derive(Clone)]
pub struct DnsOptions {
    pub client: Option<kube::Client>,
    pub memory: Option<PathBuf>,
    pub domain: String,
    pub listen: Vec<SocketAddr>,
    pub upstreams: Vec<SocketAddr>,
    pub resolv_conf: PathBuf,
    pub stop: CancellationToken,
}

impl From<DnsOptions> for crate::DnsSetup {
    fn from(options: DnsOptions) -> Self {
        Self {
            client: options.client.map(Into::into),
            memory: options.memory,
            upstreams: options.upstreams,
            resolv_conf: options.resolv_conf,
            ..Self::new(&options.domain, options.listen, options.stop)
        }
    }
}
