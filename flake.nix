# Builds the binary with nixpkgs' own Rust: `nix build`, `nix develop`.
#
# The pin in flake.lock (branch nixos-26.05) is a published revision with its published hash. The package has never been
# built. docs/INSTALL.md says what has been evaluated.
{
  description = "engenho: one binary that makes any set of machines a Kubernetes cluster";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.05";

  outputs =
    { self, nixpkgs }:
    let
      lib = nixpkgs.lib;
      systems = [
        "x86_64-linux"
        "aarch64-linux"
      ];
      each = make: lib.genAttrs systems (system: make nixpkgs.legacyPackages.${system});
      manifest = lib.importTOML ./Cargo.toml;
      wanted = manifest.workspace.package.rust-version;
      engenho =
        pkgs:
        assert lib.assertMsg (lib.versionAtLeast pkgs.rustc.version wanted)
          "engenho needs rustc ${wanted}, the pinned nixpkgs has ${pkgs.rustc.version}: run `nix flake update`";
        pkgs.rustPlatform.buildRustPackage {
          pname = "engenho";
          version = manifest.workspace.package.version;
          src = lib.fileset.toSource {
            root = ./.;
            fileset = lib.fileset.unions [
              ./.cargo
              ./Cargo.toml
              ./Cargo.lock
              ./crates
              ./examples
              ./proto
              ./sim
              ./xtask
            ];
          };
          cargoLock.lockFile = ./Cargo.lock;
          cargoBuildFlags = [
            "-p"
            "engenho"
          ];
          buildFeatures = [
            "wasi"
            "tlisp"
          ];
          # The source has no .git to read the commit from.
          env.ENGENHO_COMMIT = self.rev or self.dirtyRev or "unknown";
          # Tests start processes that listen on loopback addresses; they run in .ci/run, outside the build sandbox.
          doCheck = false;
          meta = {
            description = "One binary that makes any set of machines a Kubernetes cluster";
            license = lib.licenses.mit;
            mainProgram = "engenho";
            platforms = systems;
          };
        };
    in
    {
      packages = each (pkgs: {
        default = engenho pkgs;
      });
      nixosModules.default =
        { lib, pkgs, ... }:
        {
          imports = [ ./packaging/nix/module.nix ];
          services.engenho.package = lib.mkDefault self.packages.${pkgs.stdenv.hostPlatform.system}.default;
        };
      devShells = each (pkgs: {
        default = pkgs.mkShell {
          inputsFrom = [ (engenho pkgs) ];
          packages = [
            pkgs.clippy
            pkgs.rustfmt
            pkgs.cargo-deny
            pkgs.cargo-nextest
            pkgs.kubectl
            pkgs.mdbook
            pkgs.python3
          ];
        };
      });
      formatter = each (pkgs: pkgs.nixfmt);
    };
}
