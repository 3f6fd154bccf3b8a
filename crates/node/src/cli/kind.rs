//! Equivalents of kind's and k3d's commands, flags and configuration files, as [`super::k3s`] has them for k3s.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::k3s::{Table, advice};

/// The first two words of a command, joined by `/`. The user's own words replace `NAME`, `IMAGE` and `FILE`.
#[rustfmt::skip]
const KIND_COMMANDS: Table = &[
    ("create/cluster", "run `engenho dev create NAME`"),
    ("delete/cluster", "run `engenho dev delete NAME`"),
    ("delete/clusters", "run `engenho dev delete NAME`, or `engenho dev delete --all`"),
    ("get/clusters", "run `engenho dev list`"),
    ("get/nodes", "run `kubectl get nodes`, or `engenho status --dev NAME`"),
    ("get/kubeconfig", "run `engenho dev kubeconfig NAME`"),
    ("export/kubeconfig", "run `engenho dev kubeconfig NAME --merge`"),
    ("export/logs", "run `engenho dev logs NAME`"),
    ("load/docker-image", "run `docker save IMAGE | engenho image import - --dev NAME`"),
    ("load/image-archive", "run `engenho image import FILE --dev NAME`"),
    ("build/node-image", "members need no node image: run `engenho dev create NAME`"),
];

#[rustfmt::skip]
const K3D_COMMANDS: Table = &[
    ("cluster/create", "run `engenho dev create NAME`"),
    ("cluster/delete cluster/del cluster/rm", "run `engenho dev delete NAME`, or `engenho dev delete --all`"),
    ("cluster/list cluster/ls cluster/get", "run `engenho dev list`"),
    ("cluster/start", "run `engenho dev start NAME`"),
    ("cluster/stop", "run `engenho dev stop NAME`"),
    ("cluster/restart", "run `engenho dev stop NAME`, then `engenho dev start NAME`"),
    ("cluster/edit cluster/update", "run `engenho dev delete NAME`, then `engenho dev create NAME` with the new flags"),
    ("kubeconfig/get kubeconfig/print kubeconfig/show", "run `engenho dev kubeconfig NAME`"),
    ("kubeconfig/merge kubeconfig/write", "run `engenho dev kubeconfig NAME --merge`, or `engenho dev kubeconfig NAME --path`"),
    ("images/import", "run `docker save IMAGE | engenho image import - --dev NAME`"),
    ("node/list node/ls node/get", "run `kubectl get nodes`, or `engenho status --dev NAME`"),
    ("node/create", "run `engenho dev add`"),
    ("node/delete", "run `engenho dev remove`"),
    ("node/start node/stop node/edit", "nodes start and stop with their cluster: run `engenho dev add` or `engenho dev remove`"),
    ("registry/create registry/delete registry/list registry/ls", "members share imported images without a registry: run `docker save app | engenho image import -`"),
    ("config/init config/migrate", "the file is TOML, with the keys that `engenho config show` lists"),
];

/// Flags of `kind create cluster` and `k3d cluster create` that `engenho dev` lacks.
#[rustfmt::skip]
const DEV_FLAGS: Table = &[
    ("n", "pass the name as an argument, as in `engenho dev create NAME`"),
    ("image i", "there are no node images: use `engenho dev create --kubernetes-version VERSION`"),
    ("servers s agents a", "use `engenho dev create --nodes N` for all members, whose roles the cluster assigns"),
    ("wait", "the command always waits; `engenho dev create --timeout DURATION` sets the limit"),
    ("retain no-rollback", "use `engenho dev create --keep`"),
    ("kubeconfig-update-default kubeconfig-switch-context", "use `engenho dev create --merge`"),
    ("api-port", "omit it: the command chooses free ports, and `engenho dev kubeconfig NAME` has the address"),
    ("port p", "use `kubectl port-forward`, or a LoadBalancer Service with `engenho dev create --lb-pool auto`"),
    ("volume v", "use a hostPath volume in the pod"),
    ("registry-config registry-use", "use `engenho dev create --registries FILE`, which reads the same registries.yaml"),
    ("registry-create", "members share imported images without a registry: run `docker save app | engenho image import -`"),
    ("k3s-arg", "pass the setting's own flag, as in `engenho dev create --disable gateway`"),
    ("k3s-node-label", "use `engenho dev create --label KEY=VALUE`"),
    ("no-lb", "omit it: there is no load balancer container"),
    ("env e", "set the variable in the environment of the command"),
    ("verbosity verbose trace", "use `engenho dev create --log-level debug`"),
    ("network subnet gpus servers-memory agents-memory runtime-label runtime-ulimit host-alias host-pid-mode \
      no-image-volume lb-config-override", "omit it: members are processes, and not Docker containers"),
];

