//! Prober: startup, liveness and readiness probes of containers.
//!
//! Each probe of each running container is a task that ends with the container. Results are stored by container ID, and
//! a changed result wakes the pod worker.

mod check;
mod excuses;
mod grpc;
mod http;
mod threshold;
mod tls;
mod worker;

pub(crate) use self::check::{Target, probe_url};
pub(crate) use self::excuses::Excuses;
pub(crate) use self::http::fetch;
pub(crate) use self::worker::{Context, ProbedContainer, Prober};

/// The result of a probe, after its thresholds are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    /// `successThreshold` was reached.
    Success,
    /// `failureThreshold` was reached.
    Failure,
}

/// The probe results of one container. `None` means that the probe is not defined or has no result yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Result of the startup probe.
    pub startup: Option<ProbeResult>,
    /// Result of the liveness probe.
    pub liveness: Option<ProbeResult>,
    /// Result of the readiness probe.
    pub readiness: Option<ProbeResult>,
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
    fn set(&mut self, kind: Kind, verdict: ProbeResult) {
        let slot = match kind {
            Kind::Startup => &mut self.startup,
            Kind::Liveness => &mut self.liveness,
            Kind::Readiness => &mut self.readiness,
        };
        *slot = Some(verdict);
    }
}
