//! Authenticated GET requests to the server of a kubeconfig. No other method can be sent.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use data_encoding::BASE64_MIME;
use engenho_client::KubeContext;
use engenho_client::{BoxError, Client, read_body};
use engenho_http::{Identity, Options, Proxies, Trust};
use foundation::input;
use http::{Request, Response, header};
use kube::client::AuthError;
use kube::config::KubeconfigError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const USER_AGENT: &str = concat!("engenho-import/", env!("CARGO_PKG_VERSION"));

#[derive(Clone)]
pub(super) struct Transport {
    /// The server's URL, without a trailing slash.
    pub server: String,
    /// Private, because it could write.
    client: Client,
}

impl Transport {
    pub(crate) async fn open(context: &KubeContext) -> anyhow::Result<Self> {
        let path = context.path.display();
        let mut config = context.load().await.map_err(|error| match error.downcast_ref() {
            Some(KubeconfigError::CurrentContextNotSet) => anyhow!(
                "the kubeconfig {path} has no current context: choose one with `kubectl config use-context`, or see --help"
            ),
            Some(KubeconfigError::LoadContext(name)) => anyhow!(
                "the kubeconfig {path} has no context {name:?}: see `kubectl --kubeconfig {path} config get-contexts`"
            ),
            _ => error,
        })?;
        if config.cluster_url.scheme().is_none() {
            bail!("the server in the kubeconfig {path} is not a URL: put https:// before it");
        }
        let is_verified = config.cluster_url.scheme_str() == Some("https") && !config.accept_invalid_certs;
        if is_verified && config.root_cert.as_ref().is_some_and(Vec::is_empty) {
            bail!(
                "the CA in the kubeconfig {path} is redacted or invalid: use the output of `kubectl config view --raw`"
            );
        }
        config.connect_timeout = Some(CONNECT_TIMEOUT);
        let server = config.cluster_url.to_string().trim_end_matches('/').to_owned();
        let client = match kube::Client::try_from(config.clone()) {
            Ok(client) => Ok(Client::from(client)),
            // kube refuses to load the X.509 v1 client certificates of MicroK8s.
            Err(kube::Error::RustlsTls(error)) if error.to_string().contains("UnsupportedCertVersion") => {
                with_old_certificate(config).map(|http| over(http, server.clone()))
            }
            Err(error) => Err(anyhow!(describe(&error))),
        };
        let client = client.with_context(|| {
            format!("failed to use the credentials in {path}: check them with `kubectl --kubeconfig {path} get nodes`")
        })?;
        Ok(Self { server, client })
    }

    /// Sends a GET, and reads a body of at most `bytes_max` bytes.
    pub(crate) async fn get(&self, path: &str, bytes_max: usize) -> engenho_client::Result<Response<Bytes>> {
        let request = Request::get(path)
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, USER_AGENT)
            .body(Bytes::new());
        let request = request.map_err(|error| engenho_client::Error::Request(error.to_string()))?;
        let (head, body) = self.client.send(request).await?.into_parts();
        Ok(Response::from_parts(head, read_body(body, bytes_max).await?))
    }
}

/// Returns a client that sends each request to `server` as a GET.
fn over(http: engenho_http::Client, server: String) -> Client {
    Client::new(move |request: Request<Bytes>| {
        let http = http.clone();
        let url = format!("{server}{}", request.uri());
        async move {
            let response = http.get(url).headers(request.into_parts().0.headers).send().await?;
            Ok::<_, BoxError>(Response::<engenho_http::Body>::from(response))
        }
    })
}

/// Returns the root cause of an error, without the output of an exec plugin, which can be a credential.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    match (error.downcast_ref(), error.source()) {
        (Some(AuthError::AuthExecRun { cmd, out }), _) => format!("the exec plugin {cmd} failed ({})", out.status),
        (Some(AuthError::AuthExecParse(_)), _) => "the exec plugin printed no ExecCredential".to_owned(),
        (Some(AuthError::AuthExecStart(error)), _) => {
            format!("the exec plugin did not start (sudo changes PATH): {error}")
        }
        (_, Some(source)) => describe(source),
        (_, None) => error.to_string(),
    }
}

/// Builds a client that can present the certificate. The server is verified as usual.
fn with_old_certificate(mut config: kube::Config) -> anyhow::Result<engenho_http::Client> {
    let user = serde_json::to_value(std::mem::take(&mut config.auth_info))?;
    if config.tls_server_name.is_some() || !user["as"].is_null() {
        bail!("an X.509 v1 client certificate works only without `tls-server-name` and `as`");
    }
    let pem = |field: &str| match (user[format!("{field}-data")].as_str(), user[field].as_str()) {
        (Some(data), _) => Ok(BASE64_MIME.decode(data.as_bytes())?),
        (None, Some(file)) => Ok(input::read(file, input::FILE_BYTES_MAX)?),
        (None, None) => Err(anyhow!("an X.509 v1 client certificate needs `{field}`")),
    };
    let mut options = Options::new(match config.root_cert {
        _ if config.accept_invalid_certs => Trust::Unverified,
        Some(certificates) => Trust::Only(certificates.into_iter().map(Into::into).collect()),
        None => Trust::HostAnd(Vec::new()),
    });
    options.identity = Some(Identity::from_pem(&pem("client-certificate")?, &pem("client-key")?)?);
    options.proxies = match config.proxy_url {
        Some(proxy) => Proxies::only(proxy.to_string())?,
        None => Proxies::default(),
    };
    // The caller limits each request.
    options.stall_timeout = Duration::from_secs(3600);
    Ok(options.client()?)
}
