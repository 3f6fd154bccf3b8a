# The NixOS module `services.engenho`. The flake sets the default of `package`.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.engenho;
  format = pkgs.formats.toml { };
  settings =
    cfg.settings // lib.optionalAttrs (cfg.ticketFile != null) { ticket-file = cfg.ticketFile; };
  file = format.generate "engenho.toml" settings;
in
{
  options.services.engenho = {
    enable = lib.mkEnableOption "an engenho member";
    package = lib.mkOption {
      type = lib.types.package;
      description = "The engenho package.";
    };
    settings = lib.mkOption {
      type = format.type;
      default = { };
      example = {
        zone = "attic";
      };
      description = "Contents of /etc/engenho/config.toml. The keys are the long flags of `engenho up`.";
    };
    ticketFile = lib.mkOption {
      # Not a path, which would copy the ticket into the Nix store.
      type = lib.types.nullOr lib.types.str;
      default = null;
      description = "File with the ticket of the cluster to join. Without it the member founds a cluster.";
    };
    openFirewall = lib.mkOption {
      type = lib.types.bool;
      default = false;
      description = "Whether to open the default ports. VXLAN (UDP 8472) is not encrypted; WireGuard (UDP 8473) is.";
    };
  };

  config = lib.mkIf cfg.enable {
    assertions =
      map
        (key: {
          assertion = !builtins.isPath (settings.${key} or null);
          message = "services.engenho.settings.${key} is a path, which puts the secret in the Nix store. Write it as a string.";
        })
        [
          "ticket-file"
          "join-secret-file"
        ];
    environment.systemPackages = [ cfg.package ];
    environment.etc."engenho/config.toml".source = file;
    boot.kernelModules = [
      "overlay"
      "vxlan"
      "wireguard"
    ];
    networking.dhcpcd.denyInterfaces = [
      "engenho*"
      "pod????????????"
      "out????????????"
    ];
    networking.firewall = {
      # Other members send packets through the overlay whose return route is direct. The strict check drops them.
      checkReversePath = lib.mkDefault "loose";
      trustedInterfaces = [
        "engenho0"
        "engenho-vx"
        "engenho-wg"
      ];
      allowedTCPPorts = lib.optionals cfg.openFirewall [
        6443
        10250
        10271
      ];
      allowedUDPPorts = lib.optionals cfg.openFirewall [
        7443
        7444
        8472
        8473
        26471
      ];
    };
    systemd.services.engenho = {
      description = "engenho Kubernetes member";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      # The member orders itself after VPNs, with drop-ins in /run.
      after = [
        "network-online.target"
        "remote-fs.target"
        "autofs.service"
        "tailscaled.service"
        "containerd.service"
        "crio.service"
      ];
      # Without its disk, the member would find an empty directory and create a new cluster.
      unitConfig.RequiresMountsFor = [ (settings.data-dir or "/var/lib/engenho") ];
      restartTriggers = [ file ];
      startLimitIntervalSec = 0;
      path = [
        pkgs.iptables
        pkgs.nftables
        pkgs.util-linux
        pkgs.e2fsprogs
        pkgs.xfsprogs
      ];
      serviceConfig = {
        # Not `notify`: nixos-rebuild would wait for a quorum.
        Type = "exec";
        ExecStart = "${lib.getExe cfg.package} up --config /etc/engenho/config.toml";
        ExecReload = "${pkgs.util-linux}/bin/kill -HUP $MAINPID";
        Restart = "on-failure";
        Environment = "ENGENHO_REMOVED_EXIT_STATUS=78";
        RestartPreventExitStatus = 78;
        RestartSec = 5;
        WatchdogSec = 60;
        # The member extends this while it stops pods for a shutdown of the host.
        TimeoutStopSec = 60;
        NotifyAccess = "main";
        KillMode = "process";
        Delegate = true;
        LimitNOFILE = 1048576;
        LimitNPROC = "infinity";
        TasksMax = "infinity";
      };
    };
  };
}
