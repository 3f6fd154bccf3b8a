# shellcheck shell=bash
setup() {
  kubectl get pod s3 || kubectl run s3 --image=addons.test/rclone:1.73 --port=9000 --expose
  await --for=condition=Ready pod/s3
  deploy --timeout="${wait_s:?}s"
}

app() { kubectl --namespace="velero-$ROUND" "$@"; }

# Prints the names, owners, modes and contents of the files.
files() { app exec deployment/app -- sh -c 'stat -c "%n %u %g %a" /default/file /sized/file && sha256sum /default/file /sized/file'; }

# completes OBJECT: waits for its end, and fails unless it had no error.
completes() {
  eventually prints . field "$1" .status.completionTimestamp
  prints '^Completed$' field "$1" .status.phase
}

check() {
  local stored volumes
  available deployment/velero daemonset/node-agent
  eventually prints Available field backupstoragelocation/default .status.phase
  kubectl create namespace "velero-$ROUND"
  app create --validate=false --filename app.yaml
  available --namespace="velero-$ROUND" deployment/app
  app exec deployment/app -- sh -c 'umask 027; head -c 1000000 /dev/urandom | tee /default/file >/sized/file'
  stored=$(files)

  "$PROGRAMS_ROOT/velero" backup create "$ROUND" --include-namespaces="velero-$ROUND" --default-volumes-to-fs-backup
  completes "backups.velero.io/$ROUND"
  # Velero skips a hostPath volume with only a warning.
  prints '^Completed Completed$' kubectl get podvolumebackups -l "velero.io/backup-name=$ROUND" -o 'jsonpath={.items[*].status.phase}'

  read -ra volumes <<<"$(app get pvc -o 'jsonpath={.items[*].spec.volumeName}')"
  kubectl delete namespace "velero-$ROUND" --timeout="${wait_s}s"
  await --for=delete pv "${volumes[@]}"
  "$PROGRAMS_ROOT/velero" restore create "$ROUND" --from-backup="$ROUND"
  completes "restores.velero.io/$ROUND"
  available --namespace="velero-$ROUND" deployment/app
  prints "^$stored$" files
  prints word=sesame app exec deployment/app -- env
  eventually prints '^app-' http "app.velero-$ROUND:8080"
}
