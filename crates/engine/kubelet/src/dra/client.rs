//! gRPC client of one DRA plugin instance.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engenho_mounts::PluginInfo;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};

use super::error::DraError;
use super::metrics::Metrics;
use super::v1alpha1::dra_resource_health_client::DraResourceHealthClient;
use super::{v1, v1alpha1, v1beta1};

/// Upstream's timeout for both calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The supported gRPC services, by the names under which plugins advertise them.
const SERVICES: [(&str, Version); 2] = [("v1.DRAPlugin", Version::V1), ("v1beta1.DRAPlugin", Version::V1beta1)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V1beta1,
}

impl Version {
    /// Picks the first advertised service that the kubelet supports.
    fn negotiate(advertised: &[String]) -> Result<Self, String> {
        if advertised.is_empty() {
            return Err("empty list of supported gRPC services (aka supported versions)".to_owned());
        }
        let found = advertised
            .iter()
            .find_map(|one| SERVICES.into_iter().find(|(name, _)| name == one));
        found.map(|(_, version)| version).ok_or_else(|| {
            let own = SERVICES.map(|(name, _)| name);
            format!("none of services supported by the plugin ({advertised:?}) are supported by the kubelet ({own:?})")
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V1beta1 => "v1beta1",
        }
    }
}

/// Connects on the first call, and again after the connection broke. Clones share the connection.
#[derive(Debug, Clone)]
pub(super) struct Client {
    driver: String,
    version: Version,
    channel: Channel,
}

impl Client {
    pub(crate) fn new(info: &PluginInfo) -> Result<Self, String> {
        let (driver, path) = (info.name.clone(), info.endpoint.display());
        let version = Version::negotiate(&info.versions).map_err(|error| {
            format!("invalid supported gRPC versions of DRA driver plugin {driver} at endpoint {path}: {error}")
        })?;
        let endpoint = Endpoint::from_shared(format!("unix:{path}"))
            .map_err(|error| format!("invalid endpoint {path} of DRA driver plugin {driver}: {error}"))?;
        Ok(Self {
            driver,
            version,
            channel: endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy(),
        })
    }

    /// Calls NodePrepareResources. Returns the results by claim UID if all claims were prepared.
    pub(crate) async fn prepare(
        &self,
        claims: Vec<v1::Claim>,
        metrics: &Metrics,
    ) -> Result<BTreeMap<String, v1::NodePrepareResourceResponse>, DraError> {
        const METHOD: &str = "NodePrepareResources";
        let request = request(v1::NodePrepareResourcesRequest { claims: claims.clone() });
        let channel = self.channel.clone();
        let call = async {
            match self.version {
                Version::V1 => {
                    v1::dra_plugin_client::DraPluginClient::new(channel)
                        .node_prepare_resources(request)
                        .await
                }
                Version::V1beta1 => {
                    v1beta1::dra_plugin_client::DraPluginClient::new(channel)
                        .node_prepare_resources(request)
                        .await
                }
            }
        };
        let results = self.finish(METHOD, metrics, call).await?.claims;
        check_results(METHOD, &claims, &results, |result| &result.error)?;
        Ok(results)
    }

    /// Calls NodeUnprepareResources. Succeeds if all claims were unprepared.
    pub(crate) async fn unprepare(&self, claims: Vec<v1::Claim>, metrics: &Metrics) -> Result<(), DraError> {
        const METHOD: &str = "NodeUnprepareResources";
        let request = request(v1::NodeUnprepareResourcesRequest { claims: claims.clone() });
        let channel = self.channel.clone();
        let call = async {
            match self.version {
                Version::V1 => {
                    v1::dra_plugin_client::DraPluginClient::new(channel)
                        .node_unprepare_resources(request)
                        .await
                }
                Version::V1beta1 => {
                    v1beta1::dra_plugin_client::DraPluginClient::new(channel)
                        .node_unprepare_resources(request)
                        .await
                }
            }
        };
        let results = self.finish(METHOD, metrics, call).await?.claims;
        check_results(METHOD, &claims, &results, |result| &result.error)
    }

