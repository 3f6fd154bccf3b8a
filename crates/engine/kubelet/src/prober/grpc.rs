//! The gRPC health check (`grpc.health.v1.Health/Check`), without TLS.

use std::net::IpAddr;
use std::time::Duration;

use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::check::Outcome;
use super::http::authority;

/// `grpc.health.v1.HealthCheckRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// `grpc.health.v1.HealthCheckResponse`.
#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(enumeration = "ServingStatus", tag = "1")]
    status: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
enum ServingStatus {
    Unknown = 0,
    Serving = 1,
    NotServing = 2,
    ServiceUnknown = 3,
}

impl ServingStatus {
    fn name(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Serving => "SERVING",
            Self::NotServing => "NOT_SERVING",
            Self::ServiceUnknown => "SERVICE_UNKNOWN",
        }
    }
}

/// Executes a gRPC probe.
pub(super) async fn check(address: IpAddr, port: u16, service: &str, timeout: Duration) -> Outcome {
    let authority = authority(&address.to_string(), port);
    let endpoint = match Endpoint::from_shared(format!("http://{authority}")) {
        Ok(endpoint) => endpoint,
        Err(error) => return Outcome::Error(error.to_string()),
    };
    let ask = async {
        let channel = match endpoint.connect().await {
            Ok(channel) => channel,
            Err(error) => {
                return Outcome::Failure(format!("error: health rpc probe failed: {}", cause(&error)));
            }
        };
        match call(Grpc::new(channel), service).await {
            Ok(response) => {
                let status = response.status();
                if status == ServingStatus::Serving {
                    return Outcome::Success;
                }
                Outcome::Failure(format!("service unhealthy (responded with \"{}\")", status.name()))
            }
            Err(status) if status.code() == Code::Unimplemented => Outcome::Failure(format!(
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}",
                status.message()
            )),
            Err(status) => Outcome::Failure(format!(
                "error: health rpc probe failed: rpc error: code = {:?} desc = {}",
                status.code(),
                status.message()
            )),
        }
    };
    let late = || {
        let seconds = timeout.as_secs();
        Outcome::Failure(format!("timeout: health rpc did not complete within {seconds}s"))
    };
    tokio::time::timeout(timeout, ask).await.unwrap_or_else(|_| late())
}

async fn call(mut client: Grpc<tonic::transport::Channel>, service: &str) -> Result<HealthCheckResponse, Status> {
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(cause(&error)))?;
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let codec: ProstCodec<HealthCheckRequest, HealthCheckResponse> = ProstCodec::default();
    let response = client.unary(Request::new(request), path, codec).await?;
    Ok(response.into_inner())
}

/// Returns the root cause, which is more useful than "transport error".
fn cause(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}
