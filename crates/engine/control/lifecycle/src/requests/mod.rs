//! Requests for certificates: those of kubelets are approved, approved ones are signed, old ones go.

mod authority;
mod certificate;
mod plan;
mod request;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, Delete, Frame, Key, Kind, Next, Objects, Reconciler, Watching, path_of,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::Value;

pub use self::authority::{Authority, AuthorityError};
use self::certificate::{CertificateError, Terms};
use self::request::Asked;

/// Upstream's account for all that is done about requests.
const ACCOUNT: &str = "certificate-controller";
/// Whoever may do what is here.
const POLICY: &str = "/registry/rbac.authorization.k8s.io/";

/// Approves the requests of kubelets for their certificates as clients, if their senders have the right to it.
pub(crate) struct Approver {
    frame: Frame,
    objects: Objects,
    /// Requests whose senders lack the right, which they may yet get.
    refused: Arc<Mutex<BTreeSet<Key>>>,
}

impl Approver {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(ACCOUNT),
            refused: Arc::default(),
        }
    }
}

impl Reconciler for Approver {
    const NAME: &'static str = "certificatesigningrequest-approving-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<CertificateSigningRequest>();
        let (refused, queue) = (self.refused.clone(), on.queue().clone());
        on.cache().subscribe_raw(move |change, _| {
            if change.key.starts_with(POLICY) {
                refused.lock().iter().for_each(|key| queue.add(key.clone()));
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let request = self
            .frame
            .cache
            .get::<CertificateSigningRequest>(key)
            .filter(|request| plan::is_open(request));
        let asked = request
            .as_ref()
            .and_then(|request| Asked::read(&request::der(request).ok()?).ok());
        let (Some(request), Some(asked)) = (request, asked) else {
            self.refused.lock().remove(key);
            return Ok(Next::OnChange);
        };
        let grounds = plan::grounds(&request, &asked);
        let is_kubelet = !grounds.is_empty();
        for ground in grounds {
            let review = plan::review(&request, ground);
            let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
            let answer = self.objects.client().create(path, &review).await?;
            if answer["status"]["allowed"] != true {
                continue;
            }
            let now = self.frame.now_unix_ms();
            let approved = plan::with_condition(&request, "Approved", "AutoApproved", ground.message, now);
            let path = path_of::<CertificateSigningRequest>(key, "/approval");
            self.objects.client().replace(&path, &value(&approved)?).await?;
            self.refused.lock().remove(key);
            return Ok(Next::OnChange);
        }
        if is_kubelet {
            self.refused.lock().insert(key.clone());
        }
        Ok(Next::OnChange)
    }
}

/// Signs approved requests for the signers that Kubernetes has built in.
pub(crate) struct Signer {
    frame: Frame,
    objects: Objects,
    authority: Arc<dyn Authority>,
}

impl Signer {
    pub fn new(frame: &Frame, authority: Arc<dyn Authority>) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(ACCOUNT),
            authority,
        }
    }

    /// The certificate for a request, or why it can have none, ever.
    fn issue(&self, request: &CertificateSigningRequest) -> Result<Result<String, String>, ControlError> {
        let usages = request.spec.usages.as_deref().unwrap_or_default();
        let now_s = i64::try_from(self.frame.now_unix_ms() / 1000).unwrap_or(i64::MAX);
        let (not_before_s, not_after_s) = plan::validity(request.spec.expiration_seconds, now_s);
        let mut serial = [0; 16];
        let random = SystemRandom::new().fill(&mut serial);
        random.map_err(|_| unfit("the operating system gave no random bytes for a serial number"))?;
        let terms = Terms {
            usages,
            not_before_s,
            not_after_s,
            serial,
        };
        let der = request::der(request).map_err(unfit)?;
        match certificate::issue(&der, &terms, &*self.authority) {
            Ok(issued) => Ok(Ok(certificate::pem(&issued))),
            Err(error @ (CertificateError::Request(_) | CertificateError::Usage(_))) => Ok(Err(error.to_string())),
            Err(error) => Err(unfit(error)),
        }
    }
}

impl Reconciler for Signer {
    const NAME: &'static str = "certificatesigningrequest-signing-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<CertificateSigningRequest>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let request = self.frame.cache.get::<CertificateSigningRequest>(key);
        let Some(request) = request.filter(|request| plan::is_to_sign(request)) else {
            return Ok(Next::OnChange);
        };
        let asked = request::der(&request)
            .and_then(|der| Asked::read(&der))
            .map_err(unfit)?;
        let usages = request.spec.usages.as_deref().unwrap_or_default();
        let Some(verdict) = request::judge(&request.spec.signer_name, &asked, usages) else {
            return Ok(Next::OnChange);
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
                let now = self.frame.now_unix_ms();
                plan::with_condition(&request, "Failed", "SignerValidationFailure", &refusal, now)
            }
        };
        self.objects.replace_status(&judged).await?;
        Ok(Next::OnChange)
    }
}

/// Deletes requests that nobody needs any more.
pub(crate) struct Cleaner {
    frame: Frame,
    objects: Objects,
}

impl Cleaner {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(ACCOUNT),
        }
    }
}

impl Reconciler for Cleaner {
    const NAME: &'static str = "certificatesigningrequest-cleaner-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<CertificateSigningRequest>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let request = self.frame.cache.get::<CertificateSigningRequest>(key);
        let request = request.filter(|request| request.metadata.deletion_timestamp.is_none());
        let Some(request) = request else {
            return Ok(Next::OnChange);
        };
        let Some(at) = plan::ends_at(&request) else {
            return Ok(Next::OnChange);
        };
        let now = self.frame.now_unix_ms();
        if at > now {
            return Ok(Next::After(Duration::from_millis(at - now)));
        }
        let how = Delete {
            uid: request.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<CertificateSigningRequest>(key, &how).await?;
        Ok(Next::OnChange)
    }
}

fn unfit(error: impl std::fmt::Display) -> ControlError {
    ControlError::Unfit {
        what: format!("a request for a certificate cannot be served: {error}"),
    }
}

fn value(request: &CertificateSigningRequest) -> Result<Value, ControlError> {
    let text = request.to_json().map_err(unfit)?;
    serde_json::from_str(&text).map_err(unfit)
}
