//! The text of openraft's errors.

/// Returns an error's message without the `Debug` output that a storage error has for its log entry or snapshot.
pub(super) fn describe(error: impl ToString) -> String {
    let text = error.to_string();
    let shortened = text.split_once("when ").and_then(|(before, rest)| {
        let (action, dump) = rest.split_once('(').filter(|(action, _)| !action.contains(':'))?;
        let cause = dump.split_once("): ")?.1;
        Some(format!("{before}when {action}: {cause}"))
    });
    shortened.unwrap_or(text)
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
    }
}
