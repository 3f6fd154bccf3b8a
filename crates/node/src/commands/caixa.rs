//! `engenho caixa convert`.

use std::io::Write;

use engenho_apiconfig::file::read_text;
use engenho_caixa::convert::convert;

use crate::cli::CaixaCommand;
use crate::output::{CommandError, escape_line, plural, print};

/// Prints the objects to standard output, and the warnings to standard error.
pub(crate) fn caixa(CaixaCommand::Convert { file, image, strict }: CaixaCommand) -> Result<(), CommandError> {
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
