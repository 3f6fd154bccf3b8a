//! Warnings about the virtual IPs that a restored cluster leaves to another host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use engenho_vip::DesiredState;
use tokio::time::Instant;

/// Time after which the speaker has taken any address that no other host answers for.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);

/// The addresses that this member is to hold, each with the time since which it waits, or `None` once it has it.
#[derive(Default)]
pub(crate) struct Awaited(BTreeMap<IpAddr, Option<Instant>>);

impl Awaited {
    pub(crate) fn warnings(&mut self, desired: &DesiredState) -> Vec<String> {
        let wanted = desired.restored_epoch.and(desired.addresses.as_deref());
        let wanted = wanted.unwrap_or_default();
        self.0.retain(|address, _| wanted.contains(address));
        let mut own = None;
        let mut warnings = Vec::new();
        for address in wanted {
            let since = self.0.entry(*address).or_insert_with(|| Some(Instant::now()));
            if since.is_none_or(|since| since.elapsed() < TAKEN_WITHIN) {
                continue;
            }
            let own = own.get_or_insert_with(|| engenho_gateway::host_addresses().unwrap_or_default());
            match own.contains(address) {
                true => *since = None,
                false => warnings.push(format!(
                    "this restored cluster does not take the virtual IP {address}, because another host answers for it: \
                     stop the original cluster and run `engenho reset` on its machines, or choose another address"
                )),
            }
        }
        warnings
    }
}
