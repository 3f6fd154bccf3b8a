//! Output of `engenho dev`: plain lines, and on a terminal a panel below them that stays in view.

use std::io::{IsTerminal, Write};

use engenho_cli::output::{escape, note, rfc3339};
use foundation::clock::now_ms;

use super::keyboard::Keyboard;
use super::{Binary, os};

const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// The output of `dev`.
pub(crate) struct Screen {
    /// `None` if the output is only plain lines. An echo would move the cursor, so the panel needs the keyboard.
    keyboard: Option<Keyboard>,
    /// The output goes to standard error, which is a named cluster's log.
    is_log: bool,
    pub binary: &'static dyn Binary,
    pub pinned: Vec<String>,
    live: Vec<String>,
    /// The lines of the panel that are directly above the cursor.
    drawn: Vec<String>,
}

impl Screen {
    /// Creates the output. Pass `may_draw` only if nothing else writes to the terminal.
    pub(crate) fn new(may_draw: bool, binary: &'static dyn Binary) -> Self {
        let is_capable = std::io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
        Self {
            keyboard: (may_draw && is_capable).then(Keyboard::default),
            is_log: false,
            binary,
            pinned: Vec::new(),
            live: Vec::new(),
            drawn: Vec::new(),
        }
    }

    /// Creates the output of a supervisor in the background.
    pub(crate) fn log(binary: &'static dyn Binary) -> Self {
        Self {
            is_log: true,
            ..Self::new(false, binary)
        }
    }

    /// Returns whether the panel is in use now.
    pub(crate) fn has_panel(&mut self) -> bool {
        let Some(keyboard) = &mut self.keyboard else {
            return false;
        };
        if keyboard.is_held() {
            return true;
        }
        // The shell may have written below the old panel.
        self.drawn.clear();
        keyboard.hold()
    }

    /// Prints text that scrolls away.
    pub(crate) fn print(&mut self, text: &str) {
        let text = format!("{}\n", escape(text));
        match self.has_panel() {
            true => self.draw(&text),
            false if self.is_log => note(text.trim_end()),
            false => write(&text),
        }
    }

    /// Prints an event with a timestamp.
    pub(crate) fn print_event(&mut self, text: &str) {
        self.print(&format!("{} {text}", rfc3339(now_ms() / 1000 * 1000)));
    }

    /// Prints text that stays in the panel, such as an instruction.
    pub(crate) fn pin(&mut self, text: &str) {
        self.pinned.extend(escape(text).lines().map(str::to_owned));
        match self.has_panel() {
            true => self.draw(""),
            false => self.print(text),
        }
    }

    /// Replaces the changing part of the panel, whose last lines are left out if the terminal is too small.
    pub(crate) fn show(&mut self, text: &str) {
        self.live = escape(text).lines().map(str::to_owned).collect();
        if self.has_panel() {
            self.draw("");
        }
    }

    /// Removes the panel and restores the terminal. Further output is plain.
    pub(crate) fn close(&mut self) {
        self.pinned.clear();
        self.show("");
        self.keyboard = None;
    }

    fn draw(&mut self, above: &str) {
        let (columns, rows) = os::terminal_size().unwrap_or(DEFAULT_SIZE);
        let panel = fit(self.pinned.iter().chain(&self.live), columns, rows);
        write(&update(&self.drawn, above, &panel, columns));
        self.drawn = panel;
    }
}

/// Returns the rows that a line takes. The terminal wraps it, so that a long command is copied in one piece.
fn height(line: &str, columns: usize) -> usize {
    comfy_table::Table::new()
        .add_row([line])
        .column_max_content_widths()
        .first()
        .map_or(1, |width| usize::from(*width).div_ceil(columns).max(1))
}

/// Returns the leading lines that fit above the cursor's row.
fn fit<'a>(lines: impl Iterator<Item = &'a String>, columns: usize, rows: usize) -> Vec<String> {
    let mut used = 0;
    let fitting = lines.take_while(|line| {
        used += height(line, columns);
        used < rows
    });
    fitting.cloned().collect()
}

/// Returns the output that replaces the panel `old` with the text `above` and the panel `new`. Unchanged leading lines
/// are not touched, so that a selection in them survives.
fn update(old: &[String], above: &str, new: &[String], columns: usize) -> String {
    let kept = old
        .iter()
        .zip(new)
        .take_while(|(old, new)| above.is_empty() && old == new)
        .count();
    let rows = old[kept..].iter().map(|line| height(line, columns)).sum();
    let mut output = "\u{1b}[A\r\u{1b}[K".repeat(rows) + above;
    output.extend(new[kept..].iter().flat_map(|line| [line.as_str(), "\n"]));
    output
}

fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    // Members keep running if standard output is closed.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_lines_are_written() {
        let old = ["a long instruction", "1"].map(str::to_owned);
        let new = ["a long instruction", "2"].map(str::to_owned);
        let erase = "\u{1b}[A\r\u{1b}[K";
        assert_eq!(update(&old, "", &old, 10), "");
        assert_eq!(update(&old, "", &new, 10), format!("{erase}2\n"));
        assert_eq!(
            update(&old, "event\n", &old, 10),
            erase.repeat(3) + "event\na long instruction\n1\n"
        );
    }

    #[test]
    fn panel_keeps_its_first_lines_in_a_small_terminal() {
        let lines = ["x".repeat(80), "文".repeat(41), String::new(), "last".to_owned()];
        assert_eq!(fit(lines.iter(), 80, 5), lines[..3]);
        assert_eq!(fit(lines.iter(), 80, 6), lines);
    }
}
