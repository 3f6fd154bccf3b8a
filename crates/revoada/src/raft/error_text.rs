//! The text of openraft's errors.

/// Returns an error's message without the `Debug` output that a storage error has for its log entry or snapshot,
/// its type's name, and its repeated source.
pub(super) fn describe(error: impl ToString) -> String {
    let text = error.to_string().replace("std::io::error::Error: ", "");
    let repeats = |(message, source): &(&str, &str)| message.ends_with(source);
    let text = (text.rsplit_once("; source: ").filter(repeats)).map_or(text.as_str(), |(message, _)| message);
    let shortened = text.split_once("when ").and_then(|(before, rest)| {
        let (action, dump) = rest.split_once('(').filter(|(action, _)| !action.contains(':'))?;
        let cause = dump.split_once("): ")?.1;
        Some(format!("{before}when {action}: {cause}"))
    });
    shortened.unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::describe;

    #[test]
    fn subject_of_a_storage_error_is_only_named() {
        let dump = "when Write Snapshot(Some(Signature { last: None })): disk full (os error 28)";
        assert_eq!(describe(dump), "when Write Snapshot: disk full (os error 28)");
        let plain = "when Write Logs: disk full (os error 28): again";
        assert_eq!(describe(plain), plain);
        let typed = "when Write Log: std::io::error::Error: failed to write a: EIO; source: EIO";
        assert_eq!(describe(typed), "when Write Log: failed to write a: EIO");
    }
}
