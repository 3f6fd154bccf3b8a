//! The exchange with an ACME server (RFC 8555), with HTTP-01 challenges.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engenho_gateway_config::{Challenge, Entry, Key, KeyPair};
use http_body_util::BodyExt;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, NewAccount,
    NewOrder, OrderStatus, RetryPolicy,
};
use k8s_openapi::api::core::v1::ConfigMap;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::error::AcmeError;
use crate::feed::Feed;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// A token has 128 bits or more in base64url. Members get it with their configuration.
const TOKEN_BYTES_MAX: usize = 256;
/// Failed names whose errors are reported.
const REASONS_MAX: usize = 8;
/// Time for all members to get a challenge. After that the order goes ahead without the slow ones.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of an ACME server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub directory: String,
    email: Option<String>,
    /// CAs that are trusted besides the host's.
    ca_pem: Arc<str>,
}

impl Server {
    pub fn of(settings: &ConfigMap) -> Self {
        let field = |name: &str| {
            Some(
                settings
                    .data
                    .as_ref()?
                    .get(name)?
                    .trim_start_matches('\u{feff}')
                    .trim()
                    .to_owned(),
            )
        };
        Self {
            directory: field("directory").unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
            email: field("email").filter(|email| !email.is_empty()),
            ca_pem: field("ca.crt").unwrap_or_default().into(),
        }
    }

    /// Opens the stored account, or creates one. For a new one, it also returns the credentials to store.
    pub async fn account(&self, credentials: Option<&[u8]>) -> Result<(Account, Option<Vec<u8>>), AcmeError> {
        if !self.directory.starts_with("https://") || self.directory.parse::<http::Uri>().is_err() {
            return Err(AcmeError::Directory(self.directory.clone()));
        }
        let builder = Account::builder_with_http(Box::new(CheckedDirectory(self.http()?)));
        let failed = |error: instant_acme::Error| AcmeError::Account {
            directory: self.directory.clone(),
            source: Box::new(error),
        };
        if let Some(json) = credentials {
            let credentials = serde_json::from_slice(json).map_err(AcmeError::DamagedAccount)?;
            return Ok((builder.from_credentials(credentials).await.map_err(failed)?, None));
        }
        let contact = self.email.as_ref().map(|email| format!("mailto:{email}"));
        let new = NewAccount {
            contact: &Vec::from_iter(contact.as_deref()),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder
            .create(&new, self.directory.clone(), None)
            .await
            .map_err(failed)?;
        Ok((account, Some(serde_json::to_vec(&credentials)?)))
    }

    fn http(&self) -> Result<Http, AcmeError> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(self.ca_pem.as_bytes()).flatten());
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = tls
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .https_only(true);
        Ok(Http(builder.user_agent("engenho").timeout(REQUEST_TIMEOUT).build()?))
    }
}

struct Http(reqwest::Client);

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.0.clone();
        let exchange = async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = client.request(head.method, head.uri.to_string()).headers(head.headers);
            let mut response = request.body(body.to_bytes()).send().await?;
            let mut body = BytesMut::new();
            while let Some(chunk) = response.chunk().await? {
                body.extend_from_slice(&chunk);
                if body.len() > RESPONSE_BYTES_MAX {
                    return Err(AcmeError::ResponseTooLarge);
                }
            }
            Ok(BytesResponse {
                parts: http::Response::from(response).into_parts().0,
                body: Box::new(body.freeze()),
            })
        };
        Box::pin(async {
            exchange
                .await
                .map_err(|error: AcmeError| instant_acme::Error::Other(error.with_causes().into()))
        })
    }
}

/// Rejects a directory whose `newNonce` is not a URL, on which instant-acme would panic.
pub struct CheckedDirectory<H>(pub H);

impl<H: HttpClient> HttpClient for CheckedDirectory<H> {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        // All other requests are POST or HEAD.
        let (is_directory, response) = (request.method() == http::Method::GET, self.0.request(request));
        Box::pin(async move {
            let mut response = response.await?;
            if is_directory {
                let body = response.body.into_bytes().await.map_err(instant_acme::Error::Other)?;
                let directory: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let nonce = directory["newNonce"].as_str();
                if nonce.is_none_or(|url| url.parse::<http::Uri>().is_err()) {
                    return Err("the response is not an ACME directory with a valid newNonce URL".into());
                }
                response.body = Box::new(body);
            }
            Ok(response)
        })
    }
}

/// The challenges that members answer, until this is dropped.
struct Published<'a>(&'a Feed, Vec<Key>);

impl Drop for Published<'_> {
    fn drop(&mut self) {
        for key in &self.1 {
            self.0.set_challenge(key, None);
        }
    }
}

/// Gets a certificate with a new key. `members` are those that may receive the server's requests.
pub async fn order(
    account: &Account,
    hosts: &BTreeSet<String>,
    gateway: &str,
    feed: &Feed,
    members: &[String],
) -> Result<KeyPair, AcmeError> {
    let identifiers: Vec<Identifier> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    let (mut published, mut authorizations) = (Published(feed, Vec::new()), order.authorizations());
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let mut challenge = authorization
            .challenge(ChallengeType::Http01)
            .ok_or(AcmeError::NoChallenge)?;
        if challenge.token.len() > TOKEN_BYTES_MAX || published.1.len() >= hosts.len() {
            return Err(AcmeError::ChallengeLimit);
        }
        // Orders for the same name may share a token, and each removes only its own entry.
        let key = Key::from(format!("challenge/{:016x}", fastrand::u64(..)));
        let answer = Challenge {
            gateway: gateway.to_owned(),
            token: challenge.token.clone(),
            response: challenge.key_authorization().as_str().to_owned(),
        };
        feed.set_challenge(&key, Some(Entry::Challenge(answer)));
        published.1.push(key);
        let _ = tokio::time::timeout(PUBLISH_TIMEOUT, feed.applied_by(members)).await;
        challenge.set_ready().await?;
    }
    let patience = RetryPolicy::new().timeout(Duration::from_secs(90));
    if !matches!(order.poll_ready(&patience).await, Ok(OrderStatus::Ready)) {
        let (mut reasons, mut authorizations) = (Vec::new(), order.authorizations());
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let errors = authorization
                .refresh()
                .await?
                .challenges
                .iter()
                .filter_map(|challenge| challenge.error.as_ref());
            reasons.extend(errors.map(ToString::to_string).take(1));
            if reasons.len() >= REASONS_MAX {
                break;
            }
        }
        return Err(AcmeError::NotValidated(reasons.join("; ")));
    }
    let key = rcgen::KeyPair::generate()?;
    let mut request = rcgen::CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
    request.distinguished_name = rcgen::DistinguishedName::new();
    order.finalize_csr(request.serialize_request(&key)?.der()).await?;
    Ok(KeyPair {
        chain_pem: order.poll_certificate(&patience).await?,
        key_pem: key.serialize_pem(),
    })
}
