//! Arguments of `caixa`.

use std::path::PathBuf;

use clap::Subcommand;

/// Subcommands of `caixa`.
#[derive(Debug, Subcommand)]
pub enum CaixaCommand {
    /// Print a caixa.lisp as Kubernetes objects, and list the fields that cannot be carried over
    #[command(after_help = "Examples:\n  engenho caixa convert caixa.lisp --image example.org/web:1 > web.yaml")]
    Convert {
        /// The caixa.lisp
        file: PathBuf,
        /// Image of a Servico or Binario that names none [default: localhost/NOME:VERSAO]
        #[arg(long)]
        image: Option<String>,
        /// Print no objects and exit with code 1 if there is a warning
        #[arg(long)]
        strict: bool,
    },
}
