//! The host's DNS servers. `resolv.conf` is read when a query needs them, so an idle server polls nothing.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::resolvers::{RESOLVED_CONF, resolvers};

/// Minimum interval between reads of `resolv.conf`.
const REREAD: Duration = Duration::from_secs(1);
/// Maximum size of `resolv.conf`, in bytes. A larger file is ignored.
const RESOLV_CONF_BYTES_MAX: u64 = 64 * 1024;

pub(crate) struct HostServers {
    /// If not empty, these are used in place of the file's.
    fixed: Vec<SocketAddr>,
    resolv_conf: PathBuf,
    /// This server's own addresses.
    own: Vec<SocketAddr>,
    current: Option<Vec<SocketAddr>>,
    read_at: Option<Instant>,
}

impl HostServers {
    pub(crate) fn new(fixed: Vec<SocketAddr>, resolv_conf: PathBuf, own: Vec<SocketAddr>) -> Self {
        Self {
            fixed,
            resolv_conf,
            own,
            current: None,
            read_at: None,
        }
    }

    /// Returns the servers if they have changed since the last call.
    pub(crate) async fn changed(&mut self) -> Option<&[SocketAddr]> {
        if self.read_at.is_some_and(|at| at.elapsed() < REREAD) {
            return None;
        }
        let servers = self.read().await;
        self.read_at = Some(Instant::now());
        // Keep the old servers while the file is being replaced.
        let servers = servers.filter(|servers| self.current.as_ref() != Some(servers))?;
        match servers.is_empty() {
            true => tracing::warn!(
                file = %self.resolv_conf.display(),
                "no upstream DNS server is configured; only cluster names will resolve"
            ),
            false => {
                let servers = Vec::from_iter(servers.iter().map(ToString::to_string)).join(",");
                tracing::info!(%servers, "forwarding external DNS queries to upstream servers");
            }
        }
        Some(self.current.insert(servers))
    }

    async fn read(&self) -> Option<Vec<SocketAddr>> {
        if !self.fixed.is_empty() {
            return Some(self.fixed.clone());
        }
        let path = self.resolv_conf.clone();
        let own = self.own.clone();
        let work = move || {
            let read = |path: &Path| foundation::input::read_to_string(path, RESOLV_CONF_BYTES_MAX).ok();
            let resolved = read(Path::new(RESOLVED_CONF));
            Some(resolvers(&read(&path)?, resolved.as_deref(), &own))
        };
        tokio::task::spawn_blocking(work).await.ok()?
    }
}
