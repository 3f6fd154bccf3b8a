//! Bounded list of field errors, in the order in which they are found (upstream `field.ErrorList`).

use engenho_apimachinery::json::same;
use engenho_features::Features;
use serde_json::Value;

use crate::scalars::timing;
use crate::{FieldError, Path};

/// Maximum number of errors kept for one object.
const KEPT_MAX: usize = 1000;

/// The field errors collected so far, and the feature gates that the checks follow.
#[derive(Debug)]
pub struct Errors {
    list: Vec<FieldError>,
    features: Features,
}

impl Errors {
    /// Runs `rule` under these feature gates and returns the errors it reports.
    pub fn with(features: Features, rule: impl FnOnce(&mut Self)) -> Vec<FieldError> {
        let mut errors = Self {
            list: Vec::new(),
            features,
        };
        rule(&mut errors);
        errors.list
    }

    /// Returns the version and feature gates that the checks follow.
    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// Returns the number of errors.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns true if there are no errors.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns true if the limit is reached and further errors are dropped.
    pub fn is_full(&self) -> bool {
        self.list.len() >= KEPT_MAX
    }

    /// Adds an error, unless the list is full.
    pub fn push(&mut self, error: FieldError) {
        if !self.is_full() {
            self.list.push(error);
        }
    }

    /// Adds errors until the list is full.
    pub fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        let room = KEPT_MAX - self.list.len();
        self.list.extend(errors.into_iter().take(room));
    }

    /// Adds an `Invalid value` error.
    pub fn invalid(&mut self, field: impl Into<String>, value: impl Into<Value>, detail: &str) {
        if !self.is_full() {
            self.push(FieldError::invalid(field, value, detail));
        }
    }

    /// Adds a `Required value` error.
    pub fn required(&mut self, field: impl Into<String>, detail: &str) {
        if !self.is_full() {
            self.push(FieldError::required(field, detail));
        }
    }

    /// Adds a `Forbidden` error.
    pub fn forbidden(&mut self, field: impl Into<String>, detail: &str) {
        if !self.is_full() {
            self.push(FieldError::forbidden(field, detail));
        }
    }

    /// Adds an `Unsupported value` error.
    pub fn not_supported(&mut self, field: impl Into<String>, value: impl Into<Value>, supported: &[&str]) {
        if !self.is_full() {
            self.push(FieldError::not_supported(field, value, supported));
        }
    }

    /// Adds a `Not found` error.
    pub fn not_found(&mut self, field: impl Into<String>, value: impl Into<Value>) {
        if !self.is_full() {
            self.push(FieldError::not_found(field, value));
        }
    }

    /// Adds a `Duplicate value` error.
    pub fn duplicate(&mut self, field: impl Into<String>, value: impl Into<Value>) {
        if !self.is_full() {
            self.push(FieldError::duplicate(field, value));
        }
    }

    /// Runs `check` on a string and adds an `Invalid value` error for each message it returns.
    pub fn check(&mut self, check: fn(&str) -> Vec<String>, value: &str, field: &Path) {
        self.all(check(value), value, field);
    }

    /// Adds an `Invalid value` error for each message.
    pub fn all(&mut self, messages: Vec<String>, value: impl Into<Value> + Clone, field: &Path) {
        for message in messages {
            self.invalid(field, value.clone(), &message);
        }
    }

    /// Checks that a number is not negative.
    pub fn non_negative(&mut self, value: &Value, field: &Path) {
        self.extend(timing::non_negative(value, field));
    }

    /// Checks that none of the given fields of a struct is negative.
    pub fn none_negative(&mut self, structure: &Value, fields: &[&str], path: &Path) {
        for field in fields {
            self.non_negative(&structure[*field], &path.child(field));
        }
    }

    /// Checks that a string is set and is one of `supported`.
    pub fn required_one_of(&mut self, value: &str, supported: &[&str], field: &Path) {
        if value.is_empty() {
            self.required(field, "");
        } else {
            self.one_of(value, supported, field);
        }
    }

    /// Checks that a string is one of `supported`.
    pub fn one_of(&mut self, value: &str, supported: &[&str], field: &Path) {
        if !supported.contains(&value) {
            self.not_supported(field, value, supported);
        }
    }

    /// Checks that a field is unchanged.
    pub fn immutable(&mut self, new: &Value, old: &Value, field: &Path) {
        if !same(new, old) {
            self.invalid(field, new.clone(), "field is immutable");
        }
    }
}
