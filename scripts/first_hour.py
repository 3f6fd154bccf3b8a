"""Runs the commands of the introductory pages in order, on the machines of first-hour.sh.

A `text` block right after a `sh` block is that block's output, which expected_output.py compares.
The arguments are a process ID for each machine. Without arguments, it lists the commands.
"""

import contextlib
import functools
import json
import os
import re
import subprocess
import sys
import termios
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from expected_output import mismatch

REPOSITORY = Path(__file__).resolve().parent.parent
PAGES = ["README.md", "docs/FIRST-CLUSTER.md", "docs/TRY.md", "examples/README.md", "docs/GATEWAY.md"]
DEADLINE_S = 240
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/rust/bin"

# There is no registry, so the example server takes the place of nginx.
IMPORT_STAND_IN = """
cp -r examples /tmp/stand-in
sed -i s/:8080/:80/g /tmp/stand-in/hello/src/main.rs
sed -i 's/65534/0/; s|localhost/.*:1"|{image}"|' /tmp/stand-in/build-image.sh
/tmp/stand-in/build-image.sh stand-in.tar
sudo engenho image import stand-in.tar --data-dir demo/n1
"""
# Nor is there a CA, so the site gets a certificate of its own.
OWN_CERTIFICATE = """
openssl req -x509 -newkey rsa:2048 -nodes -keyout site.key -out site.crt -subj /CN=site \
  -addext subjectAltName=DNS:www.example.org
kubectl create secret tls web-tls --cert site.crt --key site.key
"""
OPEN_SITE = """
address=$(kubectl get gateway web -o jsonpath='{.status.addresses[0].value}')
test -n "$address"
for _ in {1..20}; do
  curl -fsSL -m 10 --cacert site.crt --connect-to "::$address:" http://www.example.org
done
"""
BACKUP_PAGE = "docs/BACKUP.md"
# That page assumes a namespace with a claim, which has a file.
SHOP = """
examples/build-image.sh hello.tar
sudo engenho image import hello.tar
kubectl create namespace shop
kubectl -n shop apply -f - <<'END'
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {
  containers: [{name: web, image: "localhost/hello:1", volumeMounts: [{name: data, mountPath: /data}]}],
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}
END
"""
LOSE_MACHINE = "sudo systemctl stop engenho && sudo engenho reset --yes && sudo mv /var/lib/engenho /var/lib/lost"
BOTH_REPLICAS = r"hello from (site-\S+)\s.*hello from (?!\1)site-"
# The commands that can be repeated until the cluster has caught up with the page.
READS = r"kubectl (-n \S+ )?(get|describe|logs) |curl |(sudo )?engenho (status|chain log)"
BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]*)|^ *```(?P<language>\w*)\n(?P<body>.*?)^ *```"
    r"(?:\s*(?:<!-- varies: (?P<varies>[^\n]*) -->\s*)?```text\n(?P<output>.*?)^ *```)?"
    r"|`(?P<inline>kubectl (?:get|describe) [^`]+)`",
    re.MULTILINE | re.DOTALL,
)


@dataclass
class Block:
    """Commands of a page, and the output that it shows for them."""

    heading: str
    commands: list[str]
    output: str | None = None
    varies: str | None = None

    def mismatch(self, printed: str) -> str | None:
        return None if self.output is None else mismatch(self.output, printed, self.varies)


def blocks(text: str, with_inline: bool = False) -> Iterator[Block]:
    """Yields the page's shell blocks, and a `kubectl apply` for each manifest."""
    heading = ""
    for found in BLOCK.finditer(text):
        heading, body = found["heading"] or heading, textwrap.dedent(found["body"] or "")
        if found["language"] == "sh":
            commands = list(filter(None, body.replace("\\\n", "").splitlines()))
            yield Block(heading, commands, found["output"], found["varies"])
        elif found["language"] == "yaml":
            yield Block(heading, [f"kubectl apply -f - <<'END'\n{body}END"])
        elif found["inline"] and with_inline:
            yield Block(heading, [found["inline"]])


def page_blocks(page: str) -> list[Block]:
    # That page's sentences have commands too.
    found = list(blocks((REPOSITORY / page).read_text(), with_inline=page == "docs/GATEWAY.md"))
    if not found:
        sys.exit(f"{page} has no commands")
    return found


def backup_jobs() -> list[str]:
    """Returns the commands of the table with which the page on backups opens."""
    found = re.findall(r"^\| \[.* \| `(sudo engenho .*)` \|$", (REPOSITORY / BACKUP_PAGE).read_text(), re.MULTILINE)
    if len(found) != 5:
        sys.exit(f"{BACKUP_PAGE} must open with five commands, not {found}")
    return found


