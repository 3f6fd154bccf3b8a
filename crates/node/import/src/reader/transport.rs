//! Authenticated GET requests to the server of a kubeconfig. No other method can be sent.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use data_encoding::BASE64_MIME;
use engenho_admin::remote::KubeContext;
use foundation::input;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Limited};
use kube::client::{AuthError, ConfigExt};
use kube::config::KubeconfigError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const USER_AGENT: &str = concat!("engenho-import/", env!("CARGO_PKG_VERSION"));

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct Transport {
    /// The server's URL, without a trailing slash.
    pub server: String,
    client: Client,
}

#[derive(Clone)]
enum Client {
    Kube(kube::Client),
    /// For the X.509 v1 client certificates of MicroK8s, which kube refuses to load.
    OldCertificate(reqwest::Client),
}

impl Transport {
    pub async fn open(context: &KubeContext) -> anyhow::Result<Self> {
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
            Ok(client) => Ok(Client::Kube(client)),
            Err(kube::Error::RustlsTls(error)) if error.to_string().contains("UnsupportedCertVersion") => {
                with_old_certificate(config).map(Client::OldCertificate)
            }
            Err(error) => Err(anyhow!(describe(&error))),
        };
        let client = client.with_context(|| {
            format!("failed to use the credentials in {path}: check them with `kubectl --kubeconfig {path} get nodes`")
        })?;
        Ok(Self { server, client })
    }

    /// Sends a GET. A body of more than `bytes_max` fails with [`http_body_util::LengthLimitError`].
    pub async fn get(&self, path: &str, bytes_max: usize) -> Result<Response<Bytes>, BoxError> {
        let request = Request::builder()
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, USER_AGENT);
        let (head, body) = match &self.client {
            Client::Kube(client) => {
                let (head, body) = client
                    .send(request.uri(path).body(Bytes::new().into())?)
                    .await?
                    .into_parts();
                (head, Limited::new(body, bytes_max).collect().await?)
            }
            Client::OldCertificate(client) => {
                let request = request.uri(format!("{}{path}", self.server)).body(Bytes::new())?;
                let (head, body) =
                    Response::<reqwest::Body>::from(client.execute(request.try_into()?).await?).into_parts();
                (head, Limited::new(body, bytes_max).collect().await?)
            }
        };
        Ok(Response::from_parts(head, body.to_bytes()))
    }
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

/// Builds a client that presents its certificate without parsing it. The server is verified as usual.
fn with_old_certificate(mut config: kube::Config) -> anyhow::Result<reqwest::Client> {
    let user = serde_json::to_value(std::mem::take(&mut config.auth_info))?;
    if config.tls_server_name.is_some() || !user["as"].is_null() {
        bail!("an X.509 v1 client certificate works only without `tls-server-name` and `as`");
    }
    let pem = |field: &str| match (user[format!("{field}-data")].as_str(), user[field].as_str()) {
        (Some(data), _) => Ok(BASE64_MIME.decode(data.as_bytes())?),
        (None, Some(file)) => Ok(input::read(file, input::FILE_BYTES_MAX)?),
        (None, None) => Err(anyhow!("an X.509 v1 client certificate needs `{field}`")),
    };
    let chain = CertificateDer::pem_slice_iter(&pem("client-certificate")?).collect::<Result<_, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(&pem("client-key")?)?;
    let mut tls = config.rustls_client_config()?;
    let key = tls.crypto_provider().key_provider.load_private_key(key)?;
    tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .no_proxy();
    if let Some(proxy) = &config.proxy_url {
        builder = builder.proxy(reqwest::Proxy::all(proxy.to_string())?);
    }
    Ok(builder.build()?)
}