/// Flags of `k3d image import` and `kind load`.
#[rustfmt::skip]
const IMAGE_FLAGS: Table = &[
    ("cluster c name n", "use `engenho image import FILE --dev NAME`"),
    ("nodes", "omit it: the other members pull the image from this one"),
    ("mode m keep-tarball k keep-tools", "omit it: the import needs no helper container"),
];

/// Keys of kind's and k3d's files.
#[rustfmt::skip]
const KEYS: Table = &[
    ("image", "use `engenho dev create --kubernetes-version VERSION`"),
    ("featureGates", "use `engenho dev create --feature-gates GATES`"),
    ("podSubnet", "use `engenho dev create --pod-cidr CIDR`"),
    ("serviceSubnet", "use `engenho dev create --service-cidr CIDR`"),
    ("containerdConfigPatches registries", "use `engenho dev create --registries FILE`"),
    ("extraPortMappings ports", "use `kubectl port-forward`, or `engenho dev create --lb-pool auto`"),
    ("extraMounts volumes", "use a hostPath volume in the pod"),
    ("kubeadmConfigPatches extraArgs", "use the setting's own flag, which `engenho config show` lists"),
];

/// Maximum number of further flags or keys that a hint explains.
const EXTRAS_MAX: usize = 4;

/// Returns the hint for a rejected command line, if it is one of kind or k3d.
pub(super) fn hint(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let all = Vec::from_iter(arguments.iter().skip(1).filter_map(|word| word.to_str()));
    let words = match all.as_slice() {
        // Without `k3d`, these words are our own command.
        ["k3d", "image", rest @ ..] => return command_hint(&[&["images"][..], rest].concat()),
        ["dev" | "kind" | "k3d", rest @ ..] => rest,
        words => words,
    };
    if let Some(hint) = command_hint(words) {
        return Some(hint);
    }
    let flags = match all.as_slice() {
        _ if error.kind() != ErrorKind::UnknownArgument => return None,
        ["dev", ..] => DEV_FLAGS,
        ["image", "import", ..] => IMAGE_FLAGS,
        _ => return None,
    };
    let ContextValue::String(flag) = error.get(ContextKind::InvalidArg)? else {
        return None;
    };
    let (flag, advice) = flag_advice(flags, flag)?;
    Some(format!("`{flag}` is from kind or k3d; {advice}"))
}

fn command_hint(words: &[&str]) -> Option<String> {
    let [first, second, rest @ ..] = words else { return None };
    let key = format!("{first}/{second}");
    let tools = [("kind", KIND_COMMANDS), ("k3d", K3D_COMMANDS)];
    let (tool, template) = tools
        .into_iter()
        .find_map(|(tool, table)| Some((tool, advice(table, &key)?)))?;
    let argument = rest.first().copied().filter(|word| is_plain(word));
    let takes_input = template.contains("IMAGE") || template.contains("FILE");
    let is_named = !takes_input && !matches!(*first, "node" | "export" | "build");
    // In `k3d cluster`, -c is the configuration file.
    let flagged = name_flag(rest).filter(|_| *first != "cluster" || !rest.contains(&"-c"));
    let (name, inputs) = (flagged.or(argument.filter(|_| is_named)), inputs(rest));
    let fill = |word: &str| match (word.trim_end_matches(['`', ',']), name, inputs.as_deref()) {
        ("NAME", Some(name), _) => word.replacen("NAME", name, 1),
        (placeholder @ ("IMAGE" | "FILE"), _, Some(input)) => word.replacen(placeholder, input, 1),
        _ => word.to_owned(),
    };
    let advice = Vec::from_iter(template.split(' ').map(fill)).join(" ");
    let mut hints = vec![format!("`{first} {second}` is from {tool}; {advice}")];
    if matches!(key.as_str(), "create/cluster" | "cluster/create") {
        let flags = rest.iter().filter_map(|word| flag_advice(DEV_FLAGS, word));
        let flags = flags.filter(|(flag, _)| *flag != "-n").take(EXTRAS_MAX);
        hints.extend(flags.map(|(flag, advice)| format!("For {flag}, {advice}")));
    }
    Some(hints.join(". "))
}

