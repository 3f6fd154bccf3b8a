//! Pressure stall information (PSI) of a cgroup. It needs cgroup v2 and a kernel with PSI enabled.

use serde::Serialize;

use crate::cgroups::Cgroups;

/// The `psi` object of the Summary API.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Psi {
    /// All tasks were stalled.
    pub full: Stalls,
    /// At least one task was stalled.
    pub some: Stalls,
}

/// Stalled time: the total in microseconds, and the percentage of the last 10, 60 and 300 seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct Stalls {
    pub total: u64,
    avg10: f64,
    avg60: f64,
    avg300: f64,
}

impl Psi {
    /// Reads the pressure on `cpu`, `memory` or `io`.
    pub(crate) fn read(cgroups: &Cgroups, group: &str, resource: &str) -> Option<Self> {
        let path = cgroups.folder(resource, group).join(format!("{resource}.pressure"));
        Self::parse(&std::fs::read_to_string(path).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        Some(Self {
            // Before Linux 5.13, CPU pressure has no such line.
            full: stalls(text, "full ").unwrap_or_default(),
            some: stalls(text, "some ")?,
        })
    }
}

fn stalls(text: &str, prefix: &str) -> Option<Stalls> {
    let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    let field = |key: &'static str| line.split(' ').find_map(|pair| pair.strip_prefix(key));
    Some(Stalls {
        total: field("total=")?.parse().ok()?,
        avg10: field("avg10=")?.parse().ok()?,
        avg60: field("avg60=")?.parse().ok()?,
        avg300: field("avg300=")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn pressure_file_is_parsed(total in 0..u64::MAX, avg10 in 0.0..100.0_f64, noise in "[^=]*") {
            let line = format!("avg10={avg10} avg60=1.50 avg300=0.25 total={total}\n");
            let some = Stalls { total, avg10, avg60: 1.5, avg300: 0.25 };
            assert_eq!(Psi::parse(&format!("some {line}full {line}")), Some(Psi { full: some, some }));
            assert_eq!(Psi::parse(&format!("some {line}")), Some(Psi { full: Stalls::default(), some }));
            assert_eq!(Psi::parse(&format!("some {noise}")), None);
        }
    }
}
