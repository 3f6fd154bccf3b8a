//! A command's side of a VolumeSwitch. The leader replaces the objects, so the command may end at any time.

use std::convert::Infallible;
use std::time::Duration;

use engenho_client::{Api, Client, Patch, Payload, Selector, only_uid};
use engenho_volume_api::{ClaimRef, SavedBinding, SwitchCommit, SwitchPhase, SwitchSpec, VolumeSwitch};
use http::Method;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::VolumeError;
use crate::api::with_timeout;

const POLL: Duration = Duration::from_millis(25);
/// The pause before a commit with an unknown outcome is sent again.
const COMMIT_RETRY: Duration = Duration::from_millis(500);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for the leader to accept or end a switch. It covers an election, and the wait before a rollback.
const DEADLINE: Duration = Duration::from_secs(90);
const UPGRADE: &str = "finish the upgrade of the control members";

/// A VolumeSwitch that this process follows.
pub struct Switch {
    api: Api<VolumeSwitch>,
    object: Box<VolumeSwitch>,
}

/// Lists the VolumeSwitches. A member of an earlier release has none.
///
/// # Errors
/// The request failed.
pub async fn list(client: &Client) -> Result<Vec<VolumeSwitch>, VolumeError> {
    with_timeout(async {
        match client.custom::<VolumeSwitch>("").list(&Selector::all()).await {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            listed => listed,
        }
    })
    .await
}

/// Asks whether a switch would be admitted, before a command changes anything.
///
/// # Errors
/// A member of an earlier release would refuse or ignore it, or the request failed.
pub async fn check_admission(client: &Client) -> Result<(), VolumeError> {
    let version = VolumeSwitch::API_VERSION;
    let path = format!("/apis/{version}/{}?dryRun=All", VolumeSwitch::URL_PATH_SEGMENT);
    let probe =
        json!({"apiVersion": version, "kind": VolumeSwitch::KIND, "metadata": {"generateName": "check-"}, "spec": {}});
    let created = client.request(Method::POST, &path, Some(Payload::Json(probe.to_string())));
    require_kind(created).await.map(drop)
}

/// Awaits the creation of a VolumeSwitch.
async fn require_kind<T>(create: impl Future<Output = engenho_client::Result<T>>) -> Result<T, VolumeError> {
    let created = with_timeout(async {
        match create.await {
            Err(error) if error.is_not_found() => Ok(None),
            created => created.map(Some),
        }
    });
    let unknown = || VolumeError::Invalid(format!("the API server does not know VolumeSwitches: {UPGRADE}"));
    created.await?.ok_or_else(unknown)
}

/// Has the leader create `new`, in place of `old` if there is one, and waits until it is bound. No data is deleted.
///
/// # Errors
/// The switch was undone, or has not ended in time.
pub async fn rebind(
    client: &Client,
    old: Option<&PersistentVolume>,
    new: &PersistentVolume,
) -> Result<(), VolumeError> {
    let owner = new.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let claim = owner.and_then(|owner| {
        Some(ClaimRef {
            namespace: owner.namespace.clone()?,
            name: owner.name.clone()?,
            uid: owner.uid.clone().filter(|uid| !uid.is_empty())?,
        })
    });
    let spec = SwitchSpec {
        claim: claim.unwrap_or_default(),
        replaces: old.and_then(|old| old.metadata.uid.clone()).unwrap_or_default(),
        ..SwitchSpec::default()
    };
    let commit = SwitchCommit {
        new: SavedBinding::new(new, None),
        former: old.map(|old| SavedBinding::new(old, None)),
    };
    let name = new.metadata.name.as_deref().unwrap_or_default();
    let switch = Box::pin(Switch::begin(client, name, spec)).await?;
    Box::pin(switch.commit(&commit)).await.map(drop)
}

impl Switch {
    /// Follows a switch that an earlier command has begun.
    pub fn existing(client: &Client, object: VolumeSwitch) -> Self {
        Self {
            api: client.custom(""),
            object: Box::new(object),
        }
    }

    /// Creates the switch of the PersistentVolume `name`, and waits until the leader has accepted it.
    ///
    /// # Errors
    /// The volume has another switch, or the leader refuses this one or does not know the kind.
    pub async fn begin(client: &Client, name: &str, spec: SwitchSpec) -> Result<Self, VolumeError> {
        let api = client.custom::<VolumeSwitch>("");
        if let Some(earlier) = with_timeout(api.get_opt(name)).await? {
            let earlier = Self::existing(client, earlier);
            earlier.until(VolumeSwitch::has_ended).await?;
            earlier.cancel().await?;
        }
        let mut object = Box::<VolumeSwitch>::default();
        object.metadata.name = Some(name.to_owned());
        object.spec = spec;
        let switch = Self::existing(client, require_kind(api.create(&object)).await?);
        let is_answered = |now: &VolumeSwitch| now.status.phase == SwitchPhase::Copying || now.has_ended();
        let answer = switch.renewing(switch.until(is_answered)).await;
        if matches!(&answer, Ok(Some(now)) if !now.has_ended()) {
            return Ok(switch);
        }
        switch.remove().await;
        Err(match answer {
            Ok(ended) => switch.failure(ended.as_deref()),
            Err(_) => VolumeError::Timeout(format!(
                "the leader has not accepted {}: check `engenho status`, or {UPGRADE}",
                switch.object.title()
            )),
        })
    }

