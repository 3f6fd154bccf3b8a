//! Bootstrap token controllers: the signer of the ConfigMap `cluster-info`, and the cleaner of expired tokens.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};

/// Namespace of bootstrap token Secrets.
const SECRETS: &str = "kube-system";
/// Namespace and name of the ConfigMap to sign.
const INFO: (&str, &str) = ("kube-public", "cluster-info");

fn is_token(key: &Key, secret: &Secret) -> bool {
    &*key.namespace == SECRETS && secret.type_.as_deref() == Some(plan::SECRET_TYPE)
}

/// Signs `cluster-info` with each bootstrap token.
pub(crate) struct BootstrapSigner {
    context: ControllerContext,
    objects: TypedClient,
}

impl BootstrapSigner {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
        }
    }
}

impl Reconciler for BootstrapSigner {
    const NAME: &'static str = "bootstrap-signer";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        let info = Key::new(INFO.0, INFO.1);
        let of_secret = info.clone();
        on.watches::<ConfigMap>(move |change, _| {
            if change.key == info {
                vec![info.clone()]
            } else {
                Vec::new()
            }
        });
        on.watches::<Secret>(move |change, _| {
            let is_token = change.states().any(|secret| is_token(&change.key, secret));
            if is_token { vec![of_secret.clone()] } else { Vec::new() }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(info) = cache.get::<ConfigMap>(key) else {
            return Ok(Requeue::OnChange);
        };
        let secrets = cache.in_namespace::<Secret>(SECRETS);
        if let Some(signed) = plan::signed(
            &info,
            secrets.iter().map(|secret| &**secret),
            self.context.now_unix_ms(),
        ) {
            self.objects.replace(&signed).await?;
        }
        Ok(Requeue::OnChange)
    }
}

/// Deletes expired bootstrap tokens.
pub(crate) struct TokenCleaner {
    context: ControllerContext,
    objects: TypedClient,
}

impl TokenCleaner {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
        }
    }
}

impl Reconciler for TokenCleaner {
    const NAME: &'static str = "token-cleaner";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Secret>(|change, _| {
            let is_token = change
                .after
                .as_ref()
                .is_some_and(|secret| is_token(&change.key, secret));
            if is_token { vec![change.key.clone()] } else { Vec::new() }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let secret = self
            .context
            .cache
            .get::<Secret>(key)
            .filter(|secret| is_token(key, secret));
        let Some(secret) = secret else {
            return Ok(Requeue::OnChange);
        };
        let Some(at) = plan::expires_at(&secret) else {
            return Ok(Requeue::OnChange);
        };
        let now = self.context.now_unix_ms();
        if at > now {
            return Ok(Requeue::After(Duration::from_millis(at - now)));
        }
        let how = Delete {
            uid: secret.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<Secret>(key, &how).await?;
        Ok(Requeue::OnChange)
    }
}
