//! `engenho ticket`: creates the token with which another machine joins.

use std::io::{IsTerminal, Write};

use clap::Args;
use engenho_admin::api::{Invite, TicketRequest};
use engenho_admin::{Client, Target};
use revoada_core::Class;
use revoada_core::ticket::Ticket;
use serde_json::json;

use super::access::CredentialCommand;
use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, print_json};
use crate::cli::values::Seconds;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, plural, print, rfc3339};

/// Create, list or revoke tickets, the tokens with which machines join
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho ticket                        # admit one control member within 24 hours\n  \
    engenho ticket --expires 1h --uses 5  # admit five within an hour\n  \
    engenho ticket --node                 # admit a machine that only runs pods\n  \
    engenho ticket --witness              # admit a machine that only votes\n  \
    engenho ticket --dial 203.0.113.7     # admit a public machine to a cluster behind NAT\n\n\
    Pass the ticket to `engenho install` or `engenho join` on the new machine. Keep it secret: without --node or\n\
    --witness, it grants full control of the cluster.")]
pub struct TicketArgs {
    /// Lifetime of the ticket, such as 30m or 7d
    #[arg(long, value_name = "DURATION", default_value = "24h")]
    pub expires: Seconds,
    /// Number of machines that can join with the ticket (1 to 5000)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=5000))]
    pub uses: u32,
    /// Admit only witnesses, which vote but serve no API and run no pods
    #[arg(long)]
    pub witness: bool,
    /// Admit only members of the class node, which run pods but never hold a replica or the cluster's keys
    #[arg(long, conflicts_with = "witness")]
    pub node: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
    /// Dial the new machine at this address, because it cannot reach any member; the default port is 7443
    #[arg(long, value_name = "HOST[:PORT]")]
    pub dial: Option<String>,
}

impl Run for TicketArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(LOG_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(ticket(self, &cx.target))
    }
}

/// Creates a ticket and prints it, or runs a subcommand.
async fn ticket(args: TicketArgs, target: &Target) -> Result<(), CommandError> {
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
