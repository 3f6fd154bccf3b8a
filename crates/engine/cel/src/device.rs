//! Device selectors of dynamic resource allocation: CEL expressions over the variable `device`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use engenho_apimachinery::quantity::Quantity;
use engenho_features::{Feature, Features};
use serde_json::Value as Json;

use crate::bindings::Bindings;
use crate::declarations::library_type;
use crate::environment::Environment;
use crate::error::CompileError;
use crate::estimate::Step;
use crate::meter::Budget;
use crate::program::{Program, compile, compile_new};
use crate::semver::Version;
use crate::types::Type;
use crate::value::{Key, Map, Value};

/// Maximum cost of a selector for one device, both estimated and at runtime.
pub const COST_MAX: u64 = 1_000_000;
/// Limits that validation puts on the devices of a ResourceSlice.
const ENTRIES_MAX: u64 = 32;
const DOMAIN_CHARS_MAX: u64 = 63;
const ID_CHARS_MAX: u64 = 32;
const ATTRIBUTE_CHARS_MAX: u64 = 64;

const MULTIPLE_ALLOCATIONS: &str = "allowMultipleAllocations";

/// Stored selectors keep working if a feature gate is switched off.
static STORED_ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| environment(true));

fn environment(consumable_capacity: bool) -> Environment {
    let by_domain = |of: Type| Type::map(Type::String, Type::map(Type::String, of));
    let fields = [
        ("driver", Type::String),
        ("attributes", by_domain(Type::Any)),
        ("capacity", by_domain(library_type("Quantity").unwrap_or(Type::Dyn))),
    ];
    let gated = consumable_capacity.then_some((MULTIPLE_ALLOCATIONS, Type::Bool));
    let fields = fields.into_iter().chain(gated);
    let device = Type::object("kubernetes.DRADevice", fields.map(|(name, of)| (name.to_owned(), of)));
    Environment::new().with("device", device).with_bind_macro()
}

/// The value of a device attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attribute {
    /// `int`
    Int(i64),
    /// `bool`
    Bool(bool),
    /// `string`
    String(String),
    /// `version`: a semantic version.
    Version(String),
}

/// Error of compiling a selector, or of evaluating it for a device.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(String);

/// Maps of values by name, by domain.
type Domains = Arc<BTreeMap<Key, Value<'static>>>;

/// Value of the `device` variable. Build it once and evaluate any number of selectors against it.
#[derive(Debug, Clone)]
pub struct Device {
    driver: Arc<str>,
    attributes: Domains,
    capacity: Domains,
    allow_multiple_allocations: bool,
    /// The first malformed attribute or capacity. Every selector fails with it.
    error: Option<SelectorError>,
}

impl Device {
    /// Creates a device without attributes or capacity.
    pub fn new(driver: &str) -> Self {
        Self {
            driver: driver.into(),
            attributes: Domains::default(),
            capacity: Domains::default(),
            allow_multiple_allocations: false,
            error: None,
        }
    }

    /// Reads an element of `spec.devices` of a `resource.k8s.io/v1` ResourceSlice.
    pub fn from_json(driver: &str, device: &Json) -> Self {
        let mut read = Self::new(driver).with_allow_multiple_allocations(device[MULTIPLE_ALLOCATIONS] == true);
        for (name, fields) in device["attributes"].as_object().into_iter().flatten() {
            let text = |key: &str| fields[key].as_str().map(str::to_owned);
            let attribute = (fields["int"].as_i64().map(Attribute::Int))
                .or_else(|| fields["bool"].as_bool().map(Attribute::Bool))
                .or_else(|| text("string").map(Attribute::String))
                .or_else(|| text("version").map(Attribute::Version));
            read = match attribute {
                Some(attribute) => read.with_attribute(name, attribute),
                None => read.failing(format!("attribute {name}: unsupported attribute value")),
            };
        }
        for (name, capacity) in device["capacity"].as_object().into_iter().flatten() {
            read = match &capacity["value"] {
                Json::String(quantity) => read.with_capacity(name, quantity),
                Json::Null => read.with_capacity(name, "0"),
                number => read.with_capacity(name, &number.to_string()),
            };
        }
        read
    }

    /// Adds an attribute. A name without `domain/` is in the driver's domain.
    #[must_use]
    pub fn with_attribute(mut self, qualified_name: &str, value: Attribute) -> Self {
        let value = match value {
            Attribute::Int(value) => Value::Int(value),
            Attribute::Bool(value) => Value::Bool(value),
            Attribute::String(value) => Value::text(value),
            Attribute::Version(value) => match Version::parse(&value) {
                Ok(version) => Value::Semver(Arc::new(version)),
                Err(why) => return self.failing(format!("attribute {qualified_name}: parse semantic version: {why}")),
            },
        };
        insert(&mut self.attributes, &self.driver, qualified_name, value);
        self
    }

