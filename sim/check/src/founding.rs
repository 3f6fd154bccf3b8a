//! Founding: at most one cluster ever forms from a join secret (docs/DISTRIBUTED.md).
//!
//! Only runs with a join secret have such observations, so they are not part of the [`Record`](crate::record::Record).

use revoada_core::ClusterId;

use crate::Violation;
use crate::record::Timestamp;

/// Name of the invariant.
pub const NAME: &str = "one cluster: at most one cluster ever forms from a join secret";

/// Name of the violation of a run whose machines do not form their cluster in time.
pub const LIVENESS: &str = "formation: machines with a join secret become members once they reach each other";

/// The start of a member.
#[derive(Debug, Clone, Copy)]
pub struct MemberStart {
    /// Time of the start.
    pub at: Timestamp,
    /// The machine.
    pub machine: u16,
    /// The member's cluster.
    pub cluster: ClusterId,
}

/// Returns the first start in another cluster than the earliest one.
pub fn check(starts: &[MemberStart]) -> Result<(), Violation> {
    let Some((first, other)) = starts
        .first()
        .and_then(|first| Some((first, starts.iter().find(|start| start.cluster != first.cluster)?)))
    else {
        return Ok(());
    };
    Err(Violation {
        invariant: NAME,
        message: format!(
            "machine {} runs in cluster {}, but machine {} ran in cluster {}",
            other.machine,
            other.cluster.short(),
            first.machine,
            first.cluster.short()
        ),
        at: Some(other.at),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_cluster_is_detected_also_on_the_same_machine() {
        let start = |machine, cluster| MemberStart {
            at: Timestamp::default(),
            machine,
            cluster: ClusterId([cluster; 32]),
        };
        assert!(check(&[start(0, 1), start(1, 1), start(0, 1)]).is_ok());
        assert!(check(&[start(0, 1), start(1, 1), start(0, 2)]).is_err());
    }
}