    /// Calls NodeWatchResources. There is no timeout, because a driver may respond only with its first report.
    pub(crate) async fn watch_health(&self) -> Result<Streaming<v1alpha1::NodeWatchResourcesResponse>, Status> {
        let mut client = DraResourceHealthClient::new(self.channel.clone());
        let response = client
            .node_watch_resources(v1alpha1::NodeWatchResourcesRequest {})
            .await?;
        Ok(response.into_inner())
    }

    /// Awaits a call with the timeout, and records its duration.
    async fn finish<T>(
        &self,
        method: &str,
        metrics: &Metrics,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, DraError> {
        let started = Instant::now();
        let result = tokio::time::timeout(CALL_TIMEOUT, call).await;
        let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")));
        // Status code names as in grpc-go.
        let code = match result.as_ref().map_or_else(Status::code, |_| Code::Ok) {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        let path = format!(
            "/k8s.io.kubelet.pkg.apis.dra.{}.DRAPlugin/{method}",
            self.version.name()
        );
        metrics.observe_call(&self.driver, &path, &code, started.elapsed());
        result.map(Response::into_inner).map_err(|status| DraError::Rpc {
            method: method.to_owned(),
            code,
            message: status.message().to_owned(),
        })
    }
}

/// Sends the deadline to the driver. It is a little later than ours, because tonic would report it as `Cancelled`.
fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT + Duration::from_millis(100));
    request
}

/// Checks that a response has a successful result for each claim, and no other.
fn check_results<T>(
    method: &str,
    claims: &[v1::Claim],
    results: &BTreeMap<String, T>,
    error_of: fn(&T) -> &String,
) -> Result<(), DraError> {
    for (uid, result) in results {
        let Some(claim) = claims.iter().find(|claim| claim.uid == *uid) else {
            return Err(DraError::UnknownClaim {
                method: method.to_owned(),
                uid: uid.to_owned(),
            });
        };
        let error = error_of(result);
        if !error.is_empty() {
            return Err(DraError::ClaimFailed {
                method: method.to_owned(),
                name: claim.name.clone(),
                error: error.to_owned(),
            });
        }
    }
    match claims.len().saturating_sub(results.len()) {
        0 => Ok(()),
        skipped => Err(DraError::Skipped {
            method: method.to_owned(),
            skipped,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_supported_service_is_chosen() {
        let negotiate = |names: &[&str]| Version::negotiate(&names.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(
            negotiate(&["v2.DRAPlugin", "v1.DRAPlugin", "v1beta1.DRAPlugin"]),
            Ok(Version::V1)
        );
        assert_eq!(negotiate(&["v1beta1.DRAPlugin"]), Ok(Version::V1beta1));
        assert!(negotiate(&["1.0.0"]).unwrap_err().starts_with("none of services"));
        assert!(negotiate(&[]).unwrap_err().starts_with("empty list"));
    }

    #[test]
    fn response_must_cover_exactly_the_requested_claims() {
        let claims = [v1::Claim {
            namespace: "ns".to_owned(),
            uid: "c1".to_owned(),
            name: "a".to_owned(),
        }];
        let check = |results: &[(&str, &str)]| {
            let results: BTreeMap<String, String> = results
                .iter()
                .map(|(uid, error)| (uid.to_string(), error.to_string()))
                .collect();
            check_results("Call", &claims, &results, |error| error)
                .map_err(|error| error.to_string())
                .err()
                .unwrap_or_default()
        };
        assert_eq!(check(&[("c1", "")]), "");
        assert_eq!(check(&[("c1", "busy")]), "Call failed for ResourceClaim a: busy");
        assert_eq!(check(&[("c2", "")]), "Call returned result for unknown claim UID c2");
        assert_eq!(check(&[]), "Call skipped 1 ResourceClaims");
    }
}
