"""A WASI command: `client HOST PATH...` prints the status and body of each path on port 8080."""

import encodings.idna  # noqa: F401 (a component has only the modules that were imported at build time)
import socket
import sys

from wit_world import exports


class Run(exports.Run):
    def run(self):
        for path in sys.argv[2:]:
            with socket.create_connection((sys.argv[1], 8080)) as connection:
                connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                head, body = connection.makefile("rb").read().decode().split("\r\n\r\n")
                print(head.split()[1], body, flush=True)
