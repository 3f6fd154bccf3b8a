//! Selection of upstream's e2e tests, and the ginkgo command that runs them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use anyhow::{Context, ensure};
use engenho_features::{Feature, Features, GateOverrides};
use engenho_harness::Kubectl;
use regex::Regex;

use super::cluster::HOSTS;
use super::report::{self, Spec};

/// Timeout of each phase (parallel or serial tests).
const PHASE_TIMEOUT: &str = "90m";

/// A set of upstream's tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Suite {
    /// The conformance tests; none may be skipped
    Conformance,
    /// Other tests that need no cloud provider, feature gate, CSI image or special host
    Other,
    /// Dynamic resource allocation tests for the default feature gates and API versions
    Dra,
    /// The tests of the gates that --feature-gates turns on
    Gates,
    /// The external storage tests, for the StorageClass `sized`
    Sized,
    /// The external storage tests, for the StorageClass `replicated`
    Replicated,
}

static AREAS: LazyLock<Regex> =
    LazyLock::new(|| regex(r"^\[sig-(node|apps|network|storage|api-machinery|auth|cli|scheduling)\]"));
static SPECIAL: LazyLock<Regex> = LazyLock::new(|| {
    regex(concat!(
        r"\[(Conformance|Slow|Disruptive|Serial|Flaky|Alpha|Experimental|DRA)\]|\[Feature:|OffByDefault|CSI|csi|NFS|nfs",
        r"|Windows|SSH|GCE|GKE|LoadBalancers|Volume type: block|loopback|Provider:|crictl|private registry|AppArmor",
        r"|[Ii]nternet|[Mm]etadata (server|concealment)",
    ))
});
/// "Block" as a verb, followed by its object; any other use means block devices.
static BLOCK_VERB: LazyLock<Regex> = LazyLock::new(|| regex("(?i:block)s? [a-z]"));
/// The in-tree volume tests that can run here. Most of the thousands of combinations skip themselves.
static SUPPORTED_VOLUMES: LazyLock<Regex> = LazyLock::new(|| {
    regex(
        r"\[Driver: ((hostPath|emptydir).*Inline-volume|local\].*Pre-provisioned PV) \(default fs\)\] (subPath|volumes)",
    )
});
static DRA_OFF_BY_DEFAULT: LazyLock<Regex> =
    LazyLock::new(|| regex(r"OffByDefault|\[Alpha\]|\[Flaky\]|with v1beta[12] API"));
static GATE_TAG: LazyLock<Regex> = LazyLock::new(|| regex(r"\[FeatureGate:(\w+)\]"));
/// External storage tests that need SSH, another system, a populator's image or a kind of volume that the driver lacks.
static STORAGE_SPECIAL: LazyLock<Regex> = LazyLock::new(|| {
    regex(concat!(
        r"\[(Disruptive|Flaky|Alpha)\]|\[Feature:|OffByDefault|\(ntfs\)|any volume data source",
        r"|Testpattern: (Inline-volume|Pre-provisioned PV|CSI Ephemeral-volume)",
    ))
});
/// The tagged features that the driver has.
static STORAGE_FEATURES: LazyLock<Regex> = LazyLock::new(|| regex(r"\[Feature:Volume(SnapshotDataSource|SourceXFS)\]"));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is a constant")
}

/// Returns whether a test is tagged with one of `gates`, and with no gate that is off.
pub(crate) fn is_test_of_gates(name: &str, gates: &GateOverrides, features: Features) -> bool {
    let tags = GATE_TAG.captures_iter(name).map(|tag| Feature::from_name(&tag[1]));
    tags.collect::<Option<Vec<_>>>().is_some_and(|needed| {
        needed.iter().all(|&gate| features.enabled(gate)) && gates.iter().any(|(gate, _)| needed.contains(&gate))
    })
}

impl Suite {
    /// Returns the tests in `all` that belong to this suite.
    pub(crate) fn select(self, all: BTreeSet<String>) -> Vec<String> {
        all.into_iter().filter(|name| self.contains(name)).collect()
    }

    /// Returns whether a test may skip itself because the cluster lacks something.
    pub(crate) fn allows_skips(self) -> bool {
        self != Self::Conformance
    }

