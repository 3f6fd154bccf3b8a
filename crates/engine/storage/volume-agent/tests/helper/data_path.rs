//! The data path's two entry points.

fn main() -> std::process::ExitCode {
    let arguments = Vec::from_iter(std::env::args_os());
    match arguments[1] == engenho_datapath::KEEPER_COMMAND {
        true => engenho_datapath::keeper_main(&arguments[2..]),
        false => engenho_datapath::main(&arguments[2..]),
    }
}
