//! Tokens of joining machines: they sign the cluster's public information, and go when their time is over.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Watching};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};

/// Where the Secrets are.
const SECRETS: &str = "kube-system";
/// Where the public information is.
const INFO: (&str, &str) = ("kube-public", "cluster-info");

fn is_token(key: &Key, secret: &Secret) -> bool {
    &*key.namespace == SECRETS && secret.type_.as_deref() == Some(plan::SECRET_TYPE)
}

/// Signs the cluster's public information with each token.
pub(crate) struct BootstrapSigner {
    frame: Frame,
    objects: Objects,
}

impl BootstrapSigner {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
        }
    }
}

impl Reconciler for BootstrapSigner {
    const NAME: &'static str = "bootstrap-signer";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        let info = Key::new(INFO.0, INFO.1);
        let of_secret = info.clone();
        on.keys::<ConfigMap>(move |change, _| {
            if change.key == info {
                vec![info.clone()]
            } else {
                Vec::new()
            }
        });
        on.keys::<Secret>(move |change, _| {
            let is_token = change.states().any(|secret| is_token(&change.key, secret));
            if is_token { vec![of_secret.clone()] } else { Vec::new() }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let Some(info) = cache.get::<ConfigMap>(key) else {
            return Ok(Next::OnChange);
        };
        let secrets = cache.within::<Secret>(SECRETS);
        if let Some(signed) = plan::signed(&info, secrets.iter().map(|secret| &**secret), self.frame.now_unix_ms()) {
            self.objects.replace(&signed).await?;
        }
        Ok(Next::OnChange)
    }
}

/// Deletes tokens whose time is over.
pub(crate) struct TokenCleaner {
    frame: Frame,
    objects: Objects,
}

impl TokenCleaner {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
        }
    }
}

impl Reconciler for TokenCleaner {
    const NAME: &'static str = "token-cleaner";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Secret>(|change, _| {
            let is_token = change
                .after
                .as_ref()
                .is_some_and(|secret| is_token(&change.key, secret));
            if is_token { vec![change.key.clone()] } else { Vec::new() }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let secret = self
            .frame
            .cache
            .get::<Secret>(key)
            .filter(|secret| is_token(key, secret));
        let Some(secret) = secret else {
            return Ok(Next::OnChange);
        };
        let Some(at) = plan::ends_at(&secret) else {
            return Ok(Next::OnChange);
        };
        let now = self.frame.now_unix_ms();
        if at > now {
            return Ok(Next::After(Duration::from_millis(at - now)));
        }
        let how = Delete {
            uid: secret.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<Secret>(key, &how).await?;
        Ok(Next::OnChange)
    }
}
