//! `cargo xtask addons`: runs the real add-ons that `xtask/addons` describes on three members in namespaces.

mod by_hand;
mod description;
mod hosts;
mod images;
mod judge;
mod logs;
mod packages;
mod registry;
mod step;
mod trial;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use engenho_harness::NetnsTestbed;
use xtask::binary::existing;

use self::description::{Addon, Origin};
use self::packages::Roots;

const FAULTS_SHOWN_MAX: usize = 40;
/// The variable that `scripts/debian-vm.sh` sets in its machine.
const IN_VM: &str = "ENGENHO_IN_DEBIAN_VM";

/// Arguments of `addons`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Add-ons to run, which then fail if a program or chart is missing [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Directory with programs that no package has, and with upstream's charts in `charts`
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Directory with a folder for each add-on [default: xtask/addons]
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Number of add-ons whose steps run at the same time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// Only download the packages and build the images
    #[arg(long)]
    prepare: bool,
    /// Empty or new directory for logs [default: a new one in /var/tmp]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Also run the add-ons' own e2e tests, after the last check
    #[arg(long, requires = "programs")]
    e2e: bool,
    /// Start an empty cluster for --on, and keep it until SIGINT or SIGTERM
    #[arg(long, conflicts_with_all = ["names", "prepare", "e2e"])]
    keep: bool,
    /// Run --steps on the cluster that --keep holds in this directory
    #[arg(long, value_name = "DIR", requires = "names", conflicts_with_all = ["keep", "prepare", "e2e"])]
    on: Option<PathBuf>,
    /// Steps for --on [default: only judge the containers' logs]
    #[arg(long, requires = "on", value_delimiter = ',', value_parser = step::NAMES)]
    steps: Vec<String>,
    /// Additional flags of the members
    #[arg(last = true, value_name = "FLAG", conflicts_with = "on")]
    flags: Vec<String>,
}

/// An add-on whose images are in the registry.
struct Fetched {
    addon: Addon,
    roots: Roots,
}

impl Fetched {
    fn new(addon: Addon, programs: Option<&Path>) -> anyhow::Result<Self> {
        let roots = packages::fetch(&addon, programs)?;
        for (name, image) in &addon.images {
            registry::store(name, image, &roots).with_context(|| format!("failed to build the image {name}"))?;
        }
        Ok(Self { addon, roots })
    }

    fn chart(&self) -> Option<PathBuf> {
        self.addon
            .chart(self.roots.get(&Origin::Programs).map(PathBuf::as_path))
    }
}

/// The inputs that all clusters of a run share.
struct Setup<'a> {
    common: Fetched,
    binary: PathBuf,
    args: &'a Args,
}

/// The numbers of printed verdicts.
#[derive(Default)]
struct Totals {
    passed: usize,
    failed: usize,
    skipped: usize,
}

impl Totals {
    fn fail(&mut self, name: &str, faults: &[String]) {
        self.failed += 1;
        for fault in faults.iter().take(FAULTS_SHOWN_MAX) {
            println!("{name}: FAILED: {fault}");
        }
        if faults.len() > FAULTS_SHOWN_MAX {
            println!("{name}: and {} more", faults.len() - FAULTS_SHOWN_MAX);
        }
    }
}

