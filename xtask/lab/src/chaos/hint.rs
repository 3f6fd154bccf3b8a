//! An operator who does exactly what an error's hint says.

use anyhow::bail;

use crate::machine::Machine;

/// The action that a hint advises.
#[derive(Debug, PartialEq, Eq)]
enum Advice<'a> {
    /// Repeat the command with this flag.
    Flag(&'a str),
    /// Run `engenho reset` with these arguments.
    Reset(Vec<&'a str>),
    /// Move the data directory aside.
    MoveAside,
}

/// Returns the first advice in a message.
fn advice(message: &str) -> Option<Advice<'_>> {
    let hint = message.rsplit_once("hint: ").map_or(message, |(_, hint)| hint);
    let mut quoted = hint.split('`').skip(1).step_by(2);
    let reset = quoted.find_map(|command| command.trim_start_matches("sudo ").strip_prefix("engenho reset"));
    let words = hint.split([' ', '\n', ',', ';', '`']);
    let flag = words
        .into_iter()
        .find(|word| word.starts_with("--") && *word != "--data-dir");
    match (reset, flag) {
        (Some(arguments), _) => Some(Advice::Reset(arguments.split_whitespace().collect())),
        (None, Some(flag)) => Some(Advice::Flag(flag)),
        (None, None) => (hint.contains("aside") || hint.contains("empty data directory")).then_some(Advice::MoveAside),
    }
}

/// Follows the hint in a command's error message. Returns the flags to add when the command is repeated.
pub(crate) async fn follow<'a>(machine: &Machine, message: &'a str) -> anyhow::Result<Vec<&'a str>> {
    let Some(advice) = advice(message) else {
        bail!("the error has no hint that can be followed: {message}");
    };
    println!("         following the hint on {}: {advice:?}", machine.name());
    match advice {
        Advice::Flag(flag) => return Ok(vec![flag]),
        Advice::Reset(arguments) => drop(machine.engenho(&[&["reset", "--yes"], &arguments[..]].concat()).await?),
        Advice::MoveAside => {
            let aside = tempfile::Builder::new()
                .prefix("aside-")
                .tempdir_in(&machine.disk.root)?;
            std::fs::rename(machine.member.data_dir(), aside.keep())?;
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_read_from_the_hint() {
        let aside = "error: /d is not empty\nhint: move it aside, or choose another with --data-dir";
        assert_eq!(advice(aside), Some(Advice::MoveAside));
        let flag = "error: --x is wrong\nhint: add --replace, or use --data-dir";
        assert_eq!(advice(flag), Some(Advice::Flag("--replace")));
        let reset = "hint: run `sudo engenho reset --data`, then `engenho join`";
        assert_eq!(advice(reset), Some(Advice::Reset(vec!["--data"])));
        assert_eq!(advice("error: it failed"), None);
    }
}
