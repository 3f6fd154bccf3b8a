# shellcheck shell=bash
hub() { http -H 'Authorization: token token-of-the-check' "http://proxy-public/$1" "${@:2}"; }

setup() {
  deploy
  available deployment/proxy deployment/hub
  eventually hub hub/api/users
  hub hub/api/users/ada -X POST
}

check() {
  eventually hub hub/api/users/ada
  hub hub/api/users/ada/server -X POST
  eventually prints '"ready": true' hub hub/api/users/ada
  hub "user/ada/api/contents/$ROUND.txt" -X PUT -d '{"type": "file", "format": "text", "content": "my notes"}'
  prints 'my notes' hub user/ada/api/contents/before.txt
  hub hub/api/users/ada/server -X DELETE
  await --for=delete pod/jupyter-ada
  eventually prints '"servers": \{\}' hub hub/api/users/ada
}
