# Evaluates the flake's NixOS module against stubs of nixpkgs: `nix-instantiate --eval --strict packaging/nix/check.nix`.
# It finds syntax errors, unknown names and wrong values. It does not check the options against NixOS.
let
  lib = {
    mkOption = option: option;
    mkEnableOption = _: { default = false; };
    mkDefault = value: value;
    mkIf = condition: value: if condition then value else { };
    optionals = condition: list: if condition then list else [ ];
    optionalAttrs = lib.mkIf;
    getExe = package: "${package}/bin/engenho";
    types = {
      package = "package";
      str = "str";
      bool = "bool";
      nullOr = type: type;
    };
  };
  pkgs = {
    formats.toml = _: {
      type = "toml";
      generate = _: settings: settings;
    };
    stdenv.hostPlatform.system = "x86_64-linux";
    iptables = "iptables";
    nftables = "nftables";
    util-linux = "util-linux";
    e2fsprogs = "e2fsprogs";
    xfsprogs = "xfsprogs";
  };
  flake = (import ../../flake.nix).outputs {
    self.packages.x86_64-linux.default = "/package";
    nixpkgs = { inherit lib; };
  };
  outer = flake.nixosModules.default { inherit lib pkgs; };
  evaluate =
    given:
    let
      module = import (builtins.head outer.imports) { inherit config lib pkgs; };
      defaults = builtins.mapAttrs (_: option: option.default) module.options.services.engenho;
      config.services.engenho = defaults // outer.services.engenho // given;
    in
    builtins.deepSeq module module.config;
  founder = evaluate { enable = true; };
  joiner = evaluate {
    enable = true;
    openFirewall = true;
    ticketFile = "/run/secrets/ticket";
    settings.zone = "a";
  };
  settings = config: config.environment.etc."engenho/config.toml".source;
in
assert evaluate { } == { };
assert settings founder == { } && founder.networking.firewall.allowedUDPPorts == [ ];
assert settings joiner == { zone = "a"; ticket-file = "/run/secrets/ticket"; };
assert builtins.elem 7443 joiner.networking.firewall.allowedUDPPorts;
assert
  joiner.systemd.services.engenho.serviceConfig.ExecStart
  == "/package/bin/engenho up --config /etc/engenho/config.toml";
"ok"
