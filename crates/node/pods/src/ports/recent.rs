//! The host ports that pods on this node have had recently.
//!
//! The gateway can bind such a port at any time, because a host port is only a NAT rule. The pod's successor, after a
//! rollout or a reboot, must still get the port.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use engenho_cni::Protocol;
use foundation::file;
use foundation::input;

/// Number of checks without a pod after which a port is forgotten: an hour of the member's running time.
const CHECKS_MAX: u64 = 3_600 / super::INTERVAL.as_secs();

type Port = (Protocol, u16);

/// The ports, with a file that lists them as `80/TCP`.
pub(crate) struct RecentPorts {
    file: PathBuf,
    /// For each port, the number of checks since a pod had it.
    unused: BTreeMap<Port, u64>,
    is_saved: bool,
}

impl RecentPorts {
    /// Reads the file, if there is one.
    pub(crate) fn open(file: PathBuf) -> Self {
        let parse = |line: &str| {
            let (port, protocol) = line.split_once('/')?;
            Some(((protocol.parse().ok()?, port.parse().ok()?), 0))
        };
        let text = input::read_to_string(&file, input::FILE_BYTES_MAX).unwrap_or_default();
        Self {
            unused: text.lines().filter_map(parse).collect(),
            file,
            is_saved: true,
        }
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = Port> + '_ {
        self.unused.keys().copied()
    }

    /// Records one check, at which pods have the ports `held`. A failed write is repeated at the next. Blocking.
    pub(crate) fn update(&mut self, held: &[Port]) -> io::Result<()> {
        let before = Vec::from_iter(self.ports());
        self.unused.values_mut().for_each(|checks| *checks += 1);
        self.unused.extend(held.iter().map(|port| (*port, 0)));
        self.unused.retain(|_, checks| *checks < CHECKS_MAX);
        self.is_saved &= self.ports().eq(before);
        if !self.is_saved {
            let lines = Vec::from_iter(self.ports().map(|(protocol, port)| format!("{port}/{protocol}\n")));
            file::replace(&self.file, lines.concat(), file::PUBLIC)?;
            self.is_saved = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_outlasts_its_pod_and_a_restart_until_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RecentPorts::open(dir.path().join("host-ports"));
        let (http, dns) = ((Protocol::Tcp, 80), (Protocol::Udp, 53));
        open().update(&[http, dns]).unwrap();
        let mut recent = open();
        (1..CHECKS_MAX).for_each(|_| recent.update(&[dns]).unwrap());
        assert_eq!(Vec::from_iter(recent.ports()), [http, dns]);
        recent.update(&[dns]).unwrap();
        assert_eq!(Vec::from_iter(open().ports()), [dns]);
    }
}
