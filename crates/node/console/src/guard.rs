//! Access control of the console's port, which every local user and web page can reach.
//!
//! The token is sent in a header and not in a cookie, because cookies are shared by all ports of a host.

use std::net::IpAddr;

use http::uri::Authority;
use http::{Request, StatusCode, header};
use regex::Regex;

/// The requests that the pages make. Even with the token, nothing can be changed and no Secret can be read.
const ALLOWED: &str = r"(?x)^(
    GET\ /engenho/v1/(status|chain|compliance)
  | POST\ /engenho/v1/explain
  | GET\ /(context|apis/status\.engenho\.io/(workloads|timeline|lastlogs))
  | GET\ /api/v1/namespaces/[a-z0-9-]+/pods/[a-z0-9][a-z0-9.-]*/log
  | GET\ /api/v1/nodes/[a-z0-9][a-z0-9.-]*/proxy/stats/summary
  | GET\ /apis/snapshot\.storage\.k8s\.io/v1/volumesnapshotcontents
  | GET\ /apis/metrics\.k8s\.io/v1beta1/(namespaces/[a-z0-9-]+/)?(nodes|pods)
  | GET\ /(api/v1|apis/(apps|batch|(storage|(gateway\.)?networking)\.k8s\.io)/v1|apis/(caixa|storage)\.engenho\.io/v1alpha1)/
    (namespaces/[a-z0-9-]+/)?
    ( nodes|pods|events|services|configmaps|persistentvolume(claim)?s|storageclasses|volumes|aplicacoes
    | deployments|(stateful|daemon|replica)sets|(cron)?jobs|ingresses|gateways|(http|grpc|tls|tcp|udp)routes
    )(/[a-z0-9][a-z0-9.-]*)?
)$";

pub(crate) struct Guard {
    pub token: String,
    allowed: Regex,
}

impl Guard {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let mut random = [0; 24];
        getrandom::fill(&mut random).map_err(anyhow::Error::msg)?;
        Ok(Self {
            token: data_encoding::HEXLOWER.encode(&random),
            allowed: Regex::new(ALLOWED)?,
        })
    }

    /// Static assets have no data, and need no token.
    pub(crate) fn check<B>(&self, request: &Request<B>, is_asset: bool) -> Result<(), (StatusCode, &'static str)> {
        let text = |name| {
            request
                .headers()
                .get(name)
                .map(|value| value.to_str().unwrap_or_default())
        };
        let host = text(header::HOST).unwrap_or_default();
        // Any other name may be a web site's, rebound to this machine. The port differs behind `ssh -L`.
        let is_local = host.parse::<Authority>().is_ok_and(|authority| {
            authority.host() == "localhost"
                || authority
                    .host()
                    .trim_matches(['[', ']'])
                    .parse()
                    .is_ok_and(|ip: IpAddr| ip.is_loopback())
        });
        if !is_local || text(header::ORIGIN).is_some_and(|origin| origin.strip_prefix("http://") != Some(host)) {
            return Err((StatusCode::FORBIDDEN, "The console answers only its own pages."));
        }
        let token = text(header::AUTHORIZATION)
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default();
        // These hashes compare in constant time.
        if !is_asset && blake3::hash(token.as_bytes()) != blake3::hash(self.token.as_bytes()) {
            return Err((
                StatusCode::UNAUTHORIZED,
                "Open the whole URL that `engenho ui` printed.",
            ));
        }
        match is_asset
            || self
                .allowed
                .is_match(&format!("{} {}", request.method(), request.uri().path()))
        {
            true => Ok(()),
            false => Err((StatusCode::FORBIDDEN, "The console does not make this request.")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pages_own_reads_are_served() {
        let guard = Guard::new().unwrap();
        for (line, (name, value), expected) in [
            ("GET /api/v1/pods?watch=1", ("host", "[::1]:9"), 200),
            ("POST /engenho/v1/explain", ("origin", "http://localhost:9"), 200),
            ("GET /api/v1/namespaces/a/pods/b/log", ("a", ""), 200),
            ("GET /api/v1/pods", ("authorization", "Bearer "), 401),
            ("GET /api/v1/pods", ("host", "localhost.example.org:9"), 403),
            ("GET /api/v1/pods", ("origin", "http://localhost:10"), 403),
            ("GET /api/v1/pods", ("origin", "null"), 403),
            ("GET /api/v1/secrets", ("a", ""), 403),
            ("GET /api/v1/namespaces/a/pods/b/exec", ("a", ""), 403),
            ("GET /api/v1/namespaces/a/pods/b%2Fproxy", ("a", ""), 403),
            ("GET /apis/apps/v1/namespaces/a/deployments/b", ("a", ""), 200),
            ("GET /apis/storage.k8s.io/v1/storageclasses/a", ("a", ""), 200),
            ("GET /apis/caixa.engenho.io/v1alpha1/aplicacoes", ("a", ""), 200),
            ("GET /apis/metrics.k8s.io/v1beta1/nodes", ("a", ""), 200),
            ("GET /api/v1/namespaces/pods/secrets", ("a", ""), 403),
            ("GET /api/v1/namespaces/a/secrets/pods", ("a", ""), 403),
            ("GET /apis/status.engenho.io/workloads", ("a", ""), 200),
            ("GET /apis/status.engenho.io/timeline?all=true", ("a", ""), 200),
            ("GET /apis/status.engenho.io/objects", ("a", ""), 403),
            ("GET /context", ("authorization", "Bearer "), 401),
            ("GET /api/v1/nodes/a/proxy", ("a", ""), 403),
            ("GET /api/v1/nodes/a/proxy/stats/summary", ("a", ""), 200),
            ("GET /api/v1/nodes/a/proxy/stats/summary/../../pods", ("a", ""), 403),
            ("GET /api/v1/nodes/..", ("a", ""), 403),
            ("DELETE /api/v1/nodes", ("a", ""), 403),
            ("POST /engenho/v1/tickets", ("a", ""), 403),
        ] {
            let (method, uri) = line.split_once(' ').unwrap();
            let request = Request::builder().method(method).uri(uri).header("host", "localhost:9");
            let mut request = request
                .header("authorization", format!("Bearer {}", guard.token))
                .body(())
                .unwrap();
            request.headers_mut().insert(name, value.parse().unwrap());
            assert_eq!(
                guard
                    .check(&request, false)
                    .map_or_else(|(status, _)| status.as_u16(), |()| 200),
                expected,
                "{line} {value}"
            );
        }
    }
}
