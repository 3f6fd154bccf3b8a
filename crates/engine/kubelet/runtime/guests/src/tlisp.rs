//! The handler `tlisp`: a tatara-lisp program, with budgets of steps and call depth.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_runtime::guest::{Engine, Program};
use tatara_lisp_eval::vm::Budget;
use tatara_lisp_eval::{
    Arity, EvalError, FilesystemLoader, Interpreter, Span, Value, install_full_stdlib_with, read_spanned,
};

use crate::watchdog::watch;

pub(crate) const ENGINE: Engine = Engine {
    handler: "tlisp",
    extensions: &["tlisp", "lisp"],
    compile: None,
    run: |program| watch(program.wall_clock, || run(program)).map_err(|error| format!("{error:#}")),
};

const STEPS: u64 = 50_000_000;
const DEPTH: u64 = 10_000;
/// The reader recurses, and a stack overflow would end the pod without a reason.
const NESTING_MAX: usize = 2_000;

fn run(mut program: Program) -> Result<i32> {
    let source = program.read().context("failed to read the program")?;
    let source: &str = &foundation::text::decode(&source)
        .ok()
        .context("the program is not UTF-8 text")?;
    let nest = |depth: usize, byte| {
        Some((depth + usize::from(byte == b'(')).saturating_sub((byte == b')').into()))
            .filter(|depth| *depth <= NESTING_MAX)
    };
    source
        .bytes()
        .try_fold(0, nest)
        .with_context(|| format!("lists are nested more than {NESTING_MAX} levels deep"))?;
    let forms = read_spanned(source).map_err(|error| {
        let line = source[..source.floor_char_boundary(error.position().unwrap_or(0))]
            .split('\n')
            .count();
        anyhow!("syntax error in line {line}: {error}")
    })?;
    let mut interpreter = Interpreter::new();
    install_full_stdlib_with(&mut interpreter, &mut program);
    install_host(&mut interpreter);
    interpreter.set_loader(Arc::new(FilesystemLoader::new(
        Path::new(&program.args[0]).with_file_name(""),
    )));
    let budget = Budget {
        fuel: Some(program.fuel.unwrap_or(STEPS).try_into()?),
        max_depth: Some(program.depth.unwrap_or(DEPTH).try_into()?),
        quantum: None,
    };
    let result = interpreter
        .set_budget(budget)
        .and_then(|()| interpreter.eval_program(&forms, &mut program));
    let _ = std::io::stdout().flush();
    result.map(|_| 0).map_err(|error| anyhow!(error.render(source)))
}

/// Adds the functions with which a program reaches its pod.
fn install_host(interpreter: &mut Interpreter<Program>) {
    let failure = |name: &str, path: &str, error: std::io::Error| {
        EvalError::native_fn(name, format!("{path}: {error}"), Span::synthetic())
    };
    // The library's own versions print strings in quotes.
    for (name, end) in [("display", ""), ("print", "\n"), ("println", "\n")] {
        interpreter.register_fn(name, Arity::Any, move |values: &[Value], _: &mut Program, _| {
            let plain = |value: &Value| match value {
                Value::Str(text) => text.to_string(),
                other => other.to_string(),
            };
            print!("{}{end}", Vec::from_iter(values.iter().map(plain)).join(" "));
            Ok(Value::Nil)
        });
    }
    interpreter.register_typed0("argv", |program: &mut Program| Ok(program.args[1..].to_vec()));
    interpreter.register_typed1("env-get", |program: &mut Program, name: String| {
        Ok(program
            .env
            .iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value.clone()))
    });
    interpreter.register_typed1("read-file", move |_: &mut Program, path: String| {
        std::fs::read_to_string(&path).map_err(|error| failure("read-file", &path, error))
    });
    interpreter.register_typed2("write-file", move |_: &mut Program, path: String, text: String| {
        std::fs::write(&path, text).map_err(|error| failure("write-file", &path, error))
    });
    interpreter.register_typed1("sleep-ms", |_: &mut Program, ms: i64| {
        std::thread::sleep(Duration::from_millis(ms.try_into().unwrap_or(0)));
        Ok(())
    });
}