/// Runs the add-ons. Fails if one of them failed, or if none ran.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing().or_else(engenho_harness::images::missing) {
        bail!("cannot run pods on this machine: {reason}");
    }
    let programs = args.programs.as_deref().map(existing).transpose()?;
    let binary = args.binary.as_deref().map(existing).transpose()?;
    let default_out = || format!("/var/tmp/engenho-addons-{}.out", std::process::id()).into();
    let out = std::path::absolute(args.out.clone().unwrap_or_else(default_out))?;
    ensure!(
        entries(&out).is_empty(),
        "{} is not empty; use another --out",
        out.display()
    );

    let mut totals = Totals::default();
    let clusters = match args.keep {
        true => vec![Vec::new()],
        false => fetch(args, programs.as_deref(), &mut totals)?,
    };
    ensure!(!clusters.is_empty(), "no add-on can run");
    let common = Fetched::new(Addon::read(&folder())?, None)?;
    if let Some(root) = &args.on {
        ensure!(
            root.join(step::NETNS).exists(),
            "no cluster runs in {}; start one with --keep",
            root.display()
        );
        for fetched in clusters.iter().flatten() {
            match &by_hand::run(fetched, &common.addon, &args.steps, &existing(root)?)?[..] {
                [] => println!("{}: passed", fetched.addon.name),
                faults => totals.fail(&fetched.addon.name, faults),
            }
        }
    } else if !args.prepare {
        let binary = xtask::binary::given_or_built(binary.as_deref(), "dev")?;
        let setup = Setup { common, binary, args };
        for (number, addons) in (1..).zip(clusters) {
            run_cluster(&setup, &addons, &out.join(format!("cluster-{number}")), &mut totals)?;
        }
        println!(
            "addons: {} passed, {} failed, {} skipped",
            totals.passed, totals.failed, totals.skipped
        );
    }
    ensure!(totals.failed == 0, "the add-on test failed");
    Ok(())
}

/// Downloads the selected add-ons, and groups them by the cluster that they can share.
fn fetch(args: &Args, programs: Option<&Path>, totals: &mut Totals) -> anyhow::Result<Vec<Vec<Fetched>>> {
    let addons = Addon::read_all(&existing(&args.from.clone().unwrap_or_else(folder))?, &args.names)?;
    let mut clusters = BTreeMap::<_, Vec<_>>::new();
    for addon in addons {
        let is_absent = |suite: &PathBuf| programs.is_none_or(|programs| !programs.join(suite).exists());
        let file = addon
            .missing(programs)
            .or_else(|| addon.e2e.clone().filter(|suite| args.e2e && is_absent(suite)))
            .map(|path| format!("--programs has no {}", path.display()));
        let manager = packages::missing_manager(&addon).map(|name| format!("{name} is not installed"));
        let machine = (addon.vm && !args.prepare && std::env::var_os(IN_VM).is_none())
            .then(|| "it runs only in scripts/debian-vm.sh".to_owned());
        match file.or(manager).or(machine) {
            Some(reason) if args.names.is_empty() => {
                totals.skipped += 1;
                println!("{}: skipped: {reason}", addon.name);
            }
            Some(reason) => totals.fail(&addon.name, &[reason]),
            None => {
                let name = addon.name.clone();
                let cluster = ((addon.alone || addon.vm).then(|| name.clone()), addon.flags.clone());
                match Fetched::new(addon, programs) {
                    Ok(fetched) => clusters.entry(cluster).or_default().push(fetched),
                    Err(error) => totals.fail(&name, &[format!("{error:#}")]),
                }
            }
        }
    }
    Ok(clusters.into_values().collect())
}

fn run_cluster(setup: &Setup, addons: &[Fetched], out: &Path, totals: &mut Totals) -> anyhow::Result<()> {
    fs::create_dir_all(out).with_context(|| format!("failed to create {}", out.display()))?;
    println!("starting a cluster; its logs are in {}", out.display());
    let faults = trial::run(setup, addons, out)?;
    for (name, faults) in &faults {
        totals.fail(name, faults);
    }
    for fetched @ Fetched { addon, .. } in addons
        .iter()
        .filter(|fetched| !faults.contains_key(&fetched.addon.name))
    {
        if faults.contains_key(trial::CLUSTER) {
            println!("{}: no verdict, because its cluster failed", addon.name);
            continue;
        }
        totals.passed += 1;
        match fetched.chart() {
            Some(chart) => println!("{}: passed with {}", addon.name, chart.display()),
            None => println!("{}: passed", addon.name),
        }
    }
    Ok(())
}

/// Returns the folder of the project's add-ons, which also has the common description and `step.sh`.
fn folder() -> PathBuf {
    xtask::workspace().join("xtask/addons")
}

/// Returns the sorted entries of a folder, or none if it is gone.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
