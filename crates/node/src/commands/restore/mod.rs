//! `engenho restore`: its flags, and the choice between its five forms.

mod drill;
mod file;
mod kit;
mod objects;

use std::path::PathBuf;

use clap::Args;
use engenho_cli::time::Time;
use engenho_restore::Subject;
use engenho_volume_backup::ClaimName;

use super::{Invocation, Profile, Run, Scope};
use crate::cli::OutputFlag;
use crate::output::CommandError;

const FORMS_HINT: &str = "use `--kit FILE`, `namespace NAME`, `KIND/NAME -n NAMESPACE`, \
    `file NAMESPACE/CLAIM PATH --out DIR` or `--drill`";

/// Restore the cluster, a namespace, an object or a file
#[derive(Debug, Args)]
#[command(
    override_usage = "engenho restore --kit FILE [OPTIONS]\n       \
        engenho restore namespace NAME [--as NEW] [OPTIONS]\n       \
        engenho restore KIND/NAME [-n NAMESPACE] [OPTIONS]\n       \
        engenho restore file NAMESPACE/CLAIM PATH --out DIR [OPTIONS]\n       \
        engenho restore --drill [OPTIONS]",
    after_help = "Examples:\n  \
        engenho restore namespace shop\n  \
        engenho restore namespace shop --at 2h --as shop-old\n  \
        engenho restore deploy/web -n shop --at '2027-01-08 18:00'\n  \
        engenho restore file shop/data uploads/logo.png --out /tmp/rescued\n  \
        engenho restore --kit cluster.kit\n  \
        engenho restore --drill\n\n\
        Each form shows its plan and asks for confirmation. If it is interrupted, run it again."
)]
pub struct RestoreArgs {
    /// `namespace NAME`, `KIND/NAME`, or `file NAMESPACE/CLAIM PATH`
    #[arg(value_name = "WHAT", num_args = 0..=3)]
    what: Vec<String>,
    /// Restore the whole cluster into an empty data directory, with this file from `engenho backup kit`; with
    /// `file`, read the backup without a cluster
    #[arg(long, value_name = "FILE")]
    kit: Option<PathBuf>,
    /// Test a recovery point: restore it in isolation, beside the running cluster
    #[arg(long)]
    drill: bool,
    /// Namespace of KIND/NAME [default: that of the kubeconfig's context, or `default`]
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Restore the namespace as a copy with this name
    #[arg(long = "as", value_name = "NEW")]
    new_name: Option<String>,
    /// Directory that receives the file or folder
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    kit_flags: kit::Flags,
    #[command(flatten)]
    drill_flags: drill::Flags,
    #[command(flatten)]
    options: Options,
}

/// The flags that all forms share.
#[derive(Debug, Args)]
struct Options {
    /// Time to restore: RFC 3339, a local date and time, or an age such as 2h [default: just before the deletion of a
    /// deleted namespace or object, otherwise the newest recovery point]
    #[arg(long, value_name = "TIME")]
    at: Option<Time>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: OutputFlag,
}

/// The subject of a restore.
#[derive(Debug, PartialEq, Eq)]
enum Form {
    Kit(PathBuf),
    /// With `kit`, the drill reads the destination from that file and not from the running cluster.
    Drill {
        kit: Option<PathBuf>,
    },
    Objects(Subject),
    File {
        claim: ClaimName,
        path: String,
        out: PathBuf,
    },
}

