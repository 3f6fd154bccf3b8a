//! Prober: startup, liveness and readiness probes of containers.
//!
//! Each probe of each running container is a task that ends with the container. Results are stored by container ID, and
//! a changed result wakes the pod worker.

mod check;
mod grpc;
mod http;
mod tally;
mod tls;
mod worker;

pub(crate) use self::check::{Target, page};
pub(crate) use self::http::fetch;
pub(crate) use self::worker::{Context, Probed, Probes};

/// The result of a probe, after its thresholds are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// `successThreshold` was reached.
    Success,
    /// `failureThreshold` was reached.
    Failure,
}

/// The probe results of one container. `None` means that the probe is not defined or has no result yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Health {
    /// Result of the startup probe.
    pub startup: Option<Verdict>,
    /// Result of the liveness probe.
    pub liveness: Option<Verdict>,
    /// Result of the readiness probe.
    pub readiness: Option<Verdict>,
}

/// The type of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    /// Returns the name used in Events and metrics.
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
