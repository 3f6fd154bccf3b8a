//! Relays: the loss of a member has exactly the effect that `engenho status` warned about before (docs/DISTRIBUTED.md).
//!
//! Only runs with a NAT layout have such observations, so they are not part of the [`Record`](crate::record::Record).

use std::collections::BTreeMap;

use crate::Violation;
use crate::record::Timestamp;

/// Name of the invariant.
pub const NAME: &str = "relays: a lost relay cuts off only those that status named";

/// The crash of a relay in a cluster without other faults.
#[derive(Debug, Clone, Default)]
pub struct RelayLoss {
    /// Time of the crash.
    pub at: Timestamp,
    /// The machines that the leader expected to be cut off, or `None` if it expected to lose the quorum.
    pub predicted: Option<Vec<u16>>,
    /// For each other machine, whether it had a leader with a quorum some time later.
    pub has_quorum: BTreeMap<u16, bool>,
}

/// Returns the first machine whose fate differs from the prediction.
pub fn check(losses: &[RelayLoss]) -> Result<(), Violation> {
    for loss in losses {
        for (machine, has_quorum) in &loss.has_quorum {
            if *has_quorum
                != loss
                    .predicted
                    .as_ref()
                    .is_some_and(|cut_off| !cut_off.contains(machine))
            {
                let fate = if *has_quorum {
                    "kept its quorum despite"
                } else {
                    "lost its quorum without"
                };
                let message = format!("machine {machine} {fate} a warning");
                return Err(Violation {
                    invariant: NAME,
                    message,
                    at: Some(loss.at),
                });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_false_warnings_are_detected() {
        let holds = |predicted| {
            let has_quorum = [(1, true), (2, false)].into();
            check(&[RelayLoss {
                predicted,
                has_quorum,
                ..RelayLoss::default()
            }])
            .is_ok()
        };
        assert_eq!(
            [Some(vec![2]), Some(vec![]), Some(vec![1, 2]), None].map(holds),
            [true, false, false, false]
        );
    }
}
