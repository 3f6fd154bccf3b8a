//! Findings about the virtual IPs that a restored cluster leaves to another host.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use engenho_vip::DesiredState;
use foundation::finding::Finding;
use tokio::time::Instant;

/// Time after which the speaker has taken any address that no other host answers for.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);

/// The addresses that this member is to hold, each with the time since which it waits, or `None` once it has it.
#[derive(Default)]
pub(crate) struct Awaited(BTreeMap<IpAddr, Option<Instant>>);

impl Awaited {
    pub(crate) fn is_taken(&self, address: &IpAddr) -> bool {
        self.0.get(address) == Some(&None)
    }

    pub(crate) fn findings(&mut self, desired: &DesiredState) -> Vec<Finding> {
        let wanted = desired.restored_epoch.and(desired.addresses.as_deref());
        let wanted = wanted.unwrap_or_default();
        self.0.retain(|address, _| wanted.contains(address));
        let mut own = None;
        let mut findings = Vec::new();
        for address in wanted {
            let since = self.0.entry(*address).or_insert_with(|| Some(Instant::now()));
            let Some(waited) = since.map(|since| since.elapsed()) else {
                continue;
            };
            let own = own.get_or_insert_with(|| engenho_gateway::host_addresses().unwrap_or_default());
            match own.contains(address) {
                true => *since = None,
                false if waited < TAKEN_WITHIN => {}
                false => findings.push(Finding::warning("VirtualIpTaken", format!("this restored cluster does not take the virtual IP {address}, because another host answers for it"), "stop the original cluster and run `engenho reset` on its machines, or choose another address")),
            }
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn address_is_taken_only_once_the_host_has_it() {
        let addresses = [Ipv4Addr::LOCALHOST.into(), [203, 0, 113, 77].into()];
        let mut desired = DesiredState {
            addresses: Some(addresses.to_vec()),
            restored_epoch: Some([7; 6]),
            ..DesiredState::default()
        };
        let mut awaited = Awaited::default();
        assert!(awaited.findings(&desired).is_empty());
        assert_eq!(addresses.map(|address| awaited.is_taken(&address)), [true, false]);
        tokio::time::advance(TAKEN_WITHIN).await;
        assert!(matches!(&awaited.findings(&desired)[..], [it] if it.message.contains("203.0.113.77")));
        desired.addresses = Some(Vec::new());
        assert!(awaited.findings(&desired).is_empty() && !awaited.is_taken(&addresses[0]));
    }
}