    /// Runs `work`, and meanwhile shows the leader that this process is alive.
    pub async fn renewing<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.renew() => match never {},
        }
    }

    async fn renew(&self) -> Infallible {
        let mut renewals = 0_u64;
        loop {
            sleep(RENEWAL_INTERVAL).await;
            renewals += 1;
            // If the lease ends, the commit fails.
            let _ = self.patch(json!({"renewals": renewals})).await;
        }
    }

    async fn patch(&self, spec: Value) -> Result<(), VolumeError> {
        let patch = json!({"metadata": {"uid": self.object.metadata.uid}, "spec": spec});
        with_timeout(self.api.patch(self.object.name(), Patch::Merge(&patch)))
            .await
            .map(drop)
    }

    /// Sets a field of the spec. It is retried during an election, and fails once the leader has given up the switch.
    async fn set(&self, spec: Value) -> Result<(), VolumeError> {
        let deadline = Instant::now() + VolumeSwitch::LEASE;
        loop {
            let Err(error) = self.patch(spec.clone()).await else {
                return Ok(());
            };
            match self.read().await {
                Ok(Some(now)) if now.spec.commit.is_some() => return Ok(()),
                Ok(now) if now.as_ref().is_none_or(|now| now.status.phase != SwitchPhase::Copying) => {
                    return Err(self.failure(now.as_deref()));
                }
                _ if Instant::now() >= deadline => return Err(error),
                _ => sleep(COMMIT_RETRY).await,
            }
        }
    }

    /// Names the copy that the leader deletes if it undoes the switch. Call it before that copy gets its name.
    ///
    /// # Errors
    /// The leader has given up the switch, or cannot be reached.
    pub async fn declare_copy(&self, copy: &PersistentVolume) -> Result<(), VolumeError> {
        self.set(json!({"copy": SavedBinding::new(copy, None).persistent_volume}))
            .await
    }

    /// Hands the switch over to the leader, and waits for its end. Returns the leader's note, which may be empty.
    ///
    /// # Errors
    /// The switch was undone, or has not ended in time.
    pub async fn commit(&self, commit: &SwitchCommit) -> Result<String, VolumeError> {
        self.set(json!({"commit": commit})).await?;
        match self.end().await? {
            Some(ended) if ended.status.phase == SwitchPhase::Succeeded => Ok(ended.status.message),
            ended => Err(self.failure(ended.as_deref())),
        }
    }

    /// Waits until the switch has ended, and removes it. Returns its last state, unless it was gone.
    ///
    /// # Errors
    /// It has not ended in time.
    pub async fn end(&self) -> Result<Option<Box<VolumeSwitch>>, VolumeError> {
        let ended = self.until(VolumeSwitch::has_ended).await?;
        self.remove().await;
        Ok(ended)
    }

    /// Has the leader undo the switch, unless it has begun to replace objects, and waits for its end.
    ///
    /// # Errors
    /// It has not ended in time.
    pub async fn cancel(&self) -> Result<(), VolumeError> {
        self.remove().await;
        self.until(|_| false).await.map(drop)
    }

    /// Deletes the object. After a failure, the leader does so when the lease ends.
    async fn remove(&self) {
        let only = only_uid(self.object.metadata.uid.clone());
        let _ = with_timeout(self.api.delete(self.object.name(), &only)).await;
    }

    async fn read(&self) -> Result<Option<Box<VolumeSwitch>>, VolumeError> {
        let now = with_timeout(self.api.get_opt(self.object.name())).await?;
        Ok(now
            .filter(|now| now.metadata.uid == self.object.metadata.uid)
            .map(Box::new))
    }

    /// Waits until the switch is in a state, or gone. It outlasts a restart of the member.
    async fn until(&self, is_reached: fn(&VolumeSwitch) -> bool) -> Result<Option<Box<VolumeSwitch>>, VolumeError> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let state = match self.read().await {
                Ok(Some(now)) if !is_reached(&now) => now.summary(),
                Ok(reached) => return Ok(reached),
                Err(error) => format!("failed to follow {} ({error})", self.object.title()),
            };
            if Instant::now() >= deadline {
                return Err(VolumeError::Timeout(format!(
                    "{state}; the leader finishes or undoes it: see `engenho status`"
                )));
            }
            sleep(POLL).await;
        }
    }

    fn failure(&self, last: Option<&VolumeSwitch>) -> VolumeError {
        VolumeError::Invalid(match last {
            Some(last) => last.summary(),
            None => format!("{} has ended meanwhile: see the claim's Events", self.object.title()),
        })
    }
}
