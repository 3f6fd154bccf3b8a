//! The metrics that are served on the ports of upstream's scheduler, controller manager, kube-proxy and etcd.

use engenho_control::Component;
use engenho_host::process_metrics;
use engenho_pods::ComponentMetrics;
use engenho_settings::config::RunConfig;
use prometheus::proto::MetricType;

use super::{Families, Metrics, control, network};

/// Returns the components that are not disabled.
pub(super) fn enabled(config: &RunConfig) -> Vec<Component> {
    let all = [
        (Component::ControllerManager, config.control.without_controllers),
        (Component::Scheduler, config.control.without_scheduler),
        (Component::Proxy, config.network.without_proxy),
        (Component::Etcd, false),
    ];
    let enabled = all.into_iter().filter(|(_, is_disabled)| !is_disabled);
    enabled.map(|(component, _)| component).collect()
}

impl ComponentMetrics for Metrics {
    fn runs(&self, component: Component) -> bool {
        let may_lead = || self.member.membership_view().state().is_trusted(&self.member.id());
        self.components.contains(&component) && (component == Component::Proxy || may_lead())
    }

    fn render(&self, component: Component) -> Result<String, String> {
        let mut out = Families::default();
        match component {
            Component::Proxy => self.collect_proxy(&mut out)?,
            Component::Etcd => self.collect_etcd(&mut out),
            _ => self.collect_control(&mut out, component)?,
        }
        let mut text = out.encode();
        process_metrics::render(&mut text);
        Ok(text)
    }
}

impl Metrics {
    fn collect_proxy(&self, out: &mut Families) -> Result<(), &'static str> {
        let proxy = self.kubelet.get().ok_or("the Service proxy is not running")?.proxy;
        if !proxy.is_healthy() {
            return Err("the Service rules are out of sync");
        }
        network::collect_proxy(out, proxy.stats());
        Ok(())
    }

    /// A member that does not lead is healthy while another one does, like upstream's replicas that wait for the lease.
    fn collect_control(&self, out: &mut Families, component: Component) -> Result<(), &'static str> {
        let status = self.member.status();
        let leader = status.leader.filter(|_| status.quorum);
        let is_leader = leader.ok_or("the cluster has no leader")? == self.member.id();
        out.labelled(
            "leader_election_master_status",
            "1 if this member runs the component, and 0 if it waits to take over.",
            MetricType::GAUGE,
            "name",
            [(component.name(), f64::from(u8::from(is_leader)))],
        );
        if is_leader {
            let controllers = self.local.controllers().ok_or("the controllers are not running")?;
            if component == Component::Scheduler {
                let scheduler = controllers.scheduler().ok_or("the scheduler is not running")?;
                control::collect_scheduler(out, scheduler);
            } else {
                control::collect_controllers(out, &controllers);
            }
        }
        Ok(())
    }
}
