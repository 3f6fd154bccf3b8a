//! The format of `addon.yaml`. `xtask/addons/README.md` describes it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

use super::judge::{Known, Pattern};

const FILE: &str = "addon.yaml";

/// An add-on, or the part that all add-ons have in common.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Addon {
    /// The name of its folder, which is also the namespace of its checks.
    #[serde(skip)]
    pub name: String,
    #[serde(skip)]
    pub folder: PathBuf,
    /// Flags of the members. Add-ons with the same flags share a cluster.
    pub flags: Vec<String>,
    /// Gives it a cluster of its own, because it would disturb other add-ons.
    pub alone: bool,
    /// It needs Debian's kernel and changes the machine, so it runs only in `scripts/debian-vm.sh`, alone on one member.
    pub vm: bool,
    /// The name of upstream's chart.
    chart: Option<String>,
    /// Upstream's plain manifests: files or folders next to the charts.
    pub manifests: Vec<String>,
    /// The namespace that it is installed in, if that is not its name.
    pub namespace: Option<String>,
    /// Prefixes of `NAMESPACE/POD` for its pods outside the namespace of its checks.
    pods: Vec<String>,
    /// The program with its own e2e tests, in the folder of programs.
    pub e2e: Option<PathBuf>,
    pub packages: BTreeMap<Origin, Vec<String>>,
    /// Images by `NAME:TAG`.
    pub images: BTreeMap<String, Image>,
    /// Patterns that make a line of a pod's log an error.
    pub errors: Vec<Pattern>,
    pub known: Vec<Known>,
}

/// The contents of an image, on top of busybox and bash.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Image {
    /// Files and folders by their path in the image.
    pub files: BTreeMap<String, Source>,
    pub entrypoint: Vec<String>,
    pub env: BTreeMap<String, String>,
    /// `USER` or `USER:GROUP`, as in a Dockerfile.
    pub user: Option<String>,
    /// The repositories that this image stands for in upstream's manifests.
    pub replaces: Vec<String>,
}

/// A place that files come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Origin {
    Debian,
    Conda,
    Pypi,
    Npm,
    /// The folder given with `--programs`.
    Programs,
    /// The add-on's folder.
    Here,
}

/// A file or folder, written as `ORIGIN:PATH`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Source {
    pub origin: Origin,
    pub path: PathBuf,
}

impl TryFrom<String> for Source {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        let (origin, path) = text.split_once(':').context("want ORIGIN:PATH")?;
        ensure!(!path.starts_with('/'), "want a path relative to its origin");
        Ok(Self {
            origin: serde_json::from_value(origin.into())?,
            path: path.into(),
        })
    }
}

impl Source {
    /// Returns the path on this machine, given the folder of each origin.
    pub(crate) fn locate(&self, roots: &BTreeMap<Origin, PathBuf>) -> anyhow::Result<PathBuf> {
        let root = roots
            .get(&self.origin)
            .with_context(|| format!("the add-on has no packages of {:?}", self.origin))?;
        Ok(root.join(&self.path))
    }
}

impl Addon {
    /// Reads the description in a folder.
    pub(crate) fn read(folder: &Path) -> anyhow::Result<Self> {
        let file = folder.join(FILE);
        let read = || Self::parse(&fs::read_to_string(&file)?);
        Ok(Self {
            name: folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            folder: folder.to_owned(),
            ..read().with_context(|| format!("failed to read {}", file.display()))?
        })
    }

