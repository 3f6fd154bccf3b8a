//! The model's result, which is `survives` in the JSON of `engenho status`.

use serde::{Deserialize, Serialize};

/// The name of an object that the caller may not see.
const HIDDEN: &str = "(hidden)";

/// Whether a loss is survived, from the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Something is lost, or stops until a person acts.
    No,
    /// Nothing is known to stop, but something cannot be predicted.
    Unknown,
    /// Everything continues, or comes back by itself.
    Yes,
}

/// The quorum after a loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Quorum {
    /// Writes go on.
    Kept,
    /// Writes stop, and nothing fails over.
    Lost,
    /// It depends on an unhealthy voter, or on a transition.
    Unknown,
}

/// The fate of one object, from the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Its data is gone.
    Lost,
    /// It is down until the machine returns or a person acts.
    Stops,
    /// It is interrupted, and may or may not come back.
    Unknown,
    /// It is interrupted, and comes back on another machine.
    Returns,
    /// It keeps serving, with fewer pods.
    Reduced,
    /// It keeps serving.
    Continues,
}

/// The reason for an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// No other member has a replica of the store.
    OnlyReplica,
    /// The volume is meant to have one copy.
    SingleCopy,
    /// The other copies of a replicated volume are not in sync, or are down.
    LastCopy,
    /// No other machine has the snapshot.
    SoleSnapshot,
    /// No other machine and no registry has the image.
    SoleImage,
    /// The pod needs a volume or an image that is lost.
    NeedsLostData,
    /// Nothing fails over without a quorum.
    NoQuorum,
    /// The member is reached only through the lost machine.
    CutOff,
    /// Nothing replaces the pod on another machine.
    NotReplaced,
    /// The other machines lack resources.
    NoRoom,
    /// The pod's placement rules exclude the other machines.
    PlacementRules,
    /// All ready replicas are on the lost machine.
    SameMachine,
    /// No other member can hold the virtual IP.
    NoHolder,
    /// The outcome depends on something that the model does not know, or on a cause of a later release.
    #[serde(other)]
    Unpredictable,
}

/// The effect of a machine's loss on one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// `KIND/NAME`, as in a finding.
    pub subject: String,
    /// The object's namespace, or an empty string.
    pub namespace: String,
    /// Its fate.
    pub outcome: Outcome,
    /// `None` if all goes well.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub cause: Option<Cause>,
    /// Details of the cause; may be empty.
    pub reason: String,
    /// Machines that can take it. The scheduler may also choose another that fits.
    pub to: Vec<String>,
}

impl Effect {
    pub(crate) fn new(subject: String, namespace: &str, outcome: Outcome) -> Self {
        Self {
            subject,
            namespace: namespace.to_owned(),
            outcome,
            cause: None,
            reason: String::new(),
            to: Vec::new(),
        }
    }

    pub(crate) fn because(self, cause: Cause, reason: impl Into<String>) -> Self {
        Self {
            cause: Some(cause),
            reason: reason.into(),
            ..self
        }
    }

    pub(crate) fn verdict(&self) -> Verdict {
        match self.outcome {
            Outcome::Lost | Outcome::Stops => Verdict::No,
            Outcome::Unknown => Verdict::Unknown,
            Outcome::Returns | Outcome::Reduced | Outcome::Continues => Verdict::Yes,
        }
    }
}

/// The effects of one machine's loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The machine's name.
    pub name: String,
    /// The worst of the quorum and all effects, including omitted ones.
    pub verdict: Verdict,
    /// The quorum without the machine.
    pub quorum: Quorum,
    /// Members that can take its vote.
    pub successors: Vec<String>,
    /// The effects, the worst first.
    pub effects: Vec<Effect>,
    /// Number of further effects.
    pub omitted: usize,
}

/// The effects of each machine's loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The worst verdict of any machine.
    pub verdict: Verdict,
    /// The verdict as one clause.
    pub summary: String,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
    /// The machines that are up, by name.
    pub machines: Vec<Loss>,
}

impl Report {
    /// Hides the objects of other namespaces, and all images, but keeps their outcomes.
    pub fn restrict(&mut self, is_visible: impl Fn(&str) -> bool) {
        for effect in self.machines.iter_mut().flat_map(|loss| &mut loss.effects) {
            let kind = effect.subject.split('/').next().unwrap_or_default();
            let is_hidden = match effect.namespace.as_str() {
                "" => effect.cause == Some(Cause::SoleImage),
                namespace => !is_visible(namespace),
            };
            if is_hidden {
                effect.subject = format!("{kind}/{HIDDEN}");
                effect.namespace.clear();
                effect.reason.clear();
            }
        }
    }
}
