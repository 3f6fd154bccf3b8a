//! Output of `engenho dev`: a redrawn screen on a terminal, or plain lines otherwise.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};

use engenho_admin::api::FullStatus;

use super::super::now_ms;
use crate::output::{escape, rfc3339, status_table};

/// Number of recent event lines kept on the screen.
const EVENTS: usize = 16;

/// The output of `dev`.
pub struct Screen {
    drawn: bool,
    pinned: Vec<String>,
    events: VecDeque<String>,
    status: String,
}

impl Screen {
    /// Creates the output. Pass `may_draw` only if nothing else writes to the terminal.
    pub fn new(may_draw: bool) -> Self {
        Self {
            drawn: may_draw && std::io::stdout().is_terminal(),
            pinned: Vec::new(),
            events: VecDeque::new(),
            status: String::new(),
        }
    }

    /// Prints an event with a timestamp.
    pub fn print_event(&mut self, text: &str) {
        let stamped = format!("{} {}", rfc3339(now_ms() / 1000 * 1000), escape(text));
        if !self.drawn {
            return write(&stamped);
        }
        for line in stamped.lines() {
            self.events.push_back(line.to_owned());
        }
        while self.events.len() > EVENTS {
            self.events.pop_front();
        }
        self.draw();
    }

    /// Adds a line that stays at the top of the screen, such as a member's URL.
    pub fn pin(&mut self, text: &str) {
        if !self.drawn {
            return write(text);
        }
        self.pinned.push(text.to_owned());
        self.draw();
    }

    /// Redraws the status table. Does nothing if the output is not a terminal.
    pub fn show(&mut self, status: &FullStatus) {
        if self.drawn {
            self.status = status_table(status, false, now_ms());
            self.draw();
        }
    }

    fn draw(&self) {
        let events = self.events.iter().cloned().collect::<Vec<_>>().join("\n");
        write(&format!(
            "\u{1b}[H\u{1b}[2J{}\n\n{}\n{events}\n\nCtrl-C stops all members",
            self.pinned.join("\n"),
            self.status
        ));
    }
}

fn write(text: &str) {
    let mut out = std::io::stdout().lock();
    // Members keep running if standard output is closed.
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}
