//! The hosts and paths in the rules of Traefik's IngressRoutes, in the syntax of versions 2 and 3.

/// The hosts and paths that a rule names, other than in a negation.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Matchers {
    pub hosts: Vec<String>,
    pub paths: Vec<String>,
    /// True if it matches hosts by a regular expression.
    pub has_host_pattern: bool,
}

pub(crate) fn matchers(rule: &str) -> Matchers {
    let (mut found, mut chars) = (Matchers::default(), rule.chars());
    // The open parentheses, each with its function and whether it is negated.
    let mut open = Vec::<(String, bool)>::new();
    let (mut word, mut is_negated) = (String::new(), false);
    while let Some(char) = chars.next() {
        match char {
            '!' => is_negated = !is_negated,
            '(' => {
                let is_outer_negated = open.last().is_some_and(|(_, is_negated)| *is_negated);
                open.push((
                    std::mem::take(&mut word),
                    std::mem::take(&mut is_negated) != is_outer_negated,
                ));
            }
            ')' => drop(open.pop()),
            '`' | '"' => {
                let argument: String = chars.by_ref().take_while(|next| *next != char).collect();
                let function = open.last().filter(|(_, is_negated)| !is_negated);
                match function.map(|(function, _)| function.as_str()) {
                    Some("host" | "hostheader") => found.hosts.push(argument),
                    Some("hostregexp") => found.has_host_pattern = true,
                    Some("path" | "pathprefix" | "pathregexp") => found.paths.push(argument),
                    _ => {}
                }
            }
            _ if char.is_ascii_alphabetic() => word.push(char.to_ascii_lowercase()),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn negated_and_other_matchers_are_left_out() {
        let found = matchers(
            "(Host(`a`, `b`) || HostRegexp(`^(c|d)$`)) && !PathPrefix(`/admin`) && !(Path(`/x`) || Host(`e`)) \
             && Header(`Host(`, `k`) && PathPrefix(\"/app\")",
        );
        assert_eq!(found.hosts, ["a", "b"]);
        assert_eq!(found.paths, ["/app"]);
        assert!(found.has_host_pattern);
    }

    proptest! {
        #[test]
        fn arguments_are_read_verbatim(host in "[^`]{0,20}", path in "[^`]{0,20}", rest in "[()!`\"a-z ]{0,20}") {
            let found = matchers(&format!("Host(`{host}`) && Path(`{path}`){rest}"));
            prop_assert_eq!((&found.hosts[0], &found.paths[0]), (&host, &path));
        }
    }
}
