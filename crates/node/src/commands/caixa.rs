//! `engenho caixa convert`.

use std::io::Write;
use std::path::PathBuf;

use clap::Subcommand;
use engenho_apiconfig::file::read_text;
use engenho_caixa::convert::convert;

use super::{Invocation, Profile, Run, Scope};
use crate::output::{CommandError, escape_line, plural, print};

/// Convert caixa's descriptions of services and applications
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  engenho caixa convert caixa.lisp")]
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

impl Run for CaixaCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        caixa(self)
    }
}

/// Prints the objects to standard output, and the warnings to standard error.
fn caixa(CaixaCommand::Convert { file, image, strict }: CaixaCommand) -> Result<(), CommandError> {
    let source = read_text(&file)
        .map_err(|error| CommandError::failed(format!("{error:#}"), "pass the path of a caixa.lisp in UTF-8"))?;
    let converted = convert(&source, image.as_deref())
        .map_err(|note| CommandError::failed(format!("{}:{note}", file.display()), "correct the file there"))?;
    for note in &converted.notes {
        let _ = writeln!(
            std::io::stderr(),
            "warning: {}",
            escape_line(&format!("{}:{note}", file.display()))
        );
    }
    if strict && !converted.notes.is_empty() {
        return Err(CommandError::failed(
            format!("the conversion has {}", plural(converted.notes.len(), "warning")),
            "resolve them, or omit --strict",
        ));
    }
    print(
        Vec::from_iter(converted.objects.iter().map(engenho_yaml::encode))
            .join("---\n")
            .trim_end(),
    )
}