/// Returns all images or files of an import, if they can be repeated in a hint.
fn inputs(words: &[&str]) -> Option<String> {
    let has_value = |flag: &str| matches!(flag, "--name" | "-n" | "--cluster" | "-c" | "--nodes" | "--mode" | "-m");
    let (mut words, mut found) = (words.iter().copied(), Vec::new());
    while let Some(word) = words.next() {
        if has_value(word) {
            words.next();
        } else if !word.starts_with('-') {
            found.push(word);
        }
    }
    let fits = (1..=EXTRAS_MAX).contains(&found.len()) && found.iter().copied().all(is_plain);
    fits.then(|| found.join(" "))
}

/// Returns a flag without its value, and its advice.
fn flag_advice(table: Table, word: &str) -> Option<(&str, &'static str)> {
    let flag = word.split([' ', '=']).next()?;
    Some((flag, advice(table, flag.strip_prefix('-')?.trim_start_matches('-'))?))
}

/// Returns the cluster that a flag names.
fn name_flag<'a>(words: &[&'a str]) -> Option<&'a str> {
    let value = |(at, word): (usize, &&'a str)| match word.split_once('=') {
        Some(("--name" | "--cluster", value)) => Some(value),
        _ if matches!(*word, "--name" | "-n" | "--cluster" | "-c") => words.get(at + 1).copied(),
        _ => None,
    };
    words.iter().enumerate().find_map(value).filter(|name| is_plain(name))
}

/// Returns whether a word is no flag, and can be pasted into a shell.
fn is_plain(word: &str) -> bool {
    let is_safe = |letter: char| letter.is_ascii_alphanumeric() || "._-/:@".contains(letter);
    (1..=200).contains(&word.len()) && !word.starts_with('-') && word.chars().all(is_safe)
}

