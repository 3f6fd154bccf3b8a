//! `engenho ticket`: creates the token with which another machine joins.

use std::io::{IsTerminal, Write};

use engenho_admin::api::{Invite, TicketRequest};
use engenho_admin::{Client, Target};
use revoada_core::Class;
use revoada_core::ticket::Ticket;
use serde_json::json;

use super::print_json;
use crate::cli::{Output, TicketArgs};
use crate::output::{CommandError, plural, print, rfc3339};

/// Creates a ticket and prints it, or runs a subcommand.
pub(crate) async fn ticket(args: TicketArgs, target: &Target) -> Result<(), CommandError> {
    if let Some(command) = args.command {
        return super::access::tickets(command, target).await;
    }
    let client = Client::open(target).await?;
    let request = TicketRequest {
        expires_s: args.expires.0,
        uses: args.uses,
        witness: args.witness,
        node: args.node,
    };
    let reply = match &args.dial {
        Some(address) => {
            client
                .call(&Invite {
                    ticket: request,
                    address: address.to_owned(),
                })
                .await?
        }
        None => client.call(&request).await?,
    };
    super::access::note_level(reply.raised_level);
    super::access::note_api_vip(&client).await;
    let (class, noun, grants) = match (args.node, args.witness) {
        (true, _) => (Class::Node, "node", "runs pods and can read only their Secrets"),
        (_, true) => (Class::Witness, "witness member", "votes, and stores a copy of the log"),
        _ => (
            Class::Control,
            "control member",
            "has full control of the cluster; --node admits one that only runs pods",
        ),
    };
    if args.output.output == Output::Json {
        return print_json(&json!({
            "ticket": reply.ticket,
            "expires": rfc3339(reply.expires_ms),
            "expiresMs": reply.expires_ms,
            "uses": reply.uses,
            "witness": args.witness,
            "class": class,
            "id": reply.ticket.parse::<Ticket>().ok().map(|ticket| ticket.secret_hash()),
        }));
    }
    print(&reply.ticket)?;
    if std::io::stderr().is_terminal() {
        let uses = plural(reply.uses as usize, noun);
        let _ = writeln!(
            std::io::stderr(),
            "admits {uses} until {}; such a machine {grants}\nrun `engenho join TICKET` on that machine, and keep the ticket secret",
            rfc3339(reply.expires_ms)
        );
    }
    Ok(())
}
