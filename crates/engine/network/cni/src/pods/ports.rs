//! Host ports of pods: the nftables rules, and a file for each pod from which they are restored after a flush.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use engenho_nft::hostports::{self, HostPort};

use crate::error::Error;
use crate::files::{self, Lock};

const FILE_BYTES_MAX: u64 = 16 << 20;

/// Host address and port, protocol, pod address and port.
type Stored = (Option<IpAddr>, u16, String, IpAddr, u16);

/// The host ports of this node. All methods block. The daemon and the CNI plugin may use them at the same time.
#[derive(Debug, Clone)]
pub(super) struct HostPorts {
    dir: PathBuf,
}

impl HostPorts {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self {
            dir: state_dir.join("hostports"),
        }
    }

    pub(crate) fn open(&self, owner: &str, ports: &[HostPort]) -> Result<(), Error> {
        let _lock = self.lock()?;
        hostports::add(owner, ports)?;
        self.store(owner, ports)
    }

    pub(crate) fn close(&self, owner: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        files::remove(&self.dir.join(owner))?;
        Ok(hostports::remove(owner)?)
    }

    /// Makes the rules match the file. A pod that an older release attached has no file yet, so one is written from its
    /// rules.
    pub(crate) fn restore(&self, owner: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        let content = files::read(&self.dir.join(owner), FILE_BYTES_MAX)?;
        let Some(stored) = content.and_then(|content| serde_json::from_slice::<Vec<Stored>>(&content).ok()) else {
            let ports = hostports::list(owner)?;
            return if ports.is_empty() {
                Ok(())
            } else {
                self.store(owner, &ports)
            };
        };
        let port = |(host_ip, host_port, protocol, pod_ip, pod_port): Stored| {
            Some(HostPort {
                host_ip,
                host_port,
                protocol: protocol.parse().ok()?,
                pod_ip,
                pod_port,
            })
        };
        Ok(hostports::add(
            owner,
            &stored.into_iter().filter_map(port).collect::<Vec<_>>(),
        )?)
    }

    fn store(&self, owner: &str, ports: &[HostPort]) -> Result<(), Error> {
        let stored = |port: &HostPort| {
            (
                port.host_ip,
                port.host_port,
                port.protocol.to_string(),
                port.pod_ip,
                port.pod_port,
            )
        };
        let content = serde_json::json!(ports.iter().map(stored).collect::<Vec<Stored>>());
        files::private_dir(&self.dir)?;
        files::replace(&self.dir.join(owner), content.to_string().as_bytes())
    }

    fn lock(&self) -> Result<Lock, Error> {
        Lock::take(self.dir.with_extension("lock"))
    }
}
