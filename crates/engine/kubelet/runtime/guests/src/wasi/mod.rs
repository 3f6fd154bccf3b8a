//! The handler `wasi`: preview 1 modules, preview 2 commands and `wasi:http/proxy` components, on wasmtime.

mod host;
mod http;
mod memory;
mod os;

use anyhow::{Context, Result};
use engenho_runtime::guest::{self, Program};
use wasmtime::component::{Component, InstancePre};
use wasmtime::{CodeBuilder, CodeHint, Config, Engine, Module};
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p2::bindings::CommandPre;
use wasmtime_wasi_http::p2::bindings::ProxyPre;

use self::host::{Host, State};
use crate::watchdog::{runtime, watch};

pub(crate) const ENGINE: guest::Engine = guest::Engine {
    handler: "wasi",
    extensions: &["wasm", "wat"],
    compile: Some(|source, is_metered| precompile(source, is_metered).map_err(|error| error.to_string())),
    run: |program| run(program).map_err(|error| format!("{error:#}")),
};

const UNKNOWN_IMPORT: &str = "it imports something other than WASI preview 1, WASI 0.2 or wasi:http";

enum Code {
    Module(Module),
    Component(Component),
}

fn engine(is_metered: bool) -> wasmtime::Result<Engine> {
    Engine::new(
        Config::new()
            .consume_fuel(is_metered)
            .epoch_interruption(true)
            .native_unwind_info(false),
    )
}

fn compile(engine: &Engine, source: &[u8]) -> wasmtime::Result<Code> {
    let is_binary = source.starts_with(b"\0asm");
    let text = (!is_binary).then(|| foundation::text::decode(source).ok()).flatten();
    let mut builder = CodeBuilder::new(engine);
    match builder
        .wasm_binary_or_text(text.as_deref().map_or(source, str::as_bytes), None)?
        .hint()
    {
        Some(CodeHint::Component) => builder.compile_component().map(Code::Component),
        _ => builder.compile_module().map(Code::Module),
    }
}

fn precompile(source: &[u8], is_metered: bool) -> wasmtime::Result<Vec<u8>> {
    match compile(&engine(is_metered)?, source)? {
        Code::Module(module) => module.serialize(),
        Code::Component(component) => component.serialize(),
    }
}

fn run(program: Program) -> Result<i32> {
    let engine = engine(program.fuel.is_some())?;
    let code = match os::load_compiled(&engine, &program) {
        Some(code) => code,
        None => compile(&engine, &program.read().context("failed to read the program")?)
            .map_err(|error| error.context("it is not valid WebAssembly"))?,
    };
    let (limit, host) = (program.wall_clock, Host::new(engine, program));
    let component = match code {
        Code::Module(module) => {
            return watch(limit, move || {
                exit_code(&host, runtime()?.block_on(run_module(&host, &module)))
            });
        }
        Code::Component(component) => link(&host.engine, &component)?,
    };
    if let Ok(proxy) = ProxyPre::new(component.clone()) {
        return runtime()?.block_on(http::serve(host, proxy));
    }
    let command = CommandPre::new(component)
        .map_err(|error| error.context("it exports neither wasi:cli/run nor wasi:http/incoming-handler of WASI 0.2"))?;
    watch(limit, move || {
        exit_code(&host, runtime()?.block_on(run_command(&host, &command)))
    })
}

fn exit_code(host: &Host, ended: wasmtime::Result<i32>) -> Result<i32> {
    ended.or_else(|error| {
        error
            .downcast_ref::<I32Exit>()
            .map(|exit| exit.0)
            .ok_or_else(|| host.explain(error))
    })
}

async fn run_module(host: &Host, module: &Module) -> wasmtime::Result<i32> {
    let mut linker = wasmtime::Linker::new(&host.engine);
    wasmtime_wasi::p1::add_to_linker_async(&mut linker, |state: &mut State| -> &mut WasiP1Ctx { &mut state.wasi })?;
    let (linked, mut store) = (
        linker
            .instantiate_pre(module)
            .map_err(|error| error.context(UNKNOWN_IMPORT))?,
        host.store()?,
    );
    let instance = linked.instantiate_async(&mut store).await?;
    instance
        .get_typed_func::<(), ()>(&mut store, "_start")?
        .call_async(&mut store, ())
        .await
        .map(|()| 0)
}

fn link(engine: &Engine, component: &Component) -> wasmtime::Result<InstancePre<State>> {
    let mut linker = wasmtime::component::Linker::new(engine);
    wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(&mut linker)?;
    linker
        .instantiate_pre(component)
        .map_err(|error| error.context(UNKNOWN_IMPORT))
}

async fn run_command(host: &Host, command: &CommandPre<State>) -> wasmtime::Result<i32> {
    let mut store = host.store()?;
    let instance = command.instantiate_async(&mut store).await?;
    Ok(instance.wasi_cli_run().call_run(&mut store).await?.is_err().into())
}
