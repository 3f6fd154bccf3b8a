//! Legacy ServiceAccount token controller, for Secrets of type `kubernetes.io/service-account-token`.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Key, Reconciler, Requeue, Watches, segment};
use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_authn::{Issuer, Reference, data, legacy};
use tokio::sync::Mutex;

use self::plan::Step;

const ACCOUNTS: &str = storage_key::SERVICE_ACCOUNTS;

/// Populates token Secrets, and deletes them when their ServiceAccount is deleted.
pub(crate) struct Tokens {
    client: Client,
    issuer: Option<Arc<Issuer>>,
    root_ca_pem: Arc<str>,
    /// Cache by storage key. Secrets are encrypted at rest and most hold no token, so unchanged ones are not decrypted
    /// again.
    seen: Mutex<BTreeMap<Vec<u8>, CachedSecret>>,
}

/// Last observed state of a Secret.
#[derive(Clone)]
struct CachedSecret {
    revision: u64,
    token: Option<TokenSecret>,
}

/// Identity of a token Secret and its ServiceAccount.
#[derive(Clone)]
struct TokenSecret {
    namespace: String,
    name: String,
    account: String,
    /// Revision of the ServiceAccount when the Secret was last verified.
    account_revision: Option<u64>,
}

impl TokenSecret {
    fn account_key(&self) -> String {
        format!("{ACCOUNTS}{}/{}", self.namespace, self.account)
    }
}

impl Tokens {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::account(
                deps.api.clone(),
                deps.term,
                Self::NAME,
                engenho_apiserver::roles::TOKEN_CONTROLLER,
            ),
            issuer: ApiServer::of(&deps.api).issuer().cloned(),
            root_ca_pem: deps.root_ca_pem.clone(),
            seen: Mutex::default(),
        }
    }

    /// Reconciles one Secret and returns its new cache entry.
    async fn sync_secret(
        &self,
        key: &[u8],
        before: Option<&CachedSecret>,
        revision: u64,
    ) -> Result<Option<CachedSecret>, ControlError> {
        if let Some(before) = before.filter(|before| before.revision == revision) {
            let is_right = before.token.as_ref().is_none_or(|holder| {
                holder.account_revision.is_some()
                    && self.client.revision_of(&holder.account_key()) == holder.account_revision
            });
            if is_right {
                return Ok(Some(before.clone()));
            }
        }
        let Some((revision, secret)) = self.client.stored_at(key)? else {
            return Ok(None);
        };
        let Some(account) = plan::account(&secret) else {
            return Ok(Some(CachedSecret { revision, token: None }));
        };
        let meta = |field: &str| secret["metadata"][field].as_str().unwrap_or_default().to_owned();
        let mut holder = TokenSecret {
            namespace: meta("namespace"),
            name: meta("name"),
            account: account.to_owned(),
            account_revision: None,
        };
        let found = self.client.stored_at(holder.account_key().as_bytes())?;
        let (account_revision, account) = found.unzip();
        let path = format!(
            "/api/v1/namespaces/{}/secrets/{}",
            segment(&holder.namespace),
            segment(&holder.name)
        );
        let is_outdated = |token: Vec<u8>| {
            let token = String::from_utf8_lossy(&token);
            self.issuer
                .as_ref()
                .is_some_and(|issuer| legacy::is_outdated(issuer, &token))
        };
        let step = match plan::next(&secret, account.as_ref(), &self.root_ca_pem) {
            Step::Keep | Step::Fill { .. } if data(&secret, legacy::TOKEN_KEY).is_some_and(is_outdated) => {
                Step::Fill { needs_token: true }
            }
            step => step,
        };
        match step {
            Step::Keep => holder.account_revision = account_revision,
            Step::Delete => {
                tracing::debug!(
                    namespace = holder.namespace,
                    name = holder.name,
                    "deleting token Secret of a missing ServiceAccount"
                );
                match self.client.delete(&path, &meta("uid")).await {
                    Err(error) if error.is_conflict() => {}
                    done => done?,
                }
            }
            Step::Fill { needs_token } => {
                let token = match (&self.issuer, &account) {
                    (Some(issuer), Some(account)) if needs_token => {
                        let of = Reference::to(account);
                        let issued = legacy::issue(issuer, &holder.namespace, &of, &holder.name);
                        issued.map(Some).map_err(|error| ControlError::Other {
                            what: format!("failed to issue a ServiceAccount token: {error}"),
                        })?
                    }
                    _ => None,
                };
                let filled = plan::fill(&secret, account.as_ref(), &self.root_ca_pem, token.as_deref());
                match self.client.replace(&path, &filled).await {
                    // The Secret changed or was deleted. The watch triggers another reconcile.
                    Err(error) if error.is_conflict() || error.is_not_found() => {}
                    done => drop(done?),
                }
            }
        }
        Ok(Some(CachedSecret {
            revision,
            token: Some(holder),
        }))
    }

    /// Removes a deleted Secret from its ServiceAccount's `secrets` list.
    async fn forget(&self, gone: &TokenSecret) -> Result<(), ControlError> {
        let Some((_, account)) = self.client.stored_at(gone.account_key().as_bytes())? else {
            return Ok(());
        };
        let Some(changed) = plan::without_reference(&account, &gone.name) else {
            return Ok(());
        };
        let path = format!(
            "/api/v1/namespaces/{}/serviceaccounts/{}",
            segment(&gone.namespace),
            segment(&gone.account)
        );
        match self.client.replace(&path, &changed).await {
            Err(error) if error.is_not_found() => Ok(()),
            done => done.map(drop),
        }
    }

    fn listed(&self) -> Result<Vec<(Vec<u8>, u64)>, ControlError> {
        let read = self.client.api().storage().list(storage_key::SECRETS);
        let read = read.map_err(|source| ControlError::Storage {
            what: "list Secrets",
            source,
        })?;
        Ok(read.kvs.iter().map(|kv| (kv.key.to_vec(), kv.mod_revision)).collect())
    }
}

