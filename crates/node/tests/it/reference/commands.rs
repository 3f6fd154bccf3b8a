//! docs/reference/commands.md, generated from clap's command tree.

use clap::{Arg, Args, Command, CommandFactory};
use engenho_node::cli::{Cli, NodeFlags};

use super::{split_default, table};

/// Returns the command tree with the global flags and the full command names filled in.
pub(crate) fn tree() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

/// Returns the Markdown blocks of the page.
pub(crate) fn page() -> Vec<String> {
    let root = tree();
    let mut member = NodeFlags::augment_args(Command::new("member"));
    member.build();
    let member_flags: Vec<&Arg> = own_arguments(&member).collect();

    let mut blocks = vec![
        "# Commands".to_owned(),
        "This page has the same content as `engenho COMMAND --help`.".to_owned(),
    ];
    blocks.extend(after_help(&root));
    let rows = subcommands(&root).map(|command| {
        let name = command.get_name();
        [format!("[`{name}`](#engenho-{name})"), about(command)]
    });
    blocks.push(table(["Command", "Description"], rows));

    let global: Vec<&Arg> = root.get_arguments().filter(|arg| arg.is_global_set()).collect();
    blocks.extend(["## Global flags".to_owned(), arguments_table(&global)]);
    for command in subcommands(&root) {
        describe(command, "engenho", &member_flags, &mut blocks);
    }

    blocks.push("## Member flags".to_owned());
    blocks.push("Each of these flags is also a [configuration key](configuration.md).".to_owned());
    let mut headings = Vec::new();
    for arg in &member_flags {
        if !headings.contains(&arg.get_help_heading()) {
            headings.push(arg.get_help_heading());
        }
    }
    for heading in headings {
        let mut group = member_flags.clone();
        group.retain(|arg| arg.get_help_heading() == heading);
        blocks.extend([format!("### {}", heading.unwrap_or("Other")), arguments_table(&group)]);
    }
    blocks
}

/// Appends the sections of a command and its subcommands. The member flags are replaced by a link.
fn describe(command: &Command, parent: &str, member_flags: &[&Arg], blocks: &mut Vec<String>) {
    let name = format!("{parent} {}", command.get_name());
    blocks.push(format!("{} {name}", "#".repeat(name.split(' ').count())));
    blocks.push(format!("{}.", about(command)));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    blocks.push(format!("```text\n{}\n```", usage.join("\n")));
    blocks.extend(
        command
            .get_all_aliases()
            .map(|alias| format!("Alias: `{parent} {alias}`.")),
    );

    let mut arguments: Vec<&Arg> = own_arguments(command).collect();
    // `dev` hides the flags that it refuses, and describes some others in its own way.
    let all = Vec::from_iter(command.get_arguments());
    let has_member_flags = member_flags.iter().all(|flag| contains(&all, flag));
    let is_same = |arg: &Arg, flag: &Arg| arg.get_id() == flag.get_id() && arg.get_help() == flag.get_help();
    arguments.retain(|arg| !(has_member_flags && member_flags.iter().any(|flag| is_same(arg, flag))));
    if !arguments.is_empty() {
        blocks.push(arguments_table(&arguments));
    }
    if has_member_flags {
        blocks.push("This command also takes the [member flags](#member-flags).".to_owned());
    }
    blocks.extend(after_help(command));
    for subcommand in subcommands(command) {
        describe(subcommand, &name, member_flags, blocks);
    }
}

fn contains(arguments: &[&Arg], wanted: &Arg) -> bool {
    arguments.iter().any(|arg| arg.get_id() == wanted.get_id())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    // `envtest` has a page of its own.
    command
        .get_subcommands()
        .filter(|sub| !sub.is_hide_set() && !matches!(sub.get_name(), "help" | "envtest"))
}

/// Returns the visible arguments of a command, without the global flags and `--help`.
fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !arg.is_global_set() && arg.get_id().as_str() != "help")
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

/// Returns the paragraphs that follow the flags in `--help`, with the examples as a code block.
fn after_help(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let paragraphs = text.split("\n\n").filter(|paragraph| !paragraph.is_empty());
    paragraphs
        .map(|paragraph| match paragraph.strip_prefix("Examples:\n") {
            Some(examples) => {
                let lines: Vec<&str> = examples.lines().map(str::trim).collect();
                format!("```sh\n{}\n```", lines.join("\n"))
            }
            None => paragraph.to_owned(),
        })
        .collect()
}

fn arguments_table(arguments: &[&Arg]) -> String {
    table(
        ["Argument", "Description", "Default"],
        arguments.iter().map(|arg| row(arg)),
    )
}

fn row(arg: &Arg) -> [String; 3] {
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    if !arg.get_action().takes_values() {
        return [format!("`{short}{arg}`"), format!("{help}."), String::new()];
    }
    let defaults = arg.get_default_values().iter();
    let defaults: Vec<String> = defaults.map(|value| value.to_string_lossy().into_owned()).collect();
    let (help, default) = split_default(arg.get_long().unwrap_or_default(), &help, &defaults);

    let mut sentences = vec![help];
    if arg.is_required_set() && !arg.is_positional() {
        sentences.push("Required".to_owned());
    }
    let mut choices = Vec::new();
    for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
        let meaning = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
        choices.push(format!("`{}`{meaning}", value.get_name()));
    }
    if !choices.is_empty() && !arg.is_hide_possible_values_set() {
        sentences.push(format!("Values: {}", choices.join(", ")));
    }
    // Only positional arguments declare a variable in this tree. The variables of flags follow from their names.
    if let Some(variable) = arg.get_env() {
        sentences.push(format!("Also read from `{}`", variable.to_string_lossy()));
    }
    [format!("`{short}{arg}`"), format!("{}.", sentences.join(". ")), default]
}
