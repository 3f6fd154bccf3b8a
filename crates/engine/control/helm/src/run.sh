# The program of a Job. It needs only helm and the shell's builtins. The arguments are for `helm upgrade`.
set -eu
export NO_PROXY="${NO_PROXY:+$NO_PROXY,}$KUBERNETES_SERVICE_HOST,.svc,.cluster.local"
if [ "$ACTION" = uninstall ]; then
  exec helm uninstall --wait --timeout="$TIMEOUT" -- "$RELEASE"
fi
if [ -n "${HELM_REPOSITORY_CONFIG:-}" ]; then
  helm repo update
fi
if [ "$APPLY" != auto ]; then
  case "$(helm version --short) $APPLY" in
    v3.*) ;;
    *client) set -- --server-side=false "$@" ;;
    *server) set -- --server-side=true "$@" ;;
    *force) set -- --server-side=true --force-conflicts "$@" ;;
  esac
fi
if [ "$ACTION" = reinstall ]; then
  # A chart that cannot be downloaded or rendered could not be installed again. The output would show its Secrets.
  helm upgrade --install --reset-values --dry-run=server "$@" >/dev/null
  helm uninstall --wait --timeout="$TIMEOUT" -- "$RELEASE"
fi
# Without --reset-values, Helm keeps the previous values when it is given none.
exec helm upgrade --install --reset-values --timeout="$TIMEOUT" "$@"