/// Returns the hint for a configuration file of kind or k3d.
pub(super) fn file_hint(text: &str) -> Option<String> {
    let lines = Vec::from_iter(text.lines().filter_map(|line| line.split('#').next()));
    let fields = Vec::from_iter(lines.iter().filter_map(|line| {
        let (key, value) = line.trim_start_matches([' ', '-']).split_once(':')?;
        Some((key, value.trim().trim_matches(['"', '\''])))
    }));
    let value = |key: &str| fields.iter().find(|field| field.0 == key).map(|field| field.1);
    let count = |key: &str| value(key).and_then(|count| count.parse::<u16>().ok()).map(usize::from);
    let (tool, nodes) = match value("apiVersion")?.split('/').next()? {
        "kind.x-k8s.io" | "kind.sigs.k8s.io" => ("kind", lines.iter().map(|line| line.matches("role:").count()).sum()),
        "k3d.io" => ("k3d", count("servers").unwrap_or(1) + count("agents").unwrap_or(0)),
        _ => return None,
    };
    let mut hints = vec![format!(
        "the file is from {tool}, and --config takes TOML; run `engenho dev create --nodes {}` without it",
        usize::max(nodes, 1)
    )];
    let used = KEYS.iter().filter_map(|(keys, advice)| {
        let key = keys.split(' ').find(|key| value(key).is_some())?;
        Some(format!("For {key}, {advice}"))
    });
    hints.extend(used.take(EXTRAS_MAX));
    Some(hints.join(". "))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cli::{ParseError, parse};

    fn parsed(line: &str) -> Result<crate::cli::Cli, ParseError> {
        parse(&Vec::from_iter(line.split_whitespace().map(OsString::from)))
    }

    fn hint_for(line: &str) -> String {
        match parsed(line) {
            Err(ParseError::Usage(error)) => error.hint,
            other => panic!("{line}: {other:?}"),
        }
    }

    /// Parses each of our commands in a hint, and returns their number.
    fn parse_commands(hint: &str) -> usize {
        fn sample(word: &str) -> &str {
            match word {
                "NAME" => "x",
                "N" => "3",
                "VERSION" => "1.36",
                "DURATION" => "5m",
                "GATES" => "InPlacePodVerticalScaling=true",
                "CIDR" => "10.42.0.0/16",
                "KEY=VALUE" => "a=b",
                word => word,
            }
        }
        let commands = hint.split('`').skip(1).step_by(2).flat_map(|text| text.split(" | "));
        let ours = Vec::from_iter(commands.filter(|command| command.starts_with("engenho ")));
        for command in &ours {
            let line = Vec::from_iter(command.split(' ').map(sample)).join(" ");
            // An empty file keeps this machine's installed configuration out.
            let cli = parsed(&format!("{line} --config /dev/null")).unwrap_or_else(|error| panic!("{line}: {error:?}"));
            let mut ignored = crate::cli::ignored::warnings(&cli);
            ignored.retain(|warning| !warning.starts_with("--config"));
            assert_eq!(ignored, [""; 0], "{line}");
        }
        ours.len()
    }

    #[test]
    fn every_hinted_command_parses() {
        for (names, advice) in [KIND_COMMANDS, K3D_COMMANDS].concat() {
            assert!(parse_commands(advice) > 0, "{names}");
        }
        for (_, advice) in [DEV_FLAGS, IMAGE_FLAGS, KEYS].concat() {
            parse_commands(advice);
        }
    }

    #[test]
    fn every_word_of_kind_and_k3d_gets_its_advice() {
        for (table, start) in [
            (KIND_COMMANDS, "engenho "),
            (K3D_COMMANDS, "engenho "),
            (DEV_FLAGS, "engenho dev create --"),
            (IMAGE_FLAGS, "engenho image import a --"),
        ] {
            for (names, advice) in table {
                for name in names.split(' ') {
                    let hint = hint_for(&format!("{start}{}", name.replace('/', " ")));
                    assert!(hint.ends_with(*advice), "{name}: {hint}");
                }
            }
        }
        assert!(!hint_for("engenho status --image a").contains("k3d"));
    }

    #[test]
    fn hint_repeats_the_names_of_the_user() {
        for (line, expected) in [
            (
                "create cluster --name x --wait 1m",
                "`engenho dev create x`. For --wait",
            ),
            ("dev cluster create x -a 2", "`engenho dev create x`. For -a"),
            (
                "load docker-image a:1 --name=x",
                "`docker save a:1 | engenho image import - --dev x`",
            ),
            ("load docker-image -n x a:1 b:2", "`docker save a:1 b:2 | engenho"),
            (
                "k3d image import a:1 -c x",
                "save a:1 | engenho image import - --dev x`",
            ),
            ("cluster create x -c k3d.yaml", "`engenho dev create x`"),
            ("cluster stop $(a)", "`engenho dev stop NAME`"),
        ] {
            let hint = hint_for(&format!("engenho {line}"));
            assert!(hint.contains(expected) && parse_commands(&hint) > 0, "{hint}");
        }
    }

    #[test]
    fn yaml_file_gets_the_command_with_its_size() {
        let kind = "apiVersion: kind.x-k8s.io/v1alpha4\nnodes:\n- role: a\n- role: b\n  extraMounts:\n# role: c";
        let kind: &str = &foundation::text::as_saved_on_windows(kind);
        let k3d = "apiVersion: 'k3d.io/v1alpha5'\nagents: 2 # a\n";
        for (text, expected) in [(kind, "--nodes 2` without it. For extraMounts"), (k3d, "--nodes 3`")] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            let hint = hint_for(&format!("engenho dev create --config {}", file.path().display()));
            assert!(hint.contains(expected) && parse_commands(&hint) > 0, "{hint}");
        }
    }

    proptest! {
        #[test]
        fn any_rest_of_a_file_gets_a_short_hint(rest in "(?s)(agents: 65535\n|.){0,40}") {
            let text = format!("apiVersion: k3d.io/v1\n{rest}");
            prop_assert!(file_hint(&text).is_some_and(|hint| hint.len() < 600));
        }
    }
}
