//! The specs of the five kinds. `kinds.yaml` describes the fields, supplies their defaults and limits each kind to its own.

use std::fmt;
use std::sync::OnceLock;

use engenho_apimachinery::duration;
use engenho_apimachinery::json::text;
use semver::{Version, VersionReq};
use serde::Deserialize;
use serde_json::{Value, json};

use super::limits::Size;
use super::otp::{Restart, State, Strategy};

/// A new value of this annotation starts a supervisor that has given up.
pub(crate) const RESTART: &str = "caixa.engenho.io/restart";
/// The schema's maximum of 32 children with 100 instances each.
const SLOTS_MAX: usize = 3_200;
/// One more than the schema's maximum of `maxRestarts`.
const RECENT_RESTARTS_MAX: usize = 1_001;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum Kind {
    Servico,
    Binario,
    Supervisor,
    Biblioteca,
    Aplicacao,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [
        Self::Servico,
        Self::Binario,
        Self::Supervisor,
        Self::Biblioteca,
        Self::Aplicacao,
    ];

    pub(crate) fn plural(self) -> &'static str {
        match self {
            Self::Servico => "servicos",
            Self::Binario => "binarios",
            Self::Supervisor => "supervisors",
            Self::Biblioteca => "bibliotecas",
            Self::Aplicacao => "aplicacoes",
        }
    }

    pub(crate) fn has_pods(self) -> bool {
        matches!(self, Self::Servico | Self::Binario)
    }

    /// Returns whether the kind can be a supervisor's child. These kinds share one set of names.
    pub(crate) fn is_runnable(self) -> bool {
        self.has_pods() || self == Self::Supervisor
    }
}

/// An object of any of the kinds.
#[derive(Debug, Clone)]
pub(crate) struct Caixa {
    pub kind: Kind,
    pub spec: Spec,
    /// The spec, and the metadata and status that plans read.
    pub object: Value,
    /// The size of the spec.
    pub size: Size,
    /// A supervisor's stored state.
    pub state: State,
    version: Option<Version>,
    /// The hash of the program, once it was needed.
    pub(super) revision: OnceLock<String>,
}

impl Caixa {
    pub(crate) fn new(kind: Kind, mut object: Value) -> serde_json::Result<Self> {
        let spec = Spec::deserialize(&object["spec"])?;
        let mut state = State::deserialize(&object["status"]).unwrap_or_default();
        state.children.retain(|slot| !slot.caixa.is_empty());
        state.children.truncate(SLOTS_MAX);
        state.children.shrink_to_fit();
        state.recent_restarts.truncate(RECENT_RESTARTS_MAX);
        state.recent_restarts.shrink_to_fit();
        if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
            // Other writers' conditions must not count against the size limit.
            if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
                conditions.retain(|condition| condition["type"] == "Ready");
                conditions.shrink_to_fit();
            }
            // A field that is larger than any that we write counts as missing, and is written again.
            let values_max = 16 * (1 + spec.application.contratos.len());
            status.retain(|_, field| Size::of(field).values <= values_max);
        }
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            let restart = metadata
                .get("annotations")
                .map(|annotations| json!({RESTART: annotations[RESTART]}));
            let read = [
                "name",
                "namespace",
                "uid",
                "resourceVersion",
                "generation",
                "deletionTimestamp",
            ];
            metadata.retain(|field, _| read.contains(&&**field));
            metadata.extend(restart.map(|restart| ("annotations".to_owned(), restart)));
        }
        Ok(Self {
            kind,
            size: Size::of(&object["spec"]),
            state,
            version: Version::parse(&spec.versao).ok(),
            revision: OnceLock::new(),
            spec,
            object,
        })
    }

    pub(crate) fn name(&self) -> &str {
        text(&self.object["metadata"]["name"])
    }

    pub(crate) fn namespace(&self) -> &str {
        text(&self.object["metadata"]["namespace"])
    }

    pub(crate) fn uid(&self) -> &str {
        text(&self.object["metadata"]["uid"])
    }

    /// Returns the name by which other objects refer to this one.
    pub(crate) fn nome(&self) -> &str {
        self.spec.nome.as_deref().unwrap_or(self.name())
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name() == other.name()
    }
}

impl fmt::Display for Caixa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.name())
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Spec {
    pub nome: Option<String>,
    pub versao: String,
    pub deps: Vec<Requirement>,
    #[serde(flatten)]
    pub workload: Workload,
    #[serde(flatten)]
    pub supervision: Supervision,
    #[serde(flatten)]
    pub application: Application,
}