    /// Parses a description.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let addon: Self = engenho_yaml::config::from_str(text)?;
        let has_reasons = addon.known.iter().all(|known| !known.reason.trim().is_empty());
        ensure!(has_reasons, "a known error has no reason");
        let valid = regex::Regex::new("^([a-z0-9][a-z0-9-]*/)*[a-z0-9][a-z0-9-]*:[A-Za-z0-9][A-Za-z0-9._-]*$")?;
        for image in addon.images.keys() {
            ensure!(valid.is_match(image), "invalid image name {image}; use NAME:TAG");
        }
        for prefix in &addon.pods {
            ensure!(
                prefix.contains('/'),
                "invalid pod prefix {prefix}; use NAMESPACE/ or NAMESPACE/PREFIX"
            );
        }
        Ok(addon)
    }

    /// Reads the named add-ons from the subfolders, or all if no name is given. The result is sorted by name.
    pub(crate) fn read_all(folder: &Path, wanted: &[String]) -> anyhow::Result<Vec<Self>> {
        let folders = super::entries(folder).into_iter().filter(|path| path.is_dir());
        let found: Vec<_> = folders
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
            .collect();
        if let Some(name) = wanted.iter().find(|name| !found.contains(name)) {
            bail!("unknown add-on {name}; use one of: {}", found.join(", "));
        }
        let (mut all, mut names) = (Vec::new(), BTreeMap::new());
        for name in found.iter().filter(|name| wanted.is_empty() || wanted.contains(name)) {
            let addon = Self::read(&folder.join(name))?;
            for (reference, image) in &addon.images {
                let name = reference.split(':').next().unwrap_or_default();
                // Add-ons can share an image that the members ask for by name.
                let content = format!("{reference} {image:?}");
                ensure!(
                    *names.entry(name.to_owned()).or_insert_with(|| content.clone()) == content,
                    "two different images are called {name}; rename that of {}",
                    addon.name
                );
            }
            all.push(addon);
        }
        Ok(all)
    }

    /// Returns the prefixes of `NAMESPACE/POD` that select the add-on's pods.
    pub(crate) fn pod_prefixes(&self) -> Vec<String> {
        let whole = self
            .namespace
            .iter()
            .filter(|_| self.pods.is_empty())
            .chain([&self.name]);
        whole
            .map(|namespace| format!("{namespace}/"))
            .chain(self.pods.clone())
            .collect()
    }

    /// Returns true if `NAMESPACE/POD/CONTAINER` belongs to the add-on.
    pub(crate) fn owns(&self, container: &str) -> bool {
        self.pod_prefixes().iter().any(|prefix| container.starts_with(prefix))
    }

    /// Returns the sources of all images.
    fn sources(&self) -> impl Iterator<Item = &Source> {
        self.images.values().flat_map(|image| image.files.values())
    }

    /// Returns upstream's chart, if the folder of programs has it.
    pub(crate) fn chart(&self, programs: Option<&Path>) -> Option<PathBuf> {
        let (charts, name) = (programs?.join("charts"), self.chart.as_ref()?);
        [charts.join(name), charts.join(format!("{name}.tgz"))]
            .into_iter()
            .find(|path| path.exists())
    }

    /// Returns a file that the add-on needs and the folder of programs lacks.
    pub(crate) fn missing(&self, programs: Option<&Path>) -> Option<PathBuf> {
        if let Some(name) = &self.chart
            && self.chart(programs).is_none()
            && !self.folder.join("manifests.yaml").exists()
        {
            return Some(Path::new("charts").join(name));
        }
        let needed = self.sources().filter(|source| source.origin == Origin::Programs);
        needed
            .map(|source| source.path.clone())
            .chain(self.manifests.iter().map(|path| Path::new("charts").join(path)))
            .find(|path| programs.is_none_or(|programs| !programs.join(path).exists()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_addon_is_valid_and_in_the_manual() {
        let folder = crate::addons::folder();
        let manual = fs::read_to_string(xtask::workspace().join("docs/ADDONS.md")).unwrap();
        let all = Addon::read_all(&folder, &[]).unwrap();
        assert!(!all.is_empty());
        for addon in all {
            assert!(addon.folder.join("steps.sh").is_file(), "{}", addon.name);
            assert!(manual.contains(&format!("`{}`", addon.name)), "{}", addon.name);
        }
    }

    #[test]
    fn invalid_descriptions_are_refused() {
        for text in [
            "image: {}",
            "pods: [web]",
            "images: {'../a:1': {}}",
            "images: {'a:1': {files: {/a: 'brew:a'}}}",
            "known: [{pattern: a, reason: ' '}]",
            "known: [{pattern: '(', reason: r}]",
            "known: [{pattern: 'a|', reason: r}]",
        ] {
            assert!(Addon::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn missing_chart_and_program_are_named() {
        let addon = Addon::parse("{chart: c, manifests: [m], images: {'a:1': {files: {/a: 'programs:p'}}}}").unwrap();
        let programs = tempfile::tempdir().unwrap();
        for path in ["charts/c", "p", "charts/m"] {
            assert_eq!(addon.missing(Some(programs.path())), Some(path.into()));
            fs::create_dir_all(programs.path().join(path)).unwrap();
        }
        assert_eq!(addon.missing(Some(programs.path())), None);
        assert!(addon.missing(None).is_some());
    }

    #[test]
    fn pods_narrow_the_ownership_of_another_namespace() {
        for (text, owned) in [
            ("{}", [true, false, false, false]),
            ("{namespace: system}", [true, false, true, true]),
            ("{namespace: system, pods: [system/web-]}", [true, false, true, false]),
        ] {
            let addon = Addon {
                name: "a".into(),
                ..Addon::parse(text).unwrap()
            };
            let containers = ["a/client/c", "ab/client/c", "system/web-1/c", "system/db/c"];
            assert_eq!(containers.map(|container| addon.owns(container)), owned, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn source_keeps_a_relative_path(path in "[a/:. é]{0,8}") {
            let parsed = Source::try_from(format!("conda:{path}")).ok().map(|source| source.path);
            assert_eq!(parsed, Some(PathBuf::from(path)).filter(|path| path.is_relative()));
        }
    }
}
