//! Network layouts with NAT: where each machine is, and so which links need a relay.

use std::fmt;

use crate::plan::Plan;

/// The location of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Site {
    /// A public address.
    Public,
    /// The home with this number, behind a NAT that preserves ports. Two such homes can punch holes to each other.
    Home(u8),
    /// The home with this number, behind a NAT with random ports. It reaches other homes only through a relay.
    StrictHome(u8),
}

/// The sites of a plan's machines. The founder's is public.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// Sites by machine number.
    pub sites: Vec<Site>,
    /// One-way latency between a [`Site::Home`] and the internet, in milliseconds.
    pub home_ms: u64,
    /// The same for a [`Site::StrictHome`].
    pub strict_home_ms: u64,
}

impl Layout {
    pub(crate) fn nearby(sites: &[Site]) -> Self {
        Self {
            sites: sites.to_vec(),
            home_ms: 5,
            strict_home_ms: 15,
        }
    }

    /// Returns the site of a machine.
    pub fn site(&self, machine: u16) -> Site {
        self.sites[usize::from(machine)]
    }

    /// Returns the one-way latency that a direct link has on top of the plan's network, in milliseconds.
    pub fn latency_ms(&self, a: u16, b: u16) -> u64 {
        let uplink_ms = |machine| match self.site(machine) {
            Site::Public => 0,
            Site::Home(_) => self.home_ms,
            Site::StrictHome(_) => self.strict_home_ms,
        };
        if self.site(a) == self.site(b) {
            0
        } else {
            uplink_ms(a) + uplink_ms(b)
        }
    }

    /// Returns whether `from` reaches `to` without help.
    pub fn can_dial(&self, from: u16, to: u16) -> bool {
        self.site(to) == Site::Public || self.site(to) == self.site(from)
    }
}

impl Plan {
    /// Returns the layout, which follows from the name and the seed. `None` is one flat network without relays.
    pub fn layout(&self) -> Option<Layout> {
        let mut layout = match self.name.as_str() {
            "random" => crate::random::relays::layout(self.seed),
            name => crate::scenarios::layout(name, self.seed),
        }?;
        layout.sites.truncate(self.machines.len());
        Some(layout)
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?}, uplinks of {} and {} ms",
            self.sites, self.home_ms, self.strict_home_ms
        )
    }
}
