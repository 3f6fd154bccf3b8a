//! The exchange with an ACME server (RFC 8555): accounts, orders, and the challenges HTTP-01 and DNS-01.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engenho_gateway_config::{Challenge, Entry, Key};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};

use super::dns::{TxtRecords, Updater};
use super::error::AcmeError;
use super::settings::Server;
use super::transport::{CheckedDirectory, Http, RetryAfter};
use crate::feed::Feed;

/// A token has 128 bits or more in base64url. Members get it with their configuration.
const TOKEN_BYTES_MAX: usize = 256;
/// Failed names whose errors are reported.
const REASONS_MAX: usize = 8;
/// Time for all members to get a challenge. After that the order goes ahead without the slow ones.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_secs(90);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(POLL_TIMEOUT);

fn is_of_type(problem: &Problem, name: &str) -> bool {
    let urn = problem.r#type.as_deref().unwrap_or_default();
    urn.strip_prefix("urn:ietf:params:acme:error:") == Some(name)
}

/// Opens the stored account, or creates one. For a new one, it also returns the credentials to store.
pub(crate) async fn account(
    server: &Server,
    credentials: Option<&[u8]>,
    retry_after: &RetryAfter,
) -> Result<(Account, Option<Vec<u8>>), AcmeError> {
    if !server.directory.starts_with("https://") || server.directory.parse::<http::Uri>().is_err() {
        return Err(AcmeError::Directory(server.directory.clone()));
    }
    let builder = Account::builder_with_http(Box::new(CheckedDirectory(Http::new(&server.ca_pem, retry_after)?)));
    let failed = |error: Error| match error {
        Error::Api(problem) if server.binding.is_none() && is_of_type(&problem, "externalAccountRequired") => {
            AcmeError::BindingRequired
        }
        error => AcmeError::Account {
            directory: server.directory.clone(),
            source: Box::new(error),
        },
    };
    if let Some(json) = credentials {
        let credentials = serde_json::from_slice(json).map_err(AcmeError::DamagedAccount)?;
        return Ok((builder.from_credentials(credentials).await.map_err(failed)?, None));
    }
    let binding = match &server.binding {
        Some(fields) => {
            let id = fields
                .get("key-id")
                .ok_or_else(|| fields.invalid("key-id", "the key ID from the CA"))?;
            Some(ExternalAccountKey::new(id.to_owned(), &fields.base64("hmac-key")?))
        }
        None => None,
    };
    let contact = server.email.as_ref().map(|email| format!("mailto:{email}"));
    let new = NewAccount {
        contact: &Vec::from_iter(contact.as_deref()),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) = builder
        .create(&new, server.directory.clone(), binding.as_ref())
        .await
        .map_err(failed)?;
    Ok((account, Some(serde_json::to_vec(&credentials)?)))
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

/// The means by which an order proves its names.
#[derive(Default)]
pub(crate) struct Solvers {
    /// The names that use DNS-01. All others use HTTP-01.
    pub dns: BTreeMap<String, Updater>,
    /// The frontends that answer HTTP-01.
    pub gateway: String,
}

/// The requests for one certificate.
pub(crate) struct Exchange<'a> {
    pub account: &'a Account,
    pub retry_after: &'a RetryAfter,
    pub hosts: &'a BTreeSet<String>,
    pub solvers: &'a Solvers,
    pub feed: &'a Feed,
    /// The members that may receive the server's requests.
    pub members: &'a [String],
}

