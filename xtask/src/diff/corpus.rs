//! The generator's input files in `xtask/diff/`. They are read at run time, so editing them needs no rebuild.

use std::collections::BTreeMap;

use anyhow::Context;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Candidate values by `Definition.field`, definition, format, field name or JSON type.
pub type Candidates = BTreeMap<String, Vec<Value>>;

/// Contents of `values.yaml`.
#[derive(Deserialize, Default)]
pub struct Values {
    /// Values that pass validation, for fields whose schema does not define the valid values.
    pub valid: Candidates,
    /// Values at and beyond the limits of validation.
    pub edge: Candidates,
}

/// Contents of `samples.yaml` and `values.yaml`.
#[derive(Deserialize)]
pub struct Corpus {
    /// Objects that admission plugins depend on. Created once, in order.
    pub fixtures: Vec<Value>,
    /// Webhook configurations and policies. Created last, because they disable shortcuts in the write path.
    pub admission: Vec<Value>,
    /// Kinds whose objects change how other requests are handled. Only their unchanged samples are stored.
    pub global: Vec<String>,
    /// By kind, the condition that a controller inside kube-apiserver sets on new objects.
    pub settled: BTreeMap<String, String>,
    /// Valid objects. `$name` stands for a name that is unique to the case.
    pub samples: Vec<Value>,
    #[serde(skip)]
    pub values: Values,
}

impl Corpus {
    /// Reads both files.
    pub fn load() -> anyhow::Result<Self> {
        Ok(Self {
            values: read("values.yaml")?,
            ..read("samples.yaml")?
        })
    }
}

/// Reads a YAML file of `xtask/diff/`.
pub(crate) fn read<T: DeserializeOwned>(name: &str) -> anyhow::Result<T> {
    let path = crate::workspace().join("xtask/diff").join(name);
    let parse = || {
        anyhow::Ok(serde_json::from_value(
            engenho_yaml::decode(&std::fs::read(&path)?)?.value,
        )?)
    };
    parse().with_context(|| format!("failed to read {}", path.display()))
}