class Terminal:
    """Runs `engenho dev` in a terminal that is wide enough for every line."""

    def __init__(self, shell: list[str]) -> None:
        self.keyboard, device = os.openpty()
        termios.tcsetwinsize(device, (50, 500))
        self.process = subprocess.Popen(["setsid", "--ctty", *shell], stdin=device, stdout=device, stderr=device)
        os.close(device)
        self.written = bytearray()
        self.recorder = threading.Thread(target=self.record, daemon=True)
        self.recorder.start()

    def record(self) -> None:
        # A read fails once the last process has closed the terminal.
        with contextlib.suppress(OSError):
            while chunk := os.read(self.keyboard, 4096):
                self.written += chunk

    def screen(self) -> str:
        """Returns the text that is left. The panel's only control sequence erases the previous line."""
        rows: list[str] = []
        for part in self.written.decode(errors="replace").split("\x1b[A\r\x1b[K"):
            rows[-1:] = part.splitlines()
        return "\n".join(rows)

    def wait_for(self, text: str) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while text not in self.screen():
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"expected {text!r} in:\n{self.screen()}")
            time.sleep(0.5)

    def press(self, key: bytes) -> None:
        os.write(self.keyboard, key)


class Reader:
    """A user who types the commands, and does what the text between them says."""

    def __init__(self, machines: list[str]) -> None:
        self.machines = machines
        self.definitions = ["cd ~/engenho"]
        self.dev: Terminal | None = None
        self.ticket_uses = 0
        self.has_wasi = True
        self.failures: list[str] = []

    def shell(self, command: str, machine: int = 0) -> list[str]:
        enter = f"nsenter -t {self.machines[machine]} -n -m -u setpriv --reuid reader --regid reader --init-groups"
        shell = f"env -i HOME=/home/reader PATH={PATH} bash -e -o pipefail -c"
        return [*enter.split(), *shell.split(), "\n".join([*self.definitions, command])]

    def attempt(self, command: str, machine: int = 0) -> tuple[bool, str]:
        shell = self.shell(command, machine)
        done = subprocess.run(
            shell, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=DEADLINE_S, check=False
        )
        return done.returncode == 0, done.stdout

    def run(self, command: str, machine: int = 0) -> str:
        succeeded, output = self.attempt(command, machine)
        if not succeeded:
            sys.exit(f"failed: {command}\n{output}")
        return output

    def until(self, command: str, pattern: str, may_fail: bool = False) -> str:
        deadline = time.monotonic() + DEADLINE_S
        while True:
            succeeded, output = self.attempt(command)
            if (succeeded or may_fail) and re.search(pattern, output, re.DOTALL):
                return output
            if time.monotonic() > deadline:
                sys.exit(f"failed: {command}\nexpected {pattern!r} in:\n{output}")
            time.sleep(1)

    def start_dev(self, command: str) -> Terminal:
        self.stop_dev()
        self.dev = Terminal(self.shell(f"exec {command}"))
        self.dev.wait_for("another terminal:")
        screen = self.dev.screen()
        if command.startswith("sudo") and "pods are disabled" in screen:
            sys.exit(screen)
        self.run("\n".join(re.findall(r"^  (export .*|kubectl .*|.* status\b.*)", screen, re.MULTILINE)))
        if "--demo" in command:
            self.dev.press(b"k")
            self.dev.wait_for("all members are ready again")
        return self.dev

    def stop_dev(self) -> None:
        if self.dev:
            self.dev.press(b"\x03")
            if self.dev.process.wait(DEADLINE_S) != 0:
                sys.exit(f"engenho dev failed to stop:\n{self.dev.screen()}")
            self.dev = None

    def follow(self, command: str) -> str:
        """Runs a command of a page, and returns its output."""
        if command.startswith("cargo build"):
            if "--release" in command and "wasi" not in command:
                sys.exit("the shop needs the feature wasi in the README's release build")
            self.has_wasi = "wasi" in json.loads(self.run("target/release/engenho version -o json"))["runtimeHandlers"]
            return "".join(self.follow(rest) for rest in command.split(" && ")[1:])
        if command.startswith("cargo test"):
            print("  left to .ci/run")
            return ""
        if re.match(r"export |\w+\(\)", command):
            self.definitions.append(command)
            return ""
        if "engenho dev" in command:
            return self.start_dev(command).screen()
        if "engenho ticket" in command:
            output = self.run(command)
            self.definitions.append("TICKET=" + re.findall(r"engenho1\w+", output)[0])
            self.ticket_uses = int(uses[1]) if (uses := re.search(r"--uses (\d+)", command)) else 1
            return output
        if "$TICKET" in command:
            outputs = [self.run(command, machine) for machine in range(1, self.ticket_uses + 1)]
            return outputs[0]
        if "engenho status" in command:
            return self.until(command, r"(voter[^\n]* alive.*){3}")
        if expected := re.match(r"call .*# (\d{3}|times out)", command):
            return self.until(command, expected[1].replace("times out", "(?i)timed ?out"), may_fail=True)
        if command.startswith("curl "):
            return self.until(command.replace("curl", "curl -f -m 10", 1), r"\S")
        if re.match(r"kubectl (get|describe) gateway ", command):
            self.until(OPEN_SITE, BOTH_REPLICAS)
        elif command.startswith("kubectl get gatewayclass"):
            return self.until(command, "supportedFeatures")
        elif "configmap engenho-acme" in command:
            output = self.run(f"{command} --from-literal directory=https://127.0.0.1:1/")
            self.run(OWN_CERTIFICATE)
            return output
        elif killed := re.match(r"kill .*cat (\S+)/lock", command):
            self.until(f"engenho status --data-dir {killed[1]}", r"^(?=.*standby +alive)(.*?voter[^\n]* alive){3}")
        elif image := re.search(r"--image (nginx\S*)", command):
            self.run(IMPORT_STAND_IN.format(image=image[1]))
        return self.run(command)

    def follow_block(self, page: str, block: Block) -> None:
        """Runs a block. Wrong output fails the run at its end, so that one run reports all of it."""
        if block.heading == "A shop" and not self.has_wasi:
            self.failures.append(f"{page}: not run, because the binary lacks the feature wasi: {block.commands[0]}")
            return
        outputs = []
        for command in block.commands:
            print(f"{page}: {command.splitlines()[0]}", flush=True)
            outputs.append(self.follow(command))
        earlier, last = "".join(outputs[:-1]), block.commands[-1]
        again: Callable[[], str] | None = None
        if self.dev and any("engenho dev" in command for command in block.commands):
            earlier, again = "", self.dev.screen
        elif re.match(READS, last):
            again = functools.partial(self.follow, last)
        printed, deadline = "".join(outputs), time.monotonic() + DEADLINE_S
        while (difference := block.mismatch(printed)) and again and time.monotonic() < deadline:
            time.sleep(1)
            printed = earlier + again()
        print(textwrap.indent(printed.rstrip(), "  | "), flush=True)
        if difference:
            self.failures.append(f"{page}: {last}: {difference}")

    def in_claim(self, command: str) -> str:
        """Runs a command in the directory of the claim shop/data, once its pod is ready."""
        self.until("kubectl -n shop wait --for=condition=Ready pod/web", "condition met")
        node = self.run("kubectl -n shop get pod web -o jsonpath={.spec.nodeName}")
        volume = self.run("kubectl -n shop get pvc data -o jsonpath={.spec.volumeName}")
        path = self.run(f"kubectl get pv {volume} -o jsonpath={{.spec.local.path}}{{.spec.hostPath.path}}")
        hosts = [self.run("hostname", machine).strip() for machine in range(len(self.machines))]
        # A restored machine has the name of the member that saved the point.
        machine = hosts.index(node) if len(self.machines) > 1 else 0
        return self.run(f"sudo sh -c 'cd {path} && {command}'", machine)

    def follow_backups(self) -> None:
        """Does the jobs of the page on backups on the three machines, of which only the first is left afterwards."""

        def expect(what: str, printed: str, text: str) -> None:
            print(f"{BACKUP_PAGE}: {what}\n{textwrap.indent(printed.rstrip(), '  | ')}", flush=True)
            if text not in printed:
                self.failures.append(f"{BACKUP_PAGE}: {what}: expected {text!r}")

        now, history, namespace, file, kit = backup_jobs()
        self.definitions.append("unset KUBECONFIG")
        self.run(SHOP)
        self.in_claim("mkdir uploads && echo original >uploads/logo.png")
        self.follow_block(BACKUP_PAGE, page_blocks(BACKUP_PAGE)[0])
        expect(now, self.run(now), "is complete")
        self.run("kubectl delete namespace shop")
        expect(history, self.run(history), "namespace/shop")
        expect(namespace, self.run(f"{namespace} --yes") + self.in_claim("cat uploads/logo.png"), "original")
        expect(file, self.run(f"{file} && sudo cat rescued/logo.png"), "original")
        for machine in range(len(self.machines)):
            self.run(LOSE_MACHINE, machine)
        del self.machines[1:]
        printed = self.run(f"{kit} --yes && sudo engenho install")
        self.run("sudo rm ~/.kube/config /root/.kube/config && sudo engenho kubeconfig --merge")
        expect(kit, printed + self.in_claim("cat uploads/logo.png"), "\noriginal")


def main(machines: list[str]) -> None:
    steps = [(page, block) for page in PAGES for block in page_blocks(page)]
    if not machines:
        for page, block in steps:
            for command in block.commands:
                print(f"{page}: {command.splitlines()[0]}")
        for command in backup_jobs():
            print(f"{BACKUP_PAGE}: {command}")
        return
    reader = Reader(machines)
    try:
        for page, block in steps:
            reader.follow_block(page, block)
        # The site now has the page's NetworkPolicy.
        reader.until(OPEN_SITE, BOTH_REPLICAS)
        # Root's kubeconfig got the first cluster too.
        reader.run("sudo -H kubectl get nodes")
        reader.until("engenho status", "with sudo", may_fail=True)
        reader.stop_dev()
        reader.follow_backups()
    finally:
        for failure in reader.failures:
            print(f"failed: {failure}", file=sys.stderr)
    if reader.failures:
        sys.exit(1)


if __name__ == "__main__":
    main(sys.argv[1:])
