//! CertificateSigningRequest (CSR) controllers: approver of kubelet client certificates, signer, and cleaner.

mod authority;
mod certificate;
mod plan;
mod request;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Kind, Reconciler, Requeue, TypedClient, Watches, path_of,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::Value;

pub use self::authority::{Authority, AuthorityError};
use self::certificate::{CertificateError, CertificateTerms};
use self::request::ParsedCsr;

/// Upstream's ServiceAccount for the CSR controllers.
const ACCOUNT: &str = "certificate-controller";

/// Approves CSRs for kubelet client certificates if a SubjectAccessReview authorizes the requester.
pub(crate) struct Approver {
    context: ControllerContext,
    objects: TypedClient,
    /// CSRs whose requester was not authorized. They are requeued when RBAC changes.
    refused: Arc<Mutex<BTreeSet<Key>>>,
}

impl Approver {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(ACCOUNT),
            refused: Arc::default(),
        }
    }
}

impl Reconciler for Approver {
    const NAME: &'static str = "certificatesigningrequest-approving-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<CertificateSigningRequest>();
        let (refused, queue) = (self.refused.clone(), on.queue().clone());
        on.cache().subscribe_raw(move |change, _| {
            if change.key.starts_with(storage_key::RBAC_GROUP) {
                refused.lock().iter().for_each(|key| queue.add(key.clone()));
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let request = self
            .context
            .cache
            .get::<CertificateSigningRequest>(key)
            .filter(|request| plan::is_pending(request));
        let asked = request
            .as_ref()
            .and_then(|request| ParsedCsr::read(&request::der(request).ok()?).ok());
        let (Some(request), Some(asked)) = (request, asked) else {
            self.refused.lock().remove(key);
            return Ok(Requeue::OnChange);
        };
        let approval_rules = plan::approval_rules(&request, &asked);
        let is_kubelet = !approval_rules.is_empty();
        for rule in approval_rules {
            let review = plan::review(&request, rule);
            let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
            let answer = self.objects.client().create(path, &review).await?;
            if answer["status"]["allowed"] != true {
                continue;
            }
            let now = self.context.now_unix_ms();
            let approved = plan::with_condition(&request, "Approved", "AutoApproved", rule.message, now);
            let path = path_of::<CertificateSigningRequest>(key, "/approval");
            self.objects.client().replace(&path, &value(&approved)?).await?;
            self.refused.lock().remove(key);
            return Ok(Requeue::OnChange);
        }
        if is_kubelet {
            self.refused.lock().insert(key.clone());
        }
        Ok(Requeue::OnChange)
    }
}

/// Signs approved CSRs for the built-in `kubernetes.io` signers.
pub(crate) struct Signer {
    context: ControllerContext,
    objects: TypedClient,
    authority: Arc<dyn Authority>,
}

impl Signer {
    pub(crate) fn new(context: &ControllerContext, authority: Arc<dyn Authority>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(ACCOUNT),
            authority,
        }
    }

    /// Issues a PEM certificate. The inner error is a permanent rejection; the outer error is retried.
    fn issue(&self, request: &CertificateSigningRequest) -> Result<Result<String, String>, ControlError> {
        let usages = request.spec.usages.as_deref().unwrap_or_default();
        let now_s = i64::try_from(self.context.now_unix_ms() / 1000).unwrap_or(i64::MAX);
        let (not_before_s, not_after_s) = plan::validity(request.spec.expiration_seconds, now_s);
        let mut serial = [0; 16];
        let random = SystemRandom::new().fill(&mut serial);
        random.map_err(|_| csr_error("failed to generate a random serial number"))?;
        let terms = CertificateTerms {
            usages,
            not_before_s,
            not_after_s,
            serial,
        };
        let der = request::der(request).map_err(csr_error)?;
        match certificate::issue(&der, &terms, &*self.authority) {
            Ok(issued) => Ok(Ok(certificate::pem(&issued))),
            Err(error @ (CertificateError::Request(_) | CertificateError::Usage(_))) => Ok(Err(error.to_string())),
            Err(error) => Err(csr_error(error)),
        }
    }
}

impl Reconciler for Signer {
    const NAME: &'static str = "certificatesigningrequest-signing-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<CertificateSigningRequest>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let request = self.context.cache.get::<CertificateSigningRequest>(key);
        let Some(request) = request.filter(|request| plan::needs_signing(request)) else {
            return Ok(Requeue::OnChange);
        };
        let asked = request::der(&request)
            .and_then(|der| ParsedCsr::read(&der))
            .map_err(csr_error)?;
        let usages = request.spec.usages.as_deref().unwrap_or_default();
        let Some(verdict) = request::validate(&request.spec.signer_name, &asked, usages) else {
            return Ok(Requeue::OnChange);
        };
        let outcome = match verdict {
            Ok(()) => self.issue(&request)?,
            refusal => refusal.map(|()| String::new()),
        };
        let judged = match outcome {
            Ok(pem) => {
                let mut signed = (*request).clone();
                signed.status.get_or_insert_default().certificate = Some(ByteString(pem.into_bytes()));
                signed
            }
            Err(refusal) => {
                let now = self.context.now_unix_ms();
                plan::with_condition(&request, "Failed", "SignerValidationFailure", &refusal, now)
            }
        };
        self.objects.replace_status(&judged).await?;
        Ok(Requeue::OnChange)
    }
}

/// Deletes old and expired CSRs.
pub(crate) struct Cleaner {
    context: ControllerContext,
    objects: TypedClient,
}

impl Cleaner {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(ACCOUNT),
        }
    }
}

impl Reconciler for Cleaner {
    const NAME: &'static str = "certificatesigningrequest-cleaner-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<CertificateSigningRequest>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let request = self.context.cache.get::<CertificateSigningRequest>(key);
        let request = request.filter(|request| request.metadata.deletion_timestamp.is_none());
        let Some(request) = request else {
            return Ok(Requeue::OnChange);
        };
        let Some(at) = plan::expires_at(&request, self.objects.features().version()) else {
            return Ok(Requeue::OnChange);
        };
        let now = self.context.now_unix_ms();
        if at > now {
            return Ok(Requeue::After(Duration::from_millis(at - now)));
        }
        let how = Delete {
            uid: request.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<CertificateSigningRequest>(key, &how).await?;
        Ok(Requeue::OnChange)
    }
}

fn csr_error(error: impl std::fmt::Display) -> ControlError {
    ControlError::Other {
        what: format!("failed to process CertificateSigningRequest: {error}"),
    }
}

fn value(request: &CertificateSigningRequest) -> Result<Value, ControlError> {
    let text = request.to_json().map_err(csr_error)?;
    serde_json::from_str(&text).map_err(csr_error)
}
