#!/usr/bin/env bash
# Checks the alert rules and the dashboard's queries with promtool, and the NixOS module with nix-instantiate.
# Debian has them in the packages promtool (before Debian 13: prometheus) and nix-bin.
set -euo pipefail
cd "$(dirname "$0")/../packaging"
promtool check rules monitoring/alerts.yaml
promtool test rules monitoring/alerts_test.yaml
# shellcheck disable=SC2016
python3 -c '
import json
queries = [target["expr"] for panel in json.load(open("monitoring/dashboard.json"))["panels"] for target in panel["targets"]]
rules = [{"record": f"query{n}", "expr": query.replace("$__rate_interval", "5m")} for n, query in enumerate(queries)]
print(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))' | promtool check rules /dev/stdin
nix-instantiate --eval --strict nix/check.nix