impl Exchange<'_> {
    /// Places an order and proves its names. Nothing is issued yet.
    pub(crate) async fn authorize(&self, replaces: Option<CertificateIdentifier<'static>>) -> Result<Order, AcmeError> {
        let mut order = self.place(replaces).await?;
        let _answers = self.publish(&mut order).await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let (kind, name) = self.challenge_for(&authorization.identifier().to_string());
            let mut challenge = authorization.challenge(kind).ok_or(AcmeError::NoChallenge(name))?;
            challenge.set_ready().await?;
        }
        let polled = order.poll_ready(&POLLING).await;
        match polled {
            Ok(OrderStatus::Ready) => self.reject_foreign_proofs(&mut order).await?,
            Err(error) if self.retry_after.get().is_some() => return Err(error.into()),
            _ => return Err(AcmeError::NotValidated(reasons(&mut order).await?)),
        }
        Ok(order)
    }

    fn challenge_for(&self, host: &str) -> (ChallengeType, &'static str) {
        match self.solvers.dns.contains_key(host) {
            true => (ChallengeType::Dns01, "DNS-01"),
            false => (ChallengeType::Http01, "HTTP-01"),
        }
    }

    async fn place(&self, replaces: Option<CertificateIdentifier<'static>>) -> Result<Order, Error> {
        let identifiers: Vec<Identifier> = self.hosts.iter().cloned().map(Identifier::Dns).collect();
        if let Some(old) = replaces {
            let placed = self.account.new_order(&NewOrder::new(&identifiers).replaces(old)).await;
            // A server refuses to replace a certificate twice, as after a restore, or one of another account.
            if placed.is_ok() || self.retry_after.get().is_some() {
                return placed;
            }
        }
        self.account.new_order(&NewOrder::new(&identifiers)).await
    }

    /// Publishes the answers to all challenges, and waits until the server can see them.
    async fn publish(&self, order: &mut Order) -> Result<(Published<'_>, TxtRecords), AcmeError> {
        if order.state().authorizations.len() > self.hosts.len() {
            return Err(AcmeError::ChallengeLimit);
        }
        let (mut published, mut records) = (Published(self.feed, Vec::new()), TxtRecords::default());
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let host = authorization.identifier().to_string();
            let (kind, name) = self.challenge_for(&host);
            let challenge = authorization.challenge(kind).ok_or(AcmeError::NoChallenge(name))?;
            if challenge.token.len() > TOKEN_BYTES_MAX {
                return Err(AcmeError::ChallengeLimit);
            }
            if let Some(updater) = self.solvers.dns.get(&host) {
                records.add(updater, challenge.key_authorization().dns_value()).await?;
                continue;
            }
            // Orders for the same name may share a token, and each removes only its own entry.
            let key = Key::from(format!("challenge/{:016x}", fastrand::u64(..)));
            let answer = Challenge {
                gateway: self.solvers.gateway.clone(),
                token: challenge.token.clone(),
                response: challenge.key_authorization().as_str().to_owned(),
            };
            self.feed.set_challenge(&key, Some(Entry::Challenge(answer)));
            published.1.push(key);
        }
        if !published.1.is_empty() {
            let _ = tokio::time::timeout(PUBLISH_TIMEOUT, self.feed.applied_by(self.members)).await;
        }
        if let Some(propagation) = records.propagation() {
            tokio::time::sleep(propagation).await;
        }
        Ok((published, records))
    }

    /// Fails if DNS-01 proved a name for which this order may not use it.
    ///
    /// All namespaces share one account, and servers reuse an account's authorizations for weeks.
    async fn reject_foreign_proofs(&self, order: &mut Order) -> Result<(), AcmeError> {
        // Polling the order dropped its cached authorizations, so these are current.
        let (mut foreign, mut authorizations) = (None, order.authorizations());
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let host = authorization.identifier().to_string();
            if self.solvers.dns.contains_key(&host) {
                continue;
            }
            let is_by_dns = authorization.challenges.iter().any(|challenge| {
                challenge.r#type == ChallengeType::Dns01 && challenge.status == ChallengeStatus::Valid
            });
            if is_by_dns {
                // The next order then gets a challenge of its own.
                authorization.deactivate().await?;
                foreign = Some(AcmeError::ForeignProof(host));
            }
        }
        foreign.map_or(Ok(()), Err)
    }

    /// Has the certificate issued, and returns its chain.
    pub(crate) async fn finalize(&self, order: &mut Order, key: &rcgen::KeyPair) -> Result<String, AcmeError> {
        let mut request = rcgen::CertificateParams::new(Vec::from_iter(self.hosts.iter().cloned()))?;
        request.distinguished_name = rcgen::DistinguishedName::new();
        order.finalize_csr(request.serialize_request(key)?.der()).await?;
        self.download(order).await
    }

    /// Returns the chain of an earlier order, or `None` if that will never have one.
    pub(crate) async fn resume(&self, url: &str) -> Result<Option<String>, AcmeError> {
        let mut order = match self.account.order(url.to_owned()).await {
            Ok(order) => order,
            Err(Error::Api(problem)) if is_gone(&problem) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if !matches!(order.state().status, OrderStatus::Processing | OrderStatus::Valid) {
            return Ok(None);
        }
        self.download(&mut order).await.map(Some)
    }

    async fn download(&self, order: &mut Order) -> Result<String, AcmeError> {
        let is_processing = order.state().status == OrderStatus::Processing;
        match self.retry_after.get().filter(|_| is_processing) {
            Some(delay) if delay > POLL_TIMEOUT => return Err(AcmeError::TimedOut),
            Some(delay) => tokio::time::sleep(delay).await,
            None => {}
        }
        Ok(order.poll_certificate(&POLLING).await?)
    }
}

/// Returns whether the server has forgotten an order, or it belongs to an earlier account.
fn is_gone(problem: &Problem) -> bool {
    problem.status == Some(404) || is_of_type(problem, "malformed") || is_of_type(problem, "unauthorized")
}

/// Returns the errors of an order's challenges.
async fn reasons(order: &mut Order) -> Result<String, Error> {
    let (mut reasons, mut authorizations) = (Vec::<String>::new(), order.authorizations());
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        let state = authorization.refresh().await?;
        let error = state.challenges.iter().find_map(|challenge| challenge.error.as_ref());
        reasons.extend(error.map(ToString::to_string));
        if reasons.len() >= REASONS_MAX {
            break;
        }
    }
    Ok(reasons.join("; "))
}
