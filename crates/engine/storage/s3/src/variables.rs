//! The file of `--s3-credentials-file`, whose `AWS_*` variables replace those of the environment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use dotenv::{EnvLoader, EnvSequence};

use super::Server;
use super::settings::Settings;

/// The variable through which a child process gets the file.
const FILE_VARIABLE: &str = "ENGENHO_S3_CREDENTIALS_FILE";
const FILE_BYTES_MAX: u64 = 64 << 10;

const QUOTES: [char; 2] = ['"', '\''];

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

/// Parses a dotenv file, or an AWS credentials file with only the default profile. `$` and `\` stand for themselves.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1_u32..).zip(lines.map(str::trim)) {
        // The syntax that only an AWS credentials file has.
        if line.starts_with(';') || line.split(['#', ';']).next().map(str::trim_end) == Some("[default]") {
            continue;
        }
        let assignment = parse_line(line).with_context(|| format!("line {number} is invalid"))?;
        variables.extend(assignment);
    }
    for name in [KEY, SECRET] {
        let is_set = variables.get(name).is_some_and(|value| !value.trim().is_empty());
        ensure!(is_set, "{name} is missing: add it, in quotes if it starts with #");
    }
    Ok(variables)
}

/// Returns the name and the value, or `None` for a blank line or a comment. Errors do not quote the line.
fn parse_line(line: &str) -> Result<Option<(String, String)>> {
    // The parser decodes escapes, but a backslash in a secret is none.
    let escaped = line.replace('\\', r"\\");
    let loader = EnvLoader::with_reader(escaped.as_bytes()).sequence(EnvSequence::InputOnly);
    let assignment = match loader.substitution(false).load() {
        Ok(assignments) => assignments.into_iter().next(),
        Err(_) => Some(with_inner_quotes(line).context("use NAME=VALUE, and close the value's quotes")?),
    };
    let Some((name, value)) = assignment else {
        return Ok(None);
    };
    let name = name.to_ascii_uppercase();
    ensure!(
        NAMES.contains(&name.as_str()),
        "use NAME=VALUE with one of {}",
        NAMES.join(", ")
    );
    let is_quoted = line
        .split_once('=')
        .is_some_and(|(_, rest)| rest.trim_start().starts_with(QUOTES));
    let has_comment = value
        .split_whitespace()
        .skip(1)
        .any(|word| word.starts_with([';', '#']));
    ensure!(
        is_quoted || !has_comment,
        "put the comment on a line of its own, or the value in quotes"
    );
    Ok(Some((name, value)))
}

/// Parses `NAME="a"b"`, in which stored settings hold a secret that contains a quote.
fn with_inner_quotes(line: &str) -> Option<(String, String)> {
    let (name, quoted) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let unquote = |quote: char| quoted.trim_start().strip_prefix(quote)?.strip_suffix(quote);
    Some((name.trim().to_owned(), QUOTES.into_iter().find_map(unquote)?.to_owned()))
}

/// Returns the text that [`parse`] reads as these variables, if they are a result of it.
pub fn render(variables: &BTreeMap<String, String>) -> String {
    let line = |(name, value): (&String, &String)| {
        let quoted = QUOTES.map(|quote| format!("{name}={quote}{value}{quote}"));
        let is_exact = |line: &String| matches!(parse_line(line), Ok(Some((_, parsed))) if parsed == *value);
        quoted
            .into_iter()
            .find(is_exact)
            .unwrap_or_else(|| format!("{name}={value}"))
            + "\n"
    };
    variables.iter().map(line).collect()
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
    let variables: BTreeMap<String, String> = set.collect();
    ensure!(
        parse(&render(&variables)).is_ok_and(|parsed| parsed == variables),
        "the S3 credentials of the environment have a line break or both kinds of quotes: use other credentials"
    );
    Ok(variables)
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

    fn secret(written: &str) -> Result<String> {
        Ok(parse(&format!("{KEY}=id\n{SECRET}={written}\n"))?[SECRET].clone())
    }

    #[test]
    fn comments_are_not_part_of_values() {
        for (written, value) in [
            ("key  # user for backups", "key"),
            ("key\t#it's \"old\"", "key"),
            ("'a # b' # c", "a # b"),
            ("\"#a ;b\"", "#a ;b"),
            ("two words", "two words"),
            ("\"a\"b\"", "a\"b"),
        ] {
            assert_eq!(secret(written).unwrap(), value);
        }
        let ini = "; a\n[default] # b\n# c\naws_access_key_id = id # d\naws_secret_access_key = key\n";
        assert_eq!(Vec::from_iter(parse(ini).unwrap().into_values()), ["id", "key"]);
    }

    #[test]
    fn ambiguous_lines_are_refused_and_not_quoted() {
        for written in [
            "hunter2 ; old",
            "hunter2' # old",
            "\"hunter2",
            "\"hunter2\"x",
            "x\nhunter2",
            "x\nhunter2=x",
            "x\nAWS_CONFIG_FILE=hunter2",
            "x\n[hunter2]",
        ] {
            let error = format!("{:#}", secret(written).unwrap_err());
            let line = format!("line {} is invalid: ", 1 + written.lines().count());
            assert!(error.starts_with(&line) && !error.contains("hunter2"), "{error}");
        }
        assert!(secret("#hunter2").unwrap_err().to_string().contains("in quotes"));
    }

    proptest! {
        #[test]
        fn secrets_keep_their_value(value in r"[a-z$/+=\\]([nt$#/+=;{}\\]|\$PATH|\$\{PATH\}){0,8}", quote in "['\"]?") {
            prop_assert_eq!(secret(&format!("{quote}{value}{quote}")).unwrap(), value);
        }

        #[test]
        fn parsed_variables_are_rendered_back(written in "[a '\"#;$\\\\]{1,8}", other in ".*") {
            if let Ok(variables) = parse(&format!("{KEY}=id\n{SECRET}={written}")) {
                prop_assert_eq!(parse(&render(&variables)).unwrap(), variables);
            }
            prop_assert!(parse(&other).is_err());
        }
    }
}