    /// Returns the driver definition of an external storage suite.
    fn storage_driver(self) -> Option<String> {
        let definition = match self {
            Self::Sized => include_str!("../../../storage/sized.yaml"),
            Self::Replicated => include_str!("../../../storage/replicated.yaml"),
            Self::Conformance | Self::Other | Self::Dra | Self::Gates => return None,
        };
        let Some(reason) = engenho_harness::volumes::missing_for_online_growth() else {
            return Some(definition.to_owned());
        };
        println!("skipped: {reason}");
        Some(definition.replace("onlineExpansion: true", "onlineExpansion: false"))
    }

    fn contains(self, name: &str) -> bool {
        match self {
            Self::Conformance => name.contains("[Conformance]"),
            Self::Dra => name.contains("[DRA]") && !DRA_OFF_BY_DEFAULT.is_match(name),
            Self::Gates => GATE_TAG.is_match(name),
            Self::Sized | Self::Replicated => {
                name.contains("External Storage") && !STORAGE_SPECIAL.is_match(&STORAGE_FEATURES.replace_all(name, ""))
            }
            Self::Other => {
                let block_devices = BLOCK_VERB.replace_all(name, "").to_lowercase().contains("block");
                AREAS.is_match(name)
                    && !SPECIAL.is_match(&name.replace("[Feature:NetworkPolicy]", ""))
                    && !block_devices
                    && (!name.contains("[Driver: ") || SUPPORTED_VOLUMES.is_match(name))
            }
        }
    }
}

/// Runs `e2e.test`.
pub(crate) struct Ginkgo {
    programs: PathBuf,
    kubectl: PathBuf,
    out: PathBuf,
    /// The flag that defines the external storage tests.
    driver_flag: Option<String>,
}

impl Ginkgo {
    /// Logs and reports go to `out`. kubectl is the first of `ENGENHO_KUBECTL`, or else the one in `PATH`.
    pub(crate) fn new(programs: &Path, out: &Path, suite: Suite) -> anyhow::Result<Self> {
        let path = out.join("testdriver.yaml");
        let written = suite
            .storage_driver()
            .map(|definition| fs::write(&path, definition))
            .transpose()?;
        let kubectl = Kubectl::all(out).first().map(|kubectl| kubectl.binary().to_owned());
        Ok(Self {
            programs: programs.to_owned(),
            kubectl: kubectl
                .context("kubectl is not in ENGENHO_KUBECTL or PATH; install it with scripts/install-test-tools.sh")?,
            out: out.to_owned(),
            driver_flag: written.map(|()| format!("--storage.testdriver={}", path.display())),
        })
    }

    /// Returns the names of all tests.
    pub(crate) fn list(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut command = self.command("list")?;
        command.arg("--dry-run").arg(self.programs.join("e2e.test"));
        command.arg("--").args(&self.driver_flag);
        let status = command.status().context("failed to start ginkgo")?;
        ensure!(
            status.success(),
            "failed to list the tests; see {}",
            self.out.join("list.log").display()
        );
        let tests = self.report("list")?.into_iter().filter(Spec::is_test);
        Ok(tests.map(|spec| spec.name()).collect())
    }

    /// Runs each of the tests once.
    pub(crate) async fn run(
        &self,
        phase: &str,
        tests: &[&String],
        procs: u8,
        kubeconfig: &Path,
    ) -> anyhow::Result<Vec<Spec>> {
        let mut command = tokio::process::Command::from(self.command(phase)?);
        command
            .args(["-v", "--silence-skips", "--seed=1"])
            .args([format!("--procs={procs}"), format!("--timeout={PHASE_TIMEOUT}")])
            // Ginkgo prefixes each name with the suite's description, so anchor only the end.
            .args(tests.iter().map(|name| format!("--focus={}$", regex::escape(name))))
            .arg(self.programs.join("e2e.test"))
            .args(["--", "--provider=skeleton", "--disable-log-dump=true"])
            .arg(format!("--num-nodes={HOSTS}"))
            .arg(format!("--kubeconfig={}", kubeconfig.display()))
            .arg(format!("--kubectl-path={}", self.kubectl.display()))
            .args(&self.driver_flag)
            .env("KUBECONFIG", kubeconfig)
            .env("KUBECACHEDIR", self.out.join("kubectl-cache"))
            .kill_on_drop(true);
        // Ignore the exit status: failures are in the report.
        command.status().await.context("failed to start ginkgo")?;
        self.report(phase)
    }

