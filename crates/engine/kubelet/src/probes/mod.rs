//! Probes of containers: whether they started, live, and are ready.
//!
//! Each probe of each running container is a task that ends with the container. What it finds out is kept by the
//! container's id, and the pod's worker is woken when it changes.

mod check;
mod grpc;
mod http;
mod tally;
mod tls;
mod worker;

pub(crate) use self::check::{Target, page};
pub(crate) use self::http::fetch;
pub(crate) use self::worker::{Context, Probed, Probes};

/// What a probe says after its thresholds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Often enough good.
    Success,
    /// Often enough bad.
    Failure,
}

/// What the probes of one container say. `None` is for those that it doesn't have or that say nothing yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether it started.
    pub startup: Option<Verdict>,
    /// Whether it lives.
    pub liveness: Option<Verdict>,
    /// Whether it is ready for traffic.
    pub readiness: Option<Verdict>,
}

/// Which of the three it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    /// As events name it.
    fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

impl Health {
    fn set(&mut self, kind: Kind, verdict: Verdict) {
        let slot = match kind {
            Kind::Startup => &mut self.startup,
            Kind::Liveness => &mut self.liveness,
            Kind::Readiness => &mut self.readiness,
        };
        *slot = Some(verdict);
    }
}
