//! The list of commands in `engenho --help`, grouped by task.

use clap::Command;

/// The groups with their commands, in the order of the list.
const GROUPS: &[(&str, &str)] = &[
    ("Try and test", "dev envtest"),
    ("Set up", "doctor install up ticket join join-secret config"),
    ("Connect", "kubeconfig forward ui"),
    ("Observe and troubleshoot", "status explain support-bundle"),
    ("Manage workloads", "image volume caixa"),
    (
        "Back up, move and upgrade",
        "snapshot recover import export upgrade binary",
    ),
    ("Assign roles", "formation promote demote drain release class"),
    ("Remove a machine", "leave expel uninstall reset"),
    ("Secure and audit", "rotate keys chain audit compliance"),
    ("Other", "version completion"),
];

/// Replaces clap's flat list of the commands, which has no headings.
pub(super) fn with_groups(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let width = visible.map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_once() {
        let mut root = crate::cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands = Vec::from_iter(visible.map(|command| command.get_name().to_owned()));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        commands.sort();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);

        let help = root.render_help().to_string();
        for name in commands {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name} in {help}");
        }
        assert!(help.contains("\nSet up:\n  doctor ") && help.contains("--data-dir") && help.contains("Exit codes"));
    }
}
