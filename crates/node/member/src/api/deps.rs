//! The dependencies of an API server that follow from its configuration, with or without a member.

use std::sync::Arc;

use engenho_apiserver::{Deps, EncryptionPolicy, NoHeartbeats, Options, StoreAuthorizer};
use engenho_catalog::discovery::ServerAddress;
use engenho_control::Component;
use engenho_features::Features;
use engenho_store::StoreClient;
use engenho_volume_api::REPLICATION_PORT;
use revoada_core::MemberId;
use revoada_core::env::{Clock, Entropy};

use super::ApiServerConfig;

/// Returns the ports on which members listen by default, or once objects ask for it.
fn member_ports(api_port: u16) -> Vec<u16> {
    let usual = crate::ports::usual_ports();
    let metrics = [Component::ControllerManager, Component::Scheduler, Component::Etcd].map(Component::port);
    let on_demand = metrics.into_iter().chain(engenho_routing::WEB_PORTS);
    let ports = usual.tcp.into_iter().chain(usual.udp).chain(on_demand);
    ports.chain([REPLICATION_PORT, api_port]).collect()
}

impl ApiServerConfig {
    /// Returns the dependencies of an API server on `store`. The caller adds what comes from a cluster: heartbeats, the
    /// token issuer, client certificates and the Service CIDR.
    pub fn into_deps(
        self,
        store: StoreClient,
        features: Features,
        encryption: EncryptionPolicy,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Deps {
        let authorizer = StoreAuthorizer::new(Arc::clone(&store.store), self.authorizers, features);
        Deps {
            store,
            clock,
            entropy,
            authorizer: Arc::new(authorizer),
            heartbeats: Arc::new(NoHeartbeats),
            encryption,
            member_name: Arc::new(|id: &MemberId| id.short()),
            tokens: Some(self.tokens),
            issuer: None,
            further_tokens: self.further_tokens,
            outbound: self.outbound,
            proxy_certificate: None,
            version: self.version.for_version(features.version()),
            observers: self.observers,
            options: Options {
                advertised_port: self.address.port(),
                node_ports: self.node_ports,
                member_ports: member_ports(self.address.port()),
                without_metrics_api: self.without_metrics_api,
                without_token_extension: self.without_token_extension,
                extensions: self.extensions,
                pod_security: self.pod_security,
                static_admission: self.static_admission,
                addresses: vec![ServerAddress {
                    client_cidr: "0.0.0.0/0".to_owned(),
                    server_address: self.address.to_string(),
                }],
                ..Options::new(features)
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ports_include_those_that_open_on_demand() {
        let ports = member_ports(6_443);
        for port in [80, 443, 2_381, 6_443, 10_250, 10_257, 10_259, 10_271] {
            assert!(ports.contains(&port), "{port}");
        }
    }
}
