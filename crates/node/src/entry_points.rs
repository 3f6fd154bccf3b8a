//! Hidden subcommands, which engenho itself or an external container runtime invokes. They bypass the command line
//! parser, and start before any thread does.

use std::ffi::OsString;
use std::process::ExitCode;

use engenho_cni as network;
use engenho_dev::demo;
use engenho_pods::{cri_socket, dns, kubelet_marker};
use engenho_runtime as runtime;
use engenho_upgrade::trial;
use engenho_volume_agent::datapath;

use crate::commands::dev::ThisBinary;

/// Runs an entry point with the whole command line.
type Main = fn(&[OsString]) -> ExitCode;

struct EntryPoint {
    /// Adjacent releases start each other's entry points, so this must not change.
    subcommand: &'static str,
    /// If false, further arguments make the command line a usage error.
    accepts_arguments: bool,
    main: Main,
}

static ENTRY_POINTS: &[EntryPoint] = &[
    EntryPoint {
        subcommand: "cni",
        accepts_arguments: false,
        main: cni_main,
    },
    EntryPoint {
        subcommand: "shim",
        accepts_arguments: true,
        main: |arguments| runtime::shim_main(arguments.iter().skip(2).cloned()),
    },
    EntryPoint {
        subcommand: network::WIREGUARD_HELPER,
        accepts_arguments: true,
        main: |_| network::wireguard_main(),
    },
    EntryPoint {
        subcommand: dns::STAND_IN,
        accepts_arguments: true,
        main: |arguments| dns::stand_in_main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: engenho_traffic::GATEWAY_COMMAND,
        accepts_arguments: false,
        main: |_| engenho_traffic::gateway_main(),
    },
    EntryPoint {
        subcommand: engenho_traffic::VIP_COMMAND,
        accepts_arguments: false,
        main: |_| engenho_traffic::vip_main(),
    },
    EntryPoint {
        subcommand: trial::COMMAND,
        accepts_arguments: true,
        main: trial::main,
    },
    EntryPoint {
        subcommand: cri_socket::COMMAND,
        accepts_arguments: true,
        main: |arguments| cri_socket::standalone_main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: engenho_volume_backup::job::COMMAND,
        accepts_arguments: true,
        main: |arguments| engenho_volume_backup::job::main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: engenho_points::child::COMMAND,
        accepts_arguments: false,
        main: |_| engenho_points::child::main(),
    },
    EntryPoint {
        subcommand: engenho_volume_backup::guard::COMMAND,
        accepts_arguments: true,
        main: |arguments| engenho_volume_backup::guard::main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: datapath::COMMAND,
        accepts_arguments: true,
        main: |arguments| datapath::main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: datapath::KEEPER_COMMAND,
        accepts_arguments: true,
        main: |arguments| datapath::keeper_main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: engenho_volume_agent::SHUTDOWN_COMMAND,
        accepts_arguments: true,
        main: |arguments| engenho_volume_agent::shutdown_main(&arguments[2..]),
    },
    EntryPoint {
        subcommand: engenho_volume_agent::TETHER_COMMAND,
        accepts_arguments: false,
        main: |_| engenho_volume_agent::tether_main(),
    },
    EntryPoint {
        subcommand: kubelet_marker::COMMAND,
        accepts_arguments: true,
        main: |_| kubelet_marker::main(),
    },
    EntryPoint {
        subcommand: engenho_dev::helper::COMMAND,
        accepts_arguments: true,
        main: |arguments| engenho_dev::helper::main(arguments, &ThisBinary),
    },
    EntryPoint {
        subcommand: demo::server::COMMAND,
        accepts_arguments: false,
        main: |_| demo::server::main(),
    },
];

/// Runs the entry point that the command line names. Returns `None` if it names none.
pub(crate) fn run(arguments: &[OsString]) -> Option<ExitCode> {
    // A container runtime calls a CNI plugin without arguments.
    if network::called_as_plugin() {
        return Some(cni_main(arguments));
    }
    find(arguments).map(|entry| (entry.main)(arguments))
}

fn find(arguments: &[OsString]) -> Option<&'static EntryPoint> {
    let [_, subcommand, rest @ ..] = arguments else {
        return None;
    };
    let entry = ENTRY_POINTS.iter().find(|entry| subcommand == entry.subcommand)?;
    (entry.accepts_arguments || rest.is_empty()).then_some(entry)
}

fn cni_main(_: &[OsString]) -> ExitCode {
    network::cni_main(std::io::stdin().lock(), |name| std::env::var(name).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(line: &str) -> Option<&'static str> {
        let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        find(&arguments).map(|entry| entry.subcommand)
    }

    #[test]
    fn released_command_lines_reach_their_entry_points() {
        for line in [
            "engenho cni",
            "engenho shim zygote",
            "engenho wireguard-helper",
            "engenho dns-stand-in /run/engenho/names 10.96.0.10",
            "engenho gateway-data-plane",
            "engenho address-keeper",
            "engenho upgrade-trial candidate data",
        ] {
            assert_eq!(found(line), line.split(' ').nth(1), "{line}");
        }
    }

    #[test]
    fn other_command_lines_are_left_to_the_parser() {
        for line in ["engenho", "engenho status", "engenho cni --help", "engenho help shim"] {
            assert_eq!(found(line), None, "{line}");
        }
    }
}
