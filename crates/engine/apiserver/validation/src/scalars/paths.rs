//! Validation of file paths.

use crate::{FieldError, Path};

/// Checks that no path component is `..`.
pub fn no_backsteps(target: &str, field: &Path) -> Vec<FieldError> {
    match target.split('/').any(|part| part == "..") {
        true => vec![FieldError::invalid(field, target, "must not contain '..'")],
        false => Vec::new(),
    }
}

/// Checks that a path is relative and has no `..` component.
pub fn local_descending(target: &str, field: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if target.starts_with('/') {
        errors.push(FieldError::invalid(field, target, "must be a relative path"));
    }
    errors.extend(no_backsteps(target, field));
    errors
}

/// Like [`local_descending`], and also rejects the prefix `..`, which volumes reserve for internal entries such as
/// `..data`.
pub fn local_non_reserved(target: &str, field: &Path) -> Vec<FieldError> {
    let mut errors = local_descending(target, field);
    if target.starts_with("..") && !target.starts_with("../") {
        errors.push(FieldError::invalid(field, target, "must not start with '..'"));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_must_be_relative_without_backsteps_or_reserved_prefix() {
        let field = Path::Root.child("path");
        assert!(local_non_reserved("a/b..c", &field).is_empty());
        assert_eq!(local_non_reserved("/a", &field).len(), 1);
        assert_eq!(local_non_reserved("../a", &field).len(), 1);
        assert_eq!(local_non_reserved("..", &field).len(), 2);
        assert_eq!(local_non_reserved("..a", &field).len(), 1);
    }
}
