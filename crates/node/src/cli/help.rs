//! The list of commands in `engenho --help`, grouped by task.

use clap::Command;

use crate::commands::GROUPS;

/// Replaces clap's flat list of the commands, which has no headings.
pub(super) fn with_groups(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let width = visible.map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let mut commands = root.get_subcommands();
    for (title, count) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for command in commands.by_ref().take(*count).filter(|command| !command.is_hide_set()) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
    }
    drop(commands);
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_is_listed_once() {
        let mut root = crate::cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let commands = Vec::from_iter(visible.map(|command| command.get_name().to_owned()));

        let help = root.render_help().to_string();
        for name in commands {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name} in {help}");
        }
        assert!(help.contains("\nSet up:\n  doctor ") && help.contains("--data-dir") && help.contains("Exit codes"));
    }

    #[test]
    fn ten_commands_of_daily_use_come_first() {
        let help = crate::cli::command().render_help().to_string();
        let mut groups = help.split("\n\n").skip_while(|part| !part.starts_with("Usage:"));
        let first = groups.nth(1).unwrap().lines();
        let words = Vec::from_iter(first.filter_map(|line| line.split_whitespace().next()));
        assert_eq!(
            words.join(" "),
            "Daily status ui history config backup restore drain release reboot upgrade"
        );
    }
}
