//! The file of `--s3-credentials-file`, whose `AWS_*` variables replace those of the environment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail, ensure};

use super::Server;
use super::settings::Settings;

/// The variable through which a child process gets the file.
const FILE_VARIABLE: &str = "ENGENHO_S3_CREDENTIALS_FILE";
const FILE_BYTES_MAX: u64 = 64 << 10;

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const NAMES: [&str; 7] = [
    KEY,
    SECRET,
    TOKEN,
    "AWS_ENDPOINT_URL",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_CA_BUNDLE",
];

/// Like the environment, it holds for the whole process.
static INSTALLED: OnceLock<PathBuf> = OnceLock::new();

thread_local! {
    static SCOPED: RefCell<Option<Option<PathBuf>>> = const { RefCell::new(None) };
}

/// Makes all clients of this process use the file. Only the first call counts.
pub fn install(file: &Path) {
    INSTALLED.get_or_init(|| file.to_owned());
}

/// Runs `work` as in a process that has installed `file`, or none.
pub fn scope<T>(file: Option<&Path>, work: impl FnOnce() -> T) -> T {
    let outer = SCOPED.replace(Some(file.map(Path::to_owned)));
    let result = work();
    SCOPED.set(outer);
    result
}

/// Returns the environment variable with which a child process uses the same file.
pub fn for_child() -> Option<(&'static str, PathBuf)> {
    INSTALLED.get().map(|file| (FILE_VARIABLE, file.clone()))
}

/// Parses lines of the form `NAME=VALUE`. An AWS credentials file with only the default profile has that form too.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for (number, line) in (1_u32..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) || line == "[default]" {
            continue;
        }
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let pair = pair.map(|(name, value)| (name.trim().to_ascii_uppercase(), value.trim()));
        let Some((name, value)) = pair.filter(|(name, _)| NAMES.contains(&name.as_str())) else {
            bail!(
                "line {number} is invalid: use NAME=VALUE with one of {}",
                NAMES.join(", ")
            );
        };
        let unquoted = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
        variables.insert(name, unquoted('"').or(unquoted('\'')).unwrap_or(value).to_owned());
    }
    for name in [KEY, SECRET] {
        let is_set = variables.get(name).is_some_and(|value| !value.trim().is_empty());
        ensure!(is_set, "{name} is missing: add it");
    }
    Ok(variables)
}

/// Returns the text that [`parse`] reads as these variables.
pub fn render(variables: &BTreeMap<String, String>) -> String {
    String::from_iter(variables.iter().map(|(name, value)| format!("{name}=\"{value}\"\n")))
}

/// Reads and parses a file.
pub fn read(file: &Path) -> Result<BTreeMap<String, String>> {
    let text = foundation::input::read_to_string(file, FILE_BYTES_MAX).map_err(anyhow::Error::from);
    text.and_then(|text| parse(&text))
        .with_context(|| file.display().to_string())
}

/// Returns the variables that stand for this process's environment and AWS profile.
pub fn of_environment() -> Result<BTreeMap<String, String>> {
    let settings = Settings::resolve(&Server::default(), &|name| std::env::var(name).ok())?;
    let region = match settings.fallback_region {
        Some(_) => "AWS_DEFAULT_REGION",
        None => "AWS_REGION",
    };
    let all = [
        (KEY, Some(settings.credentials.key())),
        (SECRET, Some(settings.credentials.secret())),
        (TOKEN, settings.credentials.token()),
        ("AWS_ENDPOINT_URL", settings.endpoint.as_deref()),
        (region, Some(settings.region.as_str())),
        ("AWS_CA_BUNDLE", settings.ca_bundle.as_deref()),
    ];
    let set = all
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
    Ok(set.collect())
}

/// Returns the lookup of a variable in the current file, and then in the environment.
pub(super) fn lookup() -> Result<impl Fn(&str) -> Option<String>> {
    let file = SCOPED.with_borrow(Clone::clone).unwrap_or_else(|| {
        let inherited = || std::env::var_os(FILE_VARIABLE).map(PathBuf::from);
        INSTALLED.get().cloned().or_else(inherited)
    });
    let variables = file.as_deref().map(read).transpose()?;
    Ok(move |name: &str| match &variables {
        // A session token belongs to its keys.
        Some(variables) if name == TOKEN || variables.contains_key(name) => variables.get(name).cloned(),
        _ => std::env::var(name).ok(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn scoped_file_supplies_the_credentials() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[default]\r\naws_access_key_id = id\r\nexport AWS_SECRET_ACCESS_KEY='a=b'\r\n";
        std::fs::write(&file, text).unwrap();
        let variable = scope(Some(file.path()), lookup).unwrap();
        assert_eq!(
            [KEY, SECRET, TOKEN].map(variable),
            [Some("id".to_owned()), Some("a=b".to_owned()), None]
        );
    }

    #[test]
    fn errors_quote_no_line() {
        for text in ["hunter2", "AWS_CONFIG_FILE=hunter2", "AWS_SECRET_ACCESS_KEY=hunter2"] {
            assert!(!parse(text).unwrap_err().to_string().contains("hunter2"));
        }
    }

    proptest! {
        #[test]
        fn rendered_variables_parse_back(key in "[!-~][ -~]{0,20}", secret in "[!-~][ -~]{0,20}", other in ".*") {
            let variables = BTreeMap::from([(KEY.to_owned(), key), (SECRET.to_owned(), secret)]);
            prop_assert_eq!(parse(&render(&variables)).unwrap(), variables);
            prop_assert!(parse(&other).is_err());
        }
    }
}
