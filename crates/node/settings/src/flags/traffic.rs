//! Flags for virtual IPs and the gateway.

use std::net::IpAddr;

use clap::Args;
use engenho_cli::output::CommandError;
use engenho_traffic::{Pool, TrafficConfig};
use ipnet::IpNet;

/// Flags for traffic from outside the cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Virtual IPs and gateway")]
pub struct TrafficFlags {
    /// Unused LAN addresses for LoadBalancer Services, Gateways and Ingresses: FIRST-LAST, a CIDR or one address;
    /// repeatable; the cluster stores it [default: the nodes' own addresses]
    #[arg(long, value_name = "RANGE", value_parser = range, value_delimiter = ',')]
    pub lb_pool: Vec<String>,

    /// Unused LAN address for the Kubernetes API, held by one live member; the cluster stores it
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub api_vip: Option<IpAddr>,

    /// Log each request of the gateway to DATA_DIR/gateway/log/access.log
    #[arg(long)]
    pub gateway_access_log: bool,
}

fn range(text: &str) -> Result<String, String> {
    text.parse::<Pool>()
        .map(|_| text.trim().to_owned())
        .map_err(|error| error.to_string())
}

fn address(text: &str) -> Result<IpAddr, String> {
    let address = text.parse().map_err(|_| format!("{text:?} is not an IP address"))?;
    range(text).map(|_| address)
}

impl TrafficFlags {
    /// Checks the flags against the cluster's CIDRs and the API's listen address.
    pub fn into_config(
        self,
        cluster_ranges: &[IpNet],
        api: IpAddr,
        without_gateway: bool,
    ) -> Result<TrafficConfig, CommandError> {
        const CHOOSE: &str = "choose unused addresses of the network that the members are on";
        let pool: Option<Pool> = self.lb_pool.join(",").parse().ok();
        for range in cluster_ranges {
            if pool.as_ref().is_some_and(|pool| pool.overlaps(range)) {
                return Err(CommandError::usage(
                    format!("--lb-pool overlaps the cluster CIDR {range}"),
                    CHOOSE,
                ));
            }
            if self.api_vip.is_some_and(|vip| range.contains(&vip)) {
                return Err(CommandError::usage(
                    format!("--api-vip is inside the cluster CIDR {range}"),
                    CHOOSE,
                ));
            }
        }
        if let Some(vip) = self.api_vip {
            if !crate::config::listens_at(api, vip) {
                let any = if vip.is_ipv4() { "0.0.0.0" } else { "[::]" };
                let message = format!("the API listens on {api}, so it cannot be reached at --api-vip {vip}");
                return Err(CommandError::usage(message, format!("set --api to {any}:PORT")));
            }
            if engenho_host::addresses::of_host().is_ok_and(|own| own.iter().any(|own| own.net.addr() == vip)) {
                return Err(CommandError::usage(
                    format!("--api-vip {vip} is already an address of this host"),
                    CHOOSE,
                ));
            }
        }
        Ok(TrafficConfig {
            pool,
            api_vip: self.api_vip,
            without_gateway,
            contracts: None,
            access_log: self.gateway_access_log,
        })
    }
}
