//! Tickets on the command line.

use revoada_core::ticket::{TICKET_TEXT_BYTES_MAX, Ticket, TicketError};

use crate::join_secret;
use crate::output::CommandError;

/// Parses a ticket; `-` reads it from standard input.
pub fn ticket(given: &str) -> Result<Ticket, CommandError> {
    let saved = match given {
        // The maximum does not count line breaks, indentation and comments.
        "-" => {
            foundation::input::read_from(&mut std::io::stdin(), TICKET_TEXT_BYTES_MAX as u64 * 16).map_err(|error| {
                CommandError::usage(
                    format!("failed to read a ticket from standard input: {error}"),
                    "pipe the output of `engenho ticket` into this command",
                )
            })?
        }
        _ => given.into(),
    };
    let text = join_secret::without_comments(&saved);
    text.parse().map_err(|error: TicketError| {
        let hint = match &error {
            TicketError::UnsupportedVersion { .. } => "use the same engenho version as the cluster",
            TicketError::Damaged => "copy the ticket again in full, or create a new one with `engenho ticket`",
            _ if text.contains(revoada_core::join_secret::PREFIX) => {
                "this is a join secret: use --join-secret-file and --join-peers with `engenho up` or `engenho install`"
            }
            _ => "run `engenho ticket` on a member and pass its output",
        };
        // Drop the error's own advice, which would repeat the hint.
        let text = error.to_string();
        let what = text.split([':', ';']).next().unwrap_or_default().to_owned();
        let message = match error {
            TicketError::Damaged | TicketError::UnsupportedVersion { .. } => what,
            _ => text,
        };
        CommandError::usage(message, hint)
    })
}
