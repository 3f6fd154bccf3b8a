//! Tables, plurals and standard output.

use std::io::{ErrorKind, Write};

use comfy_table::Table;

use super::{CommandError, clean, escape};

/// Quotes text for a POSIX shell.
pub fn shell_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Writes [escaped](escape) text to standard output. A closed pipe (`| head`) is not an error.
pub fn print(text: &str) -> Result<(), CommandError> {
    write_out(&escape(text))
}

/// Clears the terminal and prints.
pub fn print_screen(text: &str) -> Result<(), CommandError> {
    write_out(&format!("\u{1b}[H\u{1b}[2J{}", escape(text)))
}

fn write_out(text: &str) -> Result<(), CommandError> {
    let mut out = std::io::stdout().lock();
    let mut write = || -> std::io::Result<()> {
        out.write_all(text.as_bytes())?;
        if !text.ends_with('\n') {
            out.write_all(b"\n")?;
        }
        out.flush()
    };
    match write() {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(CommandError::failed(
            format!("failed to write to standard output: {error}"),
            "check the file or device that the output is redirected to",
        )),
        _ => Ok(()),
    }
}

/// Formats a count with its noun: `1 voter`, `2 voters`.
pub fn plural(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Formats a table without borders, with columns two spaces apart.
pub fn table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(comfy_table::presets::NOTHING);
    table.set_header(header.to_vec());
    table.add_rows(rows.iter().map(|row| row.iter().map(|cell| clean(cell))));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_cleaned_and_nouns_pluralized() {
        assert_eq!(clean("a\u{1b}[2Jb\n"), "a [2Jb ");
        assert_eq!(
            (plural(1, "voter"), plural(0, "voter")),
            ("1 voter".into(), "0 voters".into())
        );
    }

    #[test]
    fn table_columns_are_aligned() {
        let rows = vec![
            vec!["a".to_owned(), "long one".to_owned()],
            vec!["bcd".to_owned(), String::new()],
        ];
        assert_eq!(table(&["N", "VALUE"], rows), "N    VALUE\na    long one\nbcd");
    }
}
