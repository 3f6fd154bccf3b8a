//! The fields of `engenho status -o json` that tests rely on.

use serde::Deserialize;

/// The parsed status. Other fields are ignored.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StatusReport {
    /// Cluster ID, in hexadecimal.
    pub cluster_id: String,
    /// Recovery epoch.
    pub epoch: u64,
    /// Raft term.
    pub term: u64,
    /// ID of the leader, if one is known.
    pub leader: Option<String>,
    /// True if writes can be committed.
    pub quorum: bool,
    /// The target formation.
    pub formation: Formation,
    /// All members.
    pub members: Vec<MemberRow>,
    /// Role changes in flight.
    pub transitions: Vec<serde_json::Value>,
    /// The chain.
    pub chain: Chain,
}

/// The target numbers of voters and standbys.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Formation {
    /// Number of voters, including witnesses.
    pub voters: usize,
    /// Number of standbys.
    pub standbys: usize,
}

/// The chain.
#[derive(Debug, Clone, Deserialize)]
pub struct Chain {
    /// Number of blocks.
    pub height: u64,
    /// Hash of the latest block, in hexadecimal.
    pub head: String,
    /// Number of sealed blocks.
    pub sealed: u64,
}

/// One member.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberRow {
    /// Member ID, in hexadecimal.
    pub id: String,
    /// Name.
    pub name: String,
    /// True for the member that reported the status.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// `voter`, `standby`, `worker` or `witness`.
    pub role: String,
    /// `alive`, `unhealthy`, `suspect`, `dead`, `left` or `expelled`.
    pub state: String,
    /// API URL.
    pub api: String,
    /// True if the member serves the API.
    pub api_ready: bool,
    /// Index of the last applied log entry.
    pub applied_index: u64,
}

impl MemberRow {
    /// Returns true if the member is alive, even if it is unhealthy.
    pub fn is_alive(&self) -> bool {
        matches!(self.state.as_str(), "alive" | "unhealthy")
    }

    /// Returns true for a voter or a witness.
    pub fn votes(&self) -> bool {
        matches!(self.role.as_str(), "voter" | "witness")
    }

    /// Returns true unless the member has left or was expelled.
    pub fn is_admitted(&self) -> bool {
        !matches!(self.state.as_str(), "left" | "expelled")
    }
}

impl StatusReport {
    /// Returns the member with this name.
    pub fn member(&self, name: &str) -> Option<&MemberRow> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns the name of the leader.
    pub fn leader_name(&self) -> Option<&str> {
        let leader = self.leader.as_deref()?;
        self.members
            .iter()
            .find(|member| member.id == leader)
            .map(|member| member.name.as_str())
    }

    /// Returns the sorted names of the members with this role.
    pub fn names_of(&self, role: &str) -> Vec<&str> {
        let mut names: Vec<_> = self
            .members
            .iter()
            .filter(|of| of.role == role)
            .map(|of| of.name.as_str())
            .collect();
        names.sort_unstable();
        names
    }

    /// Counts the live voting members.
    pub fn live_votes(&self) -> usize {
        self.members
            .iter()
            .filter(|member| member.votes() && member.is_alive())
            .count()
    }

    /// Returns the highest applied index.
    pub fn applied(&self) -> u64 {
        self.members
            .iter()
            .map(|member| member.applied_index)
            .max()
            .unwrap_or(0)
    }

    /// Returns `None` if the cluster has its formation and all members are alive and serve the API. Otherwise returns
    /// the reason.
    pub fn unsettled(&self) -> Option<String> {
        if !self.quorum || self.leader.is_none() {
            return Some("there is no leader with a quorum".into());
        }
        if !self.transitions.is_empty() {
            return Some(format!("a role change is in flight: {:?}", self.transitions));
        }
        for member in self.members.iter().filter(|member| member.is_admitted()) {
            // A witness serves no API.
            if !member.is_alive() || !(member.api_ready || member.role == "witness") {
                return Some(format!(
                    "{} is {} and apiReady is {}",
                    member.name, member.state, member.api_ready
                ));
            }
        }
        let standbys = self.names_of("standby").len();
        let votes = self.live_votes();
        let shape = self.formation;
        ((votes, standbys) != (shape.voters, shape.standbys)).then(|| {
            format!(
                "{votes} voters and {standbys} standbys, want {} and {}",
                shape.voters, shape.standbys
            )
        })
    }
}