    /// Adds a capacity. A name without `domain/` is in the driver's domain.
    #[must_use]
    pub fn with_capacity(mut self, qualified_name: &str, quantity: &str) -> Self {
        let value = match Quantity::parse(quantity) {
            Ok(quantity) => Value::Quantity(quantity),
            Err(why) => return self.failing(format!("capacity {qualified_name}: {why}")),
        };
        insert(&mut self.capacity, &self.driver, qualified_name, value);
        self
    }

    /// Sets `allowMultipleAllocations`.
    #[must_use]
    pub fn with_allow_multiple_allocations(mut self, allow: bool) -> Self {
        self.allow_multiple_allocations = allow;
        self
    }

    fn failing(mut self, why: String) -> Self {
        self.error.get_or_insert(SelectorError(why));
        self
    }

    fn value(&self) -> Value<'static> {
        let fields = [
            ("driver", Value::text(&*self.driver)),
            (MULTIPLE_ALLOCATIONS, Value::Bool(self.allow_multiple_allocations)),
            ("attributes", Value::Map(Map::OfMaps(Arc::clone(&self.attributes)))),
            ("capacity", Value::Map(Map::OfMaps(Arc::clone(&self.capacity)))),
        ];
        let fields = fields.map(|(name, value)| (Key::String(name.into()), value));
        Value::Map(Map::Owned(Arc::new(fields.into())))
    }
}

fn insert(domains: &mut Domains, driver: &str, qualified_name: &str, value: Value<'static>) {
    let (domain, id) = qualified_name.split_once('/').unwrap_or((driver, qualified_name));
    let domain = Arc::make_mut(domains).entry(Key::String(domain.into()));
    if let Value::Map(Map::Owned(values)) = domain.or_insert_with(|| Value::Map(Map::Owned(Arc::default()))) {
        Arc::make_mut(values).insert(Key::String(id.into()), value);
    }
}

/// A compiled device selector.
#[derive(Debug, Clone)]
pub struct Selector(Program);

impl Selector {
    /// Compiles a new expression with the libraries and fields that a cluster has.
    ///
    /// # Errors
    /// Fails if the expression does not compile or its result cannot be a bool.
    pub fn compile(expression: &str, features: Features) -> Result<Self, SelectorError> {
        let environment = environment(features.enabled(Feature::DRAConsumableCapacity));
        Self::checked(compile_new(expression, &environment.with_features(features)))
    }

    /// Compiles a stored expression, accepting everything that earlier releases accepted.
    ///
    /// # Errors
    /// As [`Selector::compile`].
    pub fn compile_stored(expression: &str) -> Result<Self, SelectorError> {
        Self::checked(compile(expression, &STORED_ENVIRONMENT))
    }

    fn checked(compiled: Result<Program, CompileError>) -> Result<Self, SelectorError> {
        let program = compiled.map_err(|why| SelectorError(why.to_string()))?;
        match program.result_type() {
            Type::Bool | Type::Any => Ok(Self(program)),
            other => Err(SelectorError(format!(
                "must evaluate to bool or the unknown type, not {}",
                other.declared()
            ))),
        }
    }

    /// Returns the worst-case cost for a valid device. Validation compares it with [`COST_MAX`].
    pub fn estimated_cost(&self) -> u64 {
        self.0.estimate(&max_size)
    }

    /// Returns whether a device matches.
    ///
    /// # Errors
    /// Fails if the device is malformed, or the expression fails, exceeds [`COST_MAX`] or does not return a bool.
    pub fn matches(&self, device: &Device) -> Result<bool, SelectorError> {
        if let Some(error) = &device.error {
            return Err(error.clone());
        }
        let mut budget = Budget {
            remaining: COST_MAX,
            per_expression: COST_MAX,
        };
        let bindings = Bindings::new().with_value("device", device.value());
        let result = self.0.evaluate(&bindings, &mut budget);
        let result = result.map_err(|why| SelectorError(why.to_string()))?;
        result.as_bool().ok_or_else(|| {
            let name = result.type_name();
            SelectorError(format!("CEL result of type {name} could not be converted to bool"))
        })
    }
}

