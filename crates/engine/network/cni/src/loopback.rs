//! `route_localnet` for NodePorts and host ports at 127.0.0.1, and the nftables rules that make it safe.
//!
//! The kernel forwards such a connection only through an interface with `route_localnet`, which also lets that
//! interface's neighbours reach the host's loopback listeners (CVE-2020-8558). So only our own interfaces get it,
//! and only after the rules. An uplink never does, because any program can flush the rules.

use std::sync::{Mutex, MutexGuard, PoisonError};

use engenho_nft::{Base, Chain, ChainType, Expression, Hook, Meta, Rule, Side, Table, Verdict, Version, steps};

use crate::error::Error;
use crate::kernel::Link;
use crate::kernel::sysctl::{self, SavedSysctls, Sysctl};
use crate::nftables::{FIRST, RAW, replace};
use crate::options::Options;

const TABLE: &str = "engenho-loopback";
const UNREACHABLE: &str = "NodePorts and host ports cannot be reached at 127.0.0.1";

/// Orders changes of the sysctls with the end of the sync loop, whose cancellation does not stop a blocking thread.
#[derive(Debug, Default)]
pub(crate) struct Loopback {
    is_closed: Mutex<bool>,
}

impl Loopback {
    /// Allows [`Self::apply`] until the guard is dropped.
    pub(crate) fn open<'a>(&'a self, options: &'a Options) -> CloseOverlayOnDrop<'a> {
        *self.lock() = false;
        CloseOverlayOnDrop {
            loopback: self,
            options,
        }
    }

    /// Installs the rules, then sets the sysctls, unless the sync loop has ended. Returns the problems. Blocking.
    pub(crate) fn apply(&self, options: &Options, links: &[Link], saved: &SavedSysctls) -> Result<Vec<String>, Error> {
        let is_closed = self.lock();
        match *is_closed {
            true => Ok(Vec::new()),
            false => install(options, links, saved),
        }
    }

    fn lock(&self) -> MutexGuard<'_, bool> {
        self.is_closed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clears the sysctl of the VXLAN interface when dropped. While no member runs, nothing restores flushed rules, and
/// without them that interface accepts packets from any host.
pub(crate) struct CloseOverlayOnDrop<'a> {
    loopback: &'a Loopback,
    options: &'a Options,
}

impl Drop for CloseOverlayOnDrop<'_> {
    fn drop(&mut self) {
        *self.loopback.lock() = true;
        if let Some(tunnel) = &self.options.tunnel {
            // The interface may not exist.
            let _ = sysctl::write(&path(&tunnel.interface), "0");
        }
    }
}

fn path(interface: &str) -> String {
    format!("ipv4/conf/{interface}/route_localnet")
}

fn install(options: &Options, links: &[Link], saved: &SavedSysctls) -> Result<Vec<String>, Error> {
    let ours = options.interfaces();
    let [service, _] = options.service_interfaces();
    let leads_to_pods = |link: &&Link| ours.contains(&link.name.as_str()) && link.name != service;
    let links: Vec<&Link> = links.iter().filter(leads_to_pods).collect();
    let guarded = guard(links.iter().map(|link| link.index));
    let (value, otherwise) = match guarded {
        Ok(()) => ("1", UNREACHABLE),
        Err(_) => ("0", "listeners on 127.0.0.1 can be reached through that interface"),
    };
    let sysctls: Vec<Sysctl> = links
        .iter()
        .map(|link| Sysctl::new(path(&link.name), value, otherwise))
        .collect();
    let mut problems = saved.set(&sysctls, &ours)?;
    if let Err(error) = guarded {
        problems.push(format!(
            "failed to install the loopback filter, so {UNREACHABLE}: {error}"
        ));
    }
    Ok(problems)
}

/// Removes the rules. Call it after the interfaces are deleted.
pub(crate) fn remove() -> Result<(), Error> {
    Ok(engenho_nft::remove(&Table::inet(TABLE))?)
}

/// Installs the filter for the interfaces with these indexes.
pub(crate) fn guard(indexes: impl Iterator<Item = u32>) -> Result<(), engenho_nft::Error> {
    let rules = indexes.flat_map(|index| [Side::Source, Side::Destination].map(|side| drop_loopback(index, side)));
    // Replies get their loopback address back only later, from conntrack.
    let before_conntrack = Base {
        kind: ChainType::Filter,
        hook: Hook::Prerouting,
        priority: RAW,
    };
    replace(
        TABLE,
        Vec::new(),
        vec![Chain::base("arriving", before_conntrack, rules).stamped()],
    )
}

/// Drops packets that arrive on an interface with an address in 127.0.0.0/8.
fn drop_loopback(index: u32, side: Side) -> Rule {
    let interface = Expression::Meta {
        to: FIRST,
        key: Meta::InputInterface,
    };
    let arriving = [interface, steps::equals(FIRST, index.to_ne_bytes())]
        .into_iter()
        .chain(Version::V4.matches(FIRST));
    Rule::new(arriving.chain([
        Version::V4.load(side, FIRST),
        steps::mask(FIRST, [255, 0, 0, 0]),
        steps::equals(FIRST, [127, 0, 0, 0]),
        Expression::Verdict(Verdict::Drop),
    ]))
}