impl Reconciler for Tokens {
    const NAME: &'static str = "tokens-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::SECRETS).prefix(ACCOUNTS);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        if self.issuer.is_none() {
            return Ok(Requeue::Done);
        }
        let cached = &mut *self.seen.lock().await;
        let mut before = std::mem::take(cached);
        let (mut of, mut errors) = (0, Vec::new());
        for (key, revision) in self.listed()? {
            of += 1;
            let last = before.remove(&key);
            match self.sync_secret(&key, last.as_ref(), revision).await {
                Ok(Some(seen)) => drop(cached.insert(key, seen)),
                Ok(None) => drop(last.map(|last| before.insert(key, last))),
                Err(error) => {
                    errors.push(error);
                    if let Some(last) = last {
                        cached.insert(key, CachedSecret { revision: 0, ..last });
                    }
                }
            }
        }
        for (key, seen) in before {
            let Some(holder) = &seen.token else { continue };
            of += 1;
            if let Err(error) = self.forget(holder).await {
                errors.push(error);
                cached.insert(key, seen);
            }
        }
        match ControlError::partial("ServiceAccount token Secrets", of, errors) {
            Some(error) => Err(error),
            None => Ok(Requeue::OnChange),
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_apimachinery::token_secret;
    use serde_json::{Value, json};

    use super::*;

    fn secret() -> Value {
        json!({
            "type": token_secret::TYPE,
            "metadata": {"name": "s", "namespace": "n", "annotations": {token_secret::ACCOUNT_NAME: "bot"}},
        })
    }

    fn account() -> Value {
        json!({"metadata": {"name": "bot", "uid": "u1"}, "secrets": [{"name": "s"}, {"name": "t"}]})
    }

    #[test]
    fn token_secret_is_populated_once() {
        let (secret, account) = (secret(), account());
        assert_eq!(plan::account(&secret), Some("bot"));
        assert_eq!(
            plan::next(&secret, Some(&account), "PEM"),
            Step::Fill { needs_token: true }
        );
        let filled = plan::fill(&secret, Some(&account), "PEM", Some("TOKEN"));
        let data = json!({"ca.crt": "UEVN", "namespace": "bg==", "token": "VE9LRU4="});
        assert_eq!(filled["data"], data);
        assert_eq!(filled["metadata"]["annotations"][token_secret::ACCOUNT_UID], "u1");
        assert_eq!(plan::next(&filled, Some(&account), "PEM"), Step::Keep);
        assert_eq!(
            plan::next(&filled, Some(&account), "NEW"),
            Step::Fill { needs_token: false }
        );
        assert_eq!(
            plan::fill(&filled, Some(&account), "NEW", None)["data"]["token"],
            data["token"]
        );
    }

    #[test]
    fn token_secret_is_deleted_with_its_service_account() {
        let (secret, account) = (secret(), account());
        assert_eq!(plan::next(&secret, None, "PEM"), Step::Delete);
        let filled = plan::fill(&secret, Some(&account), "PEM", Some("TOKEN"));
        let mut another = account.clone();
        another["metadata"]["uid"] = "u2".into();
        assert_eq!(plan::next(&filled, Some(&another), "PEM"), Step::Delete);
        let mut opaque = secret.clone();
        opaque["type"] = "Opaque".into();
        assert_eq!(plan::account(&opaque), None);
        let without = plan::without_reference(&account, "s").expect("changed");
        assert_eq!(without["secrets"], json!([{"name": "t"}]));
        assert_eq!(plan::without_reference(&without, "s"), None);
    }
}
