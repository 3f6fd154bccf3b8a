//! Generated values. Each is derived from the source's random seed and the reference's path, so only the seed is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;

use crate::error::SpecError;

const ALPHANUMERIC: &str = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const DEFAULT_SIZE: usize = 32;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The key of the seed in its Secret.
pub(crate) const SEED_KEY: &str = "seed";

/// A new value of this annotation of the source asks for a rotation. The seed has the last value that was handled.
pub(crate) const ROTATE: &str = "cofre.engenho.io/rotate";

/// Returns the name of the Secret with a source's seed.
pub(crate) fn seed_name(source: &str) -> String {
    format!("cofre-seed-{source}")
}

#[derive(Deserialize)]
pub(crate) struct Generator {
    #[serde(flatten)]
    shape: Shape,
    rotation: String,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", deny_unknown_fields)]
enum Shape {
    PasswordRandom {
        length: Option<usize>,
        charset: Option<String>,
    },
    Token {
        length: Option<usize>,
        prefix: Option<String>,
    },
    PreSharedKey {
        bytes: Option<usize>,
    },
}

impl Generator {
    pub(crate) fn validate(&self) -> Result<(), SpecError> {
        if let Shape::PasswordRandom {
            charset: Some(charset), ..
        } = &self.shape
        {
            let distinct = BTreeSet::from_iter(charset.chars()).len();
            if !(10..=256).contains(&distinct)
                || distinct != charset.chars().count()
                || charset.contains(char::is_control)
            {
                return Err(SpecError::Charset);
            }
        }
        self.period().map(drop)
    }

    /// Returns the time between scheduled rotations, if there are any.
    pub(crate) fn period(&self) -> Result<Option<Duration>, SpecError> {
        Ok(match self.rotation.as_str() {
            "never" | "manual" => None,
            "quarterly" => Some(90 * DAY),
            "yearly" => Some(365 * DAY),
            other => Some(crate::source::interval(other).map_err(|error| SpecError::Rotation(Box::new(error)))?),
        })
    }

    pub(crate) fn may_rotate(&self) -> bool {
        self.rotation != "never"
    }

    /// Derives a value. This is a stored format: a different result would change users' passwords.
    pub(crate) fn value(&self, seed: &[u8; 32], path: &str) -> String {
        let mut stream = blake3::Hasher::new_keyed(seed).update(path.as_bytes()).finalize_xof();
        let blocks = std::iter::repeat_with(|| {
            let mut block = [0; blake3::BLOCK_LEN];
            stream.fill(&mut block);
            block
        });
        let random = blocks.flatten();
        match &self.shape {
            Shape::PasswordRandom { length, charset } => {
                pick(random, charset.as_deref().unwrap_or(ALPHANUMERIC), *length)
            }
            Shape::Token { length, prefix } => {
                prefix.clone().unwrap_or_default() + &pick(random, ALPHANUMERIC, *length)
            }
            Shape::PreSharedKey { bytes } => {
                data_encoding::BASE64.encode(&Vec::from_iter(random.take(bytes.unwrap_or(DEFAULT_SIZE))))
            }
        }
    }
}

/// Picks characters uniformly, by rejection sampling.
fn pick(random: impl Iterator<Item = u8>, charset: &str, length: Option<usize>) -> String {
    let characters: Vec<char> = charset.chars().collect();
    let mask = characters.len().next_power_of_two() - 1;
    random
        .filter_map(|byte| characters.get(usize::from(byte) & mask))
        .take(length.unwrap_or(DEFAULT_SIZE))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn generator(mut spec: Value) -> Result<Generator, SpecError> {
        spec["rotation"] = spec.get("rotation").cloned().unwrap_or("manual".into());
        let generator: Generator = serde_json::from_value(spec)?;
        generator.validate().map(|()| generator)
    }

    #[test]
    fn values_never_change_for_a_seed_and_path() {
        let value = |spec| generator(spec).unwrap().value(&[7; 32], "db");
        assert_eq!(
            value(json!({"type": "password-random", "length": 12, "charset": "0123456789"})),
            "471782423558"
        );
        assert_eq!(
            value(json!({"type": "token", "prefix": "shop_"})),
            "shop_gTKD7B1kNuoUQKoJSxb5Or7BFpFbBpHh"
        );
        assert_eq!(
            value(json!({"type": "pre-shared-key"})),
            "al0UjUdLQa7XOLKe2lQykxx75QXYdf6HCw/zT+XLc1E="
        );
    }

    #[test]
    fn settings_that_would_be_ignored_or_misread_are_refused() {
        for spec in [
            json!({"type": "token", "bytes": 16}),
            json!({"type": "password-random", "charset": "alphanumeric"}),
            json!({"type": "password-random", "charset": "a-zA-Z0-9"}),
            json!({"type": "token", "rotation": "weekly"}),
            json!({"type": "token", "rotation": "-1h"}),
        ] {
            assert!(generator(spec.clone()).is_err(), "{spec}");
        }
    }
}