    fn command(&self, phase: &str) -> anyhow::Result<Command> {
        let log = File::create(self.out.join(phase).with_extension("log"))?;
        // Truncate the old report, so that it is not read if this run writes none.
        fs::write(self.report_path(phase), "")?;
        let mut command = Command::new(self.programs.join("ginkgo"));
        command
            .args(["run", "--no-color", &format!("--json-report={phase}.json")])
            .arg(format!("--output-dir={}", self.out.display()))
            .current_dir(&self.out)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        for proxy in ["http_proxy", "https_proxy", "all_proxy"] {
            command.env_remove(proxy).env_remove(proxy.to_uppercase());
        }
        Ok(command)
    }

    fn report_path(&self, phase: &str) -> PathBuf {
        self.out.join(phase).with_extension("json")
    }

    fn report(&self, phase: &str) -> anyhow::Result<Vec<Spec>> {
        let path = self.report_path(phase);
        report::parse(&fs::read(&path)?)
            .with_context(|| format!("ginkgo wrote no report; see {}", path.with_extension("log").display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_suites_include_snapshots_but_no_disruptive_tests() {
        let contains = |rest| Suite::Sized.contains(&format!("External Storage [Driver: d] [Testpattern: {rest}"));
        assert!(contains(
            "Dynamic Snapshot (delete policy)] snapshottable [Feature:VolumeSnapshotDataSource] works"
        ));
        assert!(!contains("Dynamic PV (default fs)] subPath unmounts [Disruptive]"));
        assert!(contains("Dynamic PV (xfs)] clones [Feature:VolumeSourceXFS]"));
        assert!(!contains("Inline-volume (default fs)] volumes works"));
    }

    #[test]
    fn gates_suite_excludes_tests_that_need_another_gate() {
        let gates: GateOverrides = "ClusterTrustBundle=true".parse().unwrap();
        let features = Features::with_gates(engenho_features::KubernetesVersion::V1_36, &gates).unwrap();
        for (tags, wanted) in [
            ("[FeatureGate:ClusterTrustBundle]", true),
            ("[FeatureGate:ClusterTrustBundle] [FeatureGate:EnvFiles]", true),
            ("[FeatureGate:ClusterTrustBundle] [FeatureGate:HPAScaleToZero]", false),
            ("[FeatureGate:ClusterTrustBundle] [FeatureGate:Unknown]", false),
            ("[FeatureGate:EnvFiles]", false),
        ] {
            assert_eq!(is_test_of_gates(tags, &gates, features), wanted, "{tags}");
        }
    }

    #[test]
    fn other_suite_excludes_tests_that_need_special_setup() {
        let volumes = "[sig-storage] In-tree Volumes";
        for (name, wanted) in [
            ("[sig-apps] Job should run".to_owned(), true),
            ("[sig-apps] Job should run [Conformance]".to_owned(), false),
            ("[sig-windows] should run".to_owned(), false),
            ("[sig-network] Netpol denies [Feature:NetworkPolicy]".to_owned(), true),
            ("[sig-network] works [Feature:IPv6DualStack]".to_owned(), false),
            ("[sig-apps] should block an eviction".to_owned(), true),
            ("[sig-storage] [Volume type: blockfswithformat] works".to_owned(), false),
            (
                format!("{volumes} [Driver: hostPath] [Testpattern: Inline-volume (default fs)] subPath works"),
                true,
            ),
            (
                format!("{volumes} [Driver: hostPath] [Testpattern: Dynamic PV (default fs)] subPath works"),
                false,
            ),
            (
                format!("{volumes} [Driver: iscsi] [Testpattern: Inline-volume (default fs)] subPath works"),
                false,
            ),
        ] {
            assert_eq!(Suite::Other.contains(&name), wanted, "{name}");
        }
    }
}