impl RestoreArgs {
    fn form(&self) -> Result<Form, CommandError> {
        let usage = |message: String| CommandError::usage(message, FORMS_HINT);
        let mut words = Vec::from_iter(self.what.iter().map(String::as_str));
        if let [word] = words[..]
            && let Some((kind, name)) = word.split_once('/')
        {
            words = vec![kind, name];
        }
        let form = match (&words[..], self.kit.clone()) {
            ([], kit) if self.drill => Form::Drill { kit },
            ([], Some(kit)) => Form::Kit(kit),
            ([], None) => return Err(usage("nothing to restore was named".to_owned())),
            (_, kit) if self.drill || kit.is_some() && !matches!(words[..], ["file", ..]) => {
                return Err(usage(
                    "--kit and --drill restore the whole cluster, and take no name".to_owned(),
                ));
            }
            (["file", claim, path], _) => Form::File {
                claim: claim.parse().map_err(usage)?,
                path: (*path).to_owned(),
                out: (self.out.clone()).ok_or_else(|| usage("`restore file` needs --out".to_owned()))?,
            },
            ([kind, name], _) if *kind != "file" && !kind.is_empty() && !name.is_empty() => {
                let name = (*name).to_owned();
                Form::Objects(match kind.to_ascii_lowercase().as_str() {
                    "namespace" | "namespaces" | "ns" => Subject::Namespace {
                        name,
                        new_name: self.new_name.clone(),
                    },
                    _ => Subject::Object {
                        kind: (*kind).to_owned(),
                        name,
                        namespace: self.namespace.clone(),
                    },
                })
            }
            _ => return Err(usage(format!("`{}` names nothing to restore", self.what.join(" ")))),
        };
        let misplaced = if self.new_name.is_some() && !matches!(form, Form::Objects(Subject::Namespace { .. })) {
            "--as applies only to `restore namespace NAME`"
        } else if self.new_name.is_some() && self.new_name.as_deref() == words.last().copied() {
            "--as needs another name than the namespace's own"
        } else if self.namespace.is_some() && !matches!(form, Form::Objects(Subject::Object { .. })) {
            "--namespace applies only to `restore KIND/NAME`"
        } else if self.out.is_some() && !matches!(form, Form::File { .. }) {
            "--out applies only to `restore file`"
        } else {
            return Ok(form);
        };
        Err(usage(misplaced.to_owned()))
    }
}

impl Run for RestoreArgs {
    fn profile(&self) -> Profile {
        match self.form() {
            Ok(Form::Kit(_) | Form::Drill { .. }) => Profile::new(Scope::Member),
            Ok(Form::File { .. }) if self.kit.is_some() => Profile::new(Scope::Member),
            _ => Profile::new(Scope::Cluster).hint("see `engenho history` and `engenho backup list`"),
        }
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        let options = &self.options;
        let form = self.form()?;
        if !matches!(form, Form::Kit(_)) && cx.flags.origin("key-provider") == crate::cli::Origin::Flag {
            let message = "--key-provider applies only to the restore of a whole cluster";
            return Err(CommandError::usage(message, "omit it"));
        }
        if !self.drill && cx.flags.origin("timeout") == crate::cli::Origin::Flag {
            return Err(CommandError::usage("--timeout applies only to --drill", "omit it"));
        }
        match form {
            Form::Objects(subject) => objects::run(subject, options, cx),
            Form::Kit(kit) => kit::run(&kit, &self.kit_flags, options, cx),
            Form::Drill { kit } => drill::run(kit.as_deref(), &self.drill_flags, options, cx),
            Form::File { claim, path, out } => file::run((claim, path), out, self.kit.as_deref(), options, cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: RestoreArgs,
    }

    fn form(line: &str) -> Result<Form, CommandError> {
        let words = ["restore"].into_iter().chain(line.split_whitespace());
        Line::parse_from(words).args.form()
    }

    #[test]
    fn words_select_the_form() {
        for line in ["namespace shop", "ns/shop", "--yes Namespace shop"] {
            assert!(
                matches!(form(line), Ok(Form::Objects(Subject::Namespace { name, .. })) if name == "shop"),
                "{line}"
            );
        }
        for line in ["deploy/web -n shop", "deploy web"] {
            assert!(
                matches!(form(line), Ok(Form::Objects(Subject::Object { name, .. })) if name == "web"),
                "{line}"
            );
        }
        assert!(matches!(form("file a/b c --out d"), Ok(Form::File { .. })));
        assert!(matches!(form("file a/b c --out d --kit e"), Ok(Form::File { .. })));
        assert!(matches!(form("--kit a"), Ok(Form::Kit(_))));
        assert!(matches!(form("--drill"), Ok(Form::Drill { .. })));
    }

    #[test]
    fn mixed_forms_are_usage_errors() {
        for line in [
            "",
            "shop",
            "deploy/",
            "deploy/web --as x",
            "namespace shop -n x",
            "namespace shop --as shop",
            "ns/shop --as shop",
            "namespace shop --out x",
            "namespace shop --kit x",
            "deploy/web --drill",
            "file a/b",
            "file a/b c",
            "file a c --out d",
        ] {
            assert_eq!(form(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }
}
