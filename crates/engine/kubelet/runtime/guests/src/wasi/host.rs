//! The host side of an instance. It offers the container's files, network, environment and streams.

use std::sync::Arc;

use anyhow::anyhow;
use engenho_runtime::guest::Program;
use wasmtime::{Engine, Store, Trap, UpdateDeadline, WasmBacktrace};
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::{FsPerms, WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use super::memory::{Budget, Share};

pub(crate) struct Host {
    pub engine: Engine,
    pub program: Program,
    memory: Arc<Budget>,
}

pub(crate) struct State {
    /// Also has the context of preview 2.
    pub wasi: WasiP1Ctx,
    http: WasiHttpCtx,
    memory: Share,
}

impl WasiView for State {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        self.wasi.ctx()
    }
}

impl WasiHttpView for State {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView {
            ctx: &mut self.http,
            table: self.wasi.ctx().table,
            hooks: Default::default(),
        }
    }
}

impl Host {
    pub(crate) fn new(engine: Engine, program: Program) -> Self {
        Self {
            engine,
            memory: Budget::new(program.memory_bytes),
            program,
        }
    }

    /// Returns the store for one run or request.
    pub(crate) fn store(&self) -> wasmtime::Result<Store<State>> {
        let mut wasi = WasiCtx::builder();
        wasi.inherit_stdio().args(&self.program.args).envs(&self.program.env);
        wasi.inherit_network()
            .allow_tcp(true)
            .allow_udp(true)
            .allow_ip_name_lookup(true);
        wasi.initial_cwd(std::env::current_dir()?.to_string_lossy())
            .preopened_dir("/", "/", FsPerms::ReadWrite)?;
        let mut store = Store::new(
            &self.engine,
            State {
                wasi: wasi.build_p1(),
                http: WasiHttpCtx::new(),
                memory: self.memory.share(),
            },
        );
        store.limiter(|state| &mut state.memory);
        store.set_epoch_deadline(1);
        // Unlike a plain yield, tokio's lets timers and sockets make progress first.
        store.epoch_deadline_callback(|_| Ok(UpdateDeadline::YieldCustom(1, Box::pin(tokio::task::yield_now()))));
        self.program.fuel.map(|fuel| store.set_fuel(fuel)).transpose()?;
        Ok(store)
    }

    /// Describes a guest's failure, with the cause before the backtrace.
    pub(crate) fn explain(&self, error: wasmtime::Error) -> anyhow::Error {
        match (
            error.downcast_ref::<Trap>(),
            self.program.fuel,
            error.downcast_ref::<WasmBacktrace>(),
        ) {
            (Some(Trap::OutOfFuel), Some(fuel), _) => anyhow!("the fuel limit of {fuel} is exceeded"),
            (_, _, Some(backtrace)) => anyhow!("{}\n{backtrace}", error.root_cause()),
            _ => error.into(),
        }
    }
}
