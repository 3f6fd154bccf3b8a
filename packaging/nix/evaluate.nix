# Evaluates the flake with a real library and package set, and builds nothing: `.ci/extended flake`.
# The module runs in the real module system. NixOS's own options are declared here, so their names are not checked.
{ library, packages }:
let
  lib = import library;
  inherit (lib) types;
  wanted = (lib.importTOML ../../Cargo.toml).workspace.package.rust-version;
  pkgsFor =
    system:
    let
      pkgs = import packages { inherit system; };
      # A small package set may have an older Rust, and no file formats.
      formats.toml = _: {
        type = types.attrsOf types.anything;
        generate = name: value: builtins.toFile name (builtins.toJSON value);
      };
    in
    { inherit formats; } // pkgs // { rustc.version = wanted; };
  self = (import ../../flake.nix).outputs {
    inherit self;
    nixpkgs = {
      inherit lib;
      legacyPackages = lib.genAttrs (builtins.attrNames self.packages) pkgsFor;
    };
  };
  pkgs = pkgsFor "x86_64-linux";
  package = self.packages.x86_64-linux.default;

  option = type: lib.mkOption { inherit type; };
  list = type: option (types.listOf type);
  nixos.options = {
    assertions = list types.attrs;
    boot.kernelModules = list types.str;
    environment.systemPackages = list types.package;
    environment.etc = option (types.attrsOf (types.submodule { options.source = option types.path; }));
    networking.dhcpcd.denyInterfaces = list types.str;
    networking.firewall = {
      checkReversePath = option (types.either types.bool types.str);
      trustedInterfaces = list types.str;
      allowedTCPPorts = list types.port;
      allowedUDPPorts = list types.port;
    };
    systemd.services = option (types.attrsOf types.anything);
  };
  evaluate =
    given:
    (lib.evalModules {
      specialArgs = { inherit pkgs; };
      modules = [
        nixos
        self.nixosModules.default
        { services.engenho = given; }
      ];
    }).config;
  # Writing JSON forces every value, and turns each package into its path.
  isAccepted =
    given:
    let
      config = evaluate ({ enable = true; } // given);
      holds = lib.all (each: each.assertion) config.assertions;
    in
    (builtins.tryEval (holds && builtins.toJSON config != "")).value;
  unit = (evaluate { enable = true; settings.data-dir = "/data"; }).systemd.services.engenho;
in
assert (evaluate { }).systemd.services == { };
assert unit.serviceConfig.ExecStart == "${package}/bin/engenho up --config /etc/engenho/config.toml";
assert unit.unitConfig.RequiresMountsFor == [ "/data" ];
assert isAccepted { openFirewall = true; ticketFile = "/run/secrets/ticket"; settings.zone = "a"; };
assert isAccepted { settings.join-secret-file = "/run/secrets/join"; };
assert !isAccepted { settings.join-secret-file = ./check.nix; };
assert !isAccepted { ticketFile = ./check.nix; };
assert !isAccepted { openFirewall = "yes"; };
assert !isAccepted { unknown = true; };
lib.mapAttrs (_: each: each.default.drvPath) self.packages