/// Returns the maximum size of the value at a path. As upstream, the size is unknown for a domain or a capacity that is
/// selected as a field.
fn max_size(path: &[Step<'_>]) -> Option<u64> {
    let [Step::Name("device"), path @ ..] = path else {
        return None;
    };
    Some(match path {
        [] => 0,
        [Step::Name(MULTIPLE_ALLOCATIONS)] => 1,
        [Step::Name("driver")] => DOMAIN_CHARS_MAX,
        [Step::Name(field @ ("attributes" | "capacity")), below @ ..] => match below {
            [] | [Step::Elements] => ENTRIES_MAX,
            [Step::Keys] => DOMAIN_CHARS_MAX,
            [Step::Elements, Step::Keys] => ID_CHARS_MAX,
            [Step::Elements, Step::Elements | Step::Name(_)] if *field == "attributes" => ATTRIBUTE_CHARS_MAX,
            [Step::Elements, Step::Elements] => 0,
            _ => return None,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn gpu() -> Device {
        let device = json!({
            "attributes": {
                "model": {"string": "a100"}, "cores": {"int": 8}, "ready": {"bool": true},
                "firmware": {"version": "1.2.3"}, "other.example.com/numa": {"int": 1},
            },
            "capacity": {"memory": {"value": "80Gi"}},
        });
        Device::from_json("dra.example.com", &device)
    }

    fn matches(expression: &str, device: &Device) -> Result<bool, String> {
        let result = Selector::compile(expression, Features::V1_34).and_then(|selector| selector.matches(device));
        result.map_err(|why| why.to_string())
    }

    #[test]
    fn selectors_see_attributes_and_capacity_by_domain() {
        for expression in [
            "device.driver == 'dra.example.com'",
            "device.attributes['dra.example.com'].ready",
            "device.attributes[device.driver].model.matches('^a[0-9]+$')",
            "device.attributes['other.example.com'].numa == 1",
            "device.attributes['dra.example.com'].firmware.isGreaterThan(semver('1.0.0'))",
            "device.capacity['dra.example.com'].memory.compareTo(quantity('40Gi')) >= 0",
            "cel.bind(dra, device.attributes['dra.example.com'], dra.ready && dra.cores > 4)",
            "!has(device.attributes['unknown.example.com'].model)",
            "!('unknown.example.com' in device.attributes) && size(device.attributes) == 2",
            "device.capacity['unknown.example.com'].size() == 0",
            "device.attributes['dra.example.com'].?slot.orValue(3) == 3",
        ] {
            assert_eq!(matches(expression, &gpu()), Ok(true), "{expression}");
            assert!(Selector::compile(expression, Features::V1_34).unwrap().estimated_cost() < 200);
        }
        assert_eq!(matches("device.attributes[device.driver].cores < 2", &gpu()), Ok(false));
    }

    #[test]
    fn stored_selectors_accept_more_than_new_ones() {
        let expression = "cel.bind(x, [2, 1], x.sort() == [1, 2])";
        assert!(Selector::compile(expression, Features::V1_34).is_err());
        assert!(Selector::compile_stored(expression).unwrap().matches(&gpu()).unwrap());
    }

    #[test]
    fn selectors_of_stored_templates_are_valid_in_new_claims() {
        assert_eq!(matches("[1, 2].existsOne(x, x == 1)", &gpu()), Ok(true));
    }

    #[test]
    fn errors_name_their_cause() {
        for (expression, error) in [
            ("1", "must evaluate to bool or the unknown type, not int"),
            ("dyn(true)", "must evaluate to bool or the unknown type, not dyn"),
            ("device.nope", "compilation failed: ERROR: <input>:1:7: undefined field"),
            ("device.allowMultipleAllocations", "compilation failed"),
            ("cel.bind(a.b, 1, true)", "compilation failed"),
            ("device.attributes['x'].y", "no such key: y"),
            ("device.attributes[device.driver].model", "CEL result of type string"),
        ] {
            let found = matches(expression, &gpu()).unwrap_err();
            assert!(found.starts_with(error), "{expression}: {found}");
        }
        let broken = gpu().with_attribute("v", Attribute::Version("1".to_owned()));
        assert!(matches("true", &broken).unwrap_err().starts_with("attribute v: parse"));
    }

    #[test]
    fn cost_is_estimated_and_limited() {
        let cost = |expression: &str| Selector::compile(expression, Features::V1_34).unwrap().estimated_cost();
        assert_eq!(cost("true"), 0);
        assert_eq!(cost("device.attributes['dra.example.com'].name"), 4);
        assert_eq!(cost("device.attributes['dra.example.com'].name.contains('x')"), 11);
        let nested = format!("{}true{}", "[1,2,3,4,5,6,7,8,9,10].all(x, ".repeat(6), ")".repeat(6));
        assert!(cost(&nested) > COST_MAX);
        let exceeded = "operation cancelled: actual cost limit exceeded".to_owned();
        assert_eq!(matches(&nested, &gpu()), Err(exceeded));
    }

    #[test]
    fn new_selectors_follow_the_version() {
        let features = Features::for_version(engenho_features::KubernetesVersion::V1_36);
        let shared = Device::from_json("d", &json!({"allowMultipleAllocations": true}));
        for expression in [
            "device.allowMultipleAllocations",
            "[device.driver, 'e'].sort()[0] == 'd'",
        ] {
            assert!(Selector::compile(expression, Features::V1_34).is_err());
            assert!(Selector::compile_stored(expression).is_ok());
            let selector = Selector::compile(expression, features).unwrap();
            assert_eq!(selector.matches(&shared), Ok(true));
            assert_eq!(selector.matches(&gpu()), Ok(false));
        }
    }
}
