//! Start of the member's part in serving outside traffic: the gateway and virtual IPs.

use std::sync::Arc;

use engenho_traffic::{FollowerDeps, Leader};
use foundation::finding::Finding;

use super::{Context, Credentials};

/// Starts following the leader's routes and addresses.
pub(crate) fn start(cx: &Context<'_>, leader: &Arc<Leader>, credentials: &Credentials) {
    let config = &cx.config.traffic;
    if (config.pool.is_some() || config.api_vip.is_some()) && !engenho_traffic::may_hold_addresses() {
        let message = "this member cannot hold the addresses of --lb-pool or --api-vip, because that requires root";
        cx.findings.set(
            "virtual IP rights",
            [Finding::warning("VirtualIpFailed", message, "run it as root")],
        );
    }
    let (member, host, certificates) = (
        cx.member.clone(),
        Arc::clone(&cx.host),
        Arc::clone(&credentials.certificates),
    );
    let deps = FollowerDeps {
        member: cx.member.clone(),
        leader: Arc::clone(leader),
        config: config.clone(),
        data_dir: cx.data_dir.path().to_owned(),
        announcer: Arc::clone(&cx.host.announcer),
        findings: Arc::clone(&cx.findings),
        set_api_vip: Box::new(move |address| host.set_api_vip(address) && !certificates.is_outdated(&member)),
    };
    cx.supervise("traffic", engenho_traffic::follow(deps));
    let avoiding = engenho_traffic::avoid_endpoints(cx.data_dir.path(), cx.kubelet.avoided());
    cx.supervise("gateway avoid list", avoiding);
}

/// Stops the data plane and gives up the virtual IPs, for a member that will not come back.
pub(crate) fn stop_helpers(cx: &Context<'_>) {
    if let Err(error) = engenho_traffic::stop_helpers(cx.data_dir.path()) {
        tracing::warn!(%error, "failed to stop the gateway's processes; run `engenho reset`");
    }
}