/// A reference to another object, with the versions that it may have.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Requirement {
    #[serde(alias = "nome")]
    pub caixa: String,
    pub versao: Option<String>,
    /// `versao`, once it was parsed.
    #[serde(skip)]
    range: OnceLock<Option<VersionReq>>,
}

impl Requirement {
    /// Returns whether the version of an object of the right name is accepted.
    pub(crate) fn accepts(&self, other: &Caixa) -> bool {
        self.versao.as_deref().is_none_or(|range| {
            let range = self.range.get_or_init(|| VersionReq::parse(range).ok());
            range
                .as_ref()
                .zip(other.version.as_ref())
                .is_some_and(|(range, version)| range.matches(version))
        })
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.caixa)?;
        self.versao.iter().try_for_each(|range| write!(f, " {range}"))
    }
}

/// The fields of a Servico or Binario. A `Value` is copied into a generated object.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Workload {
    pub image: Value,
    pub command: Value,
    pub args: Value,
    pub env: Vec<Value>,
    pub runtime_class_name: Option<String>,
    pub limits: Limits,
    pub template: Option<Value>,
    pub schedule: Option<String>,
    pub time_zone: Option<String>,
    pub backoff_limit: Option<u32>,
    pub port: u16,
    pub app_protocol: Option<String>,
    pub health_path: Option<String>,
    pub replicas: Option<u32>,
    pub autoscale: Option<Value>,
    pub disruption_budget: Option<Value>,
}

impl Workload {
    /// Returns whether the runtime counts fuel and time itself.
    pub(crate) fn is_metered(&self) -> bool {
        matches!(self.runtime_class_name.as_deref(), Some("wasi" | "tlisp"))
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Limits {
    pub memory: Value,
    pub cpu: Value,
    pub wall_clock: Option<String>,
    pub fuel: Option<u64>,
}

impl Limits {
    /// Returns the memory as a Kubernetes quantity. caixa also writes `64MiB` and `1GB`.
    pub(crate) fn memory(&self) -> Value {
        let short = self.memory.as_str().and_then(|text| text.strip_suffix('B'));
        short.map_or_else(|| self.memory.clone(), Value::from)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Supervision {
    pub estrategia: Strategy,
    pub max_restarts: usize,
    pub restart_window: Option<String>,
    pub children: Vec<ChildSpec>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ChildSpec {
    #[serde(flatten)]
    pub target: Requirement,
    pub restart: Restart,
    pub instances: Option<u32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Application {
    pub membros: Vec<Requirement>,
    pub contratos: Vec<Contract>,
    pub politicas: Policies,
    pub entrada: Option<Entrance>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Contract {
    pub de: String,
    pub para: String,
    pub wit: String,
    pub endpoint: Option<String>,
    pub subject: Option<String>,
    pub slot: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    PubSub,
    KeyValue,
    Tcp,
}

impl Contract {
    pub(crate) fn protocol(&self) -> Protocol {
        match self.wit.trim_start_matches("wasi:").split([':', '/', '@']).next() {
            Some("http") => Protocol::Http,
            Some("nats" | "kafka") => Protocol::PubSub,
            Some("keyvalue" | "kv") => Protocol::KeyValue,
            _ => Protocol::Tcp,
        }
    }

    pub(crate) fn is_http(&self) -> bool {
        self.protocol() == Protocol::Http
    }

    pub(crate) fn ends(&self) -> (&str, &str) {
        (&self.de, &self.para)
    }
}

impl fmt::Display for Contract {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.de, self.para)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Policies {
    pub timeout: Option<String>,
    pub retries: Option<u32>,
    pub circuit_breaker: Option<CircuitBreaker>,
    pub rate_limit: Option<String>,
    pub mtls_required: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CircuitBreaker {
    pub max_failures: u32,
    pub window: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Entrance {
    pub host: Option<String>,
    pub para: String,
    pub paths: Vec<String>,
    pub port: Option<u16>,
    pub gateway: Option<Value>,
}

/// Parses a duration of at least a millisecond.
pub(crate) fn millis(text: &str) -> Option<u64> {
    u64::try_from(duration::parse(text)? / 1_000_000)
        .ok()
        .filter(|ms| *ms > 0)
}

/// Parses a rate such as `100/s` into a count and a period in milliseconds.
pub(crate) fn rate(text: &str) -> Option<(u32, u64)> {
    let (count, unit @ ("s" | "m" | "h")) = text.split_once('/')? else {
        return None;
    };
    Some((
        count.parse().ok().filter(|count| *count > 0)?,
        millis(&format!("1{unit}"))?,
    ))
}
