//! The version ranges of a Helm chart's `kubeVersion`, in the syntax of Masterminds/semver.

/// Major, minor and patch.
type Version = [u64; 3];

/// The releases from `first` to before `end`, for which a version such as `1.2` or `1.2.x` stands.
struct Span {
    first: Version,
    end: Version,
    /// The number of leading parts that are no wildcards.
    parts: usize,
}

impl Span {
    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('v').unwrap_or(text).split('+').next()?;
        let (numbers, prerelease) = text.split_once('-').unwrap_or((text, ""));
        let mut first = [0; 3];
        let mut parts = 0;
        for part in numbers.split('.').take_while(|part| !matches!(*part, "x" | "X" | "*")) {
            *first.get_mut(parts)? = u64::from(part.parse::<u32>().ok()?);
            parts += 1;
        }
        // A prerelease lies just before its release.
        let end = if parts == 3 && !prerelease.is_empty() {
            first
        } else {
            after(first, parts)
        };
        Some(Self { first, end, parts })
    }
}

/// Returns the first version that differs from `version` in its leading `parts`.
fn after(version: Version, parts: usize) -> Version {
    match (parts, version) {
        (0, _) => [u64::MAX; 3],
        (1, [major, ..]) => [major + 1, 0, 0],
        (2, [major, minor, _]) => [major, minor + 1, 0],
        (_, [major, minor, patch]) => [major, minor, patch + 1],
    }
}

/// Returns whether a range has a release of Kubernetes, such as `v1.36.3`, or `None` if either is malformed.
pub(crate) fn contains(range: &str, release: &str) -> Option<bool> {
    let version = Span::parse(release)?.first;
    range
        .split("||")
        .try_fold(false, |is_in, all| Some(meets_all(all, version)? || is_in))
}

fn meets_all(conditions: &str, version: Version) -> Option<bool> {
    let is_separator = |char: char| char.is_whitespace() || char == ',';
    let mut rest = conditions.trim_matches(is_separator);
    let mut is_met = None;
    while !rest.is_empty() {
        let operand = rest.trim_start_matches(['<', '>', '=', '!', '~', '^']);
        let operator = &rest[..rest.len() - operand.len()];
        let operand = operand.trim_start();
        let (operand, others) = operand.split_once(is_separator).unwrap_or((operand, ""));
        rest = others.trim_start_matches(is_separator);
        let operator = match rest.strip_prefix("- ") {
            Some(last) if operator.is_empty() => {
                let last = last.trim_start();
                let (last, others) = last.split_once(is_separator).unwrap_or((last, ""));
                rest = others.trim_start_matches(is_separator);
                is_met = Some(meets("<=", last, version)? && is_met != Some(false));
                ">="
            }
            _ => operator,
        };
        is_met = Some(meets(operator, operand, version)? && is_met != Some(false));
    }
    is_met
}

fn meets(operator: &str, operand: &str, version: Version) -> Option<bool> {
    let Span { first, end, parts } = Span::parse(operand)?;
    Some(match operator {
        "" | "=" => (first..end).contains(&version),
        "!=" => !(first..end).contains(&version),
        ">" => version >= end,
        ">=" | "=>" => version >= first,
        "<" => version < first,
        "<=" | "=<" => version < end,
        "~" | "~>" => (first..after(first, parts.min(2))).contains(&version),
        // Its rules for the major version 0 do not matter for Kubernetes.
        "^" => (first..after(first, parts.min(1))).contains(&version),
        _ => return None,
    })
}
